//go:build integration && linux

package topics

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

var full = flag.Bool("full", false, "run at full size, which takes about 15 minutes")

// drill is a service of two replicas, and the producers and consumers of the other teams.
type drill struct {
	*cluster
	config   serviceConfig
	db       *pgxpool.Pool
	replicas []*exec.Cmd
	kills    int

	numbers  map[string]int // the last number produced, by key
	tookOver atomic.Bool    // the former consumer has stopped

	mu      sync.Mutex
	billing []arrival
}

// arrival is the first copy of an event in the topic Billing.
type arrival struct {
	published time.Time
	delay     time.Duration
}

func TestService_TakesOverAndSurvivesKillsAndOutage(t *testing.T) {
	t.Parallel()
	outage, killsDuring, killsAfter := 4*time.Second, 1, 0
	if *full {
		outage, killsDuring, killsAfter = 10*time.Minute, 3, 7
	}

	d := newDrill(t)
	d.fillAndCompact()
	stopProducing := d.keepProducing()
	d.runFormerConsumer(200)
	d.tookOver.Store(true)
	d.replicas = []*exec.Cmd{startReplica(t, d.config), startReplica(t, d.config)}
	go d.watchBilling(d.client(kgo.ConsumeTopics(d.config.Billing)))
	d.awaitWork(d.replicas[0])
	d.awaitWork(d.replicas[1])

	healthy := time.Now()
	pause(t.Context(), outage/10)

	// The topic Audit first hangs, and then rejects the service. No process is killed while the delay is
	// measured, because a kill delays some events until the relay's lease has expired.
	began := time.Now()
	check(t, os.WriteFile(d.config.SilenceAudit, nil, 0o600))
	pause(t.Context(), outage/2)
	denial := kadm.NewACLs().Topics(d.config.Audit).Deny("User:service").DenyHosts("*").Operations(kadm.OpWrite)
	d.addACL(denial)
	check(t, os.Remove(d.config.SilenceAudit))
	pause(t.Context(), outage/2)
	ended := time.Now()

	until(t, "Billing to receive events while Audit is down", func() bool {
		unsent := d.count("SELECT count(*) FROM retryproof.outbox_events WHERE service = 'ledger/billing' AND at <= $1", ended.UnixMicro())
		return unsent == 0 && len(d.delays(began, time.Now())) > 0
	})
	d.killReplicas(killsDuring)
	waiting := d.count("SELECT count(*) FROM retryproof.outbox_events WHERE service = 'ledger/audit'")
	if waiting == 0 || waiting < len(d.delays(began, ended))/2 {
		t.Errorf("only %d events are waiting for Audit, so it was not down", waiting)
	}
	_, err := d.admin.DeleteACLs(t.Context(), denial)
	check(t, err)
	t.Logf("Audit was down for %v, and has %d events waiting", time.Since(began).Round(time.Second), waiting)

	d.killReplicas(killsAfter)
	stopProducing()
	d.awaitIdle()
	d.verify()

	// The delays depend on the machine's load, so they are only reported. Compare the two periods.
	d.logDelays("before the outage", healthy, began)
	d.logDelays("during the outage", began, ended)
}

func (d *drill) logDelays(period string, from, to time.Time) {
	delays := d.delays(from, to)
	n := len(delays)
	if n == 0 {
		return
	}

	fast, _ := slices.BinarySearch(delays, time.Second)
	d.t.Logf("delay of %d events to Billing %s: median %v, 99%% %v, longest %v; %d took a second or more",
		n, period, delays[n/2], delays[n*99/100], delays[n-1], n-fast)
}

// pause lets the real processes run for d.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func newDrill(t *testing.T) *drill {
	d := &drill{cluster: newCluster(t), numbers: map[string]int{}}
	d.config = serviceConfig{
		Database:     testservice.FreshPostgres(t),
		Kafka:        testservice.KafkaSASL(t),
		Payments:     d.topic("payments", kadm.OpRead, "retention.ms=-1"),
		Accounts:     d.topic("accounts", kadm.OpRead, "cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=0.01"),
		Billing:      d.topic("billing", kadm.OpWrite, "retention.ms=86400000"),
		Audit:        d.topic("audit", kadm.OpWrite, "retention.ms=-1"),
		SilenceAudit: filepath.Join(t.TempDir(), "silence"),
	}

	var err error
	d.db, err = pgxpool.New(t.Context(), d.config.Database)
	check(t, err)
	t.Cleanup(d.db.Close)
	_, err = d.db.Exec(t.Context(), schema)
	check(t, err)
	return d
}

// produce adds the next record of one of 32 keys to each input topic. Every tenth goes out twice, as
// from a producer that retries. That starts after the takeover, because the former consumer has no inbox.
func (d *drill) produce(i int) error {
	var records []*kgo.Record
	for _, topic := range []string{d.config.Payments, d.config.Accounts} {
		key := fmt.Sprint(topic[:1], i%32)
		d.numbers[key]++
		body, _ := json.Marshal(record{Topic: topic, Key: key, Number: d.numbers[key], At: time.Now()})

		records = append(records, &kgo.Record{Topic: topic, Key: []byte(key), Value: body})
		if i%10 == 0 && d.tookOver.Load() {
			records = append(records, &kgo.Record{Topic: topic, Key: []byte(key), Value: body})
		}
	}
	return d.plain.ProduceSync(d.t.Context(), records...).FirstErr()
}

// backlog is the number of records in each input topic before any consumer starts.
const backlog = 320

// fillAndCompact produces the backlog, and waits until compaction has left gaps in Accounts.
func (d *drill) fillAndCompact() {
	for i := range backlog {
		check(d.t, d.produce(i))
	}
	produced := backlog
	until(d.t, "compaction", func() bool {
		check(d.t, d.produce(produced)) // Kafka closes a segment only when it appends
		produced++
		return len(d.held(d.config.Accounts)) < produced
	})
}

// keepProducing adds 20 records a second to each input topic.
func (d *drill) keepProducing() (stop func()) {
	stopped := make(chan struct{})
	var producer sync.WaitGroup
	producer.Go(func() {
		ticker := time.NewTicker(50 * time.Millisecond)
		defer ticker.Stop()
		for i := 0; ; i++ {
			select {
			case <-stopped:
				return
			case <-ticker.C:
			}
			if err := d.produce(i); err != nil && d.t.Context().Err() == nil {
				d.t.Errorf("produce: %v", err)
			}
		}
	})

	stop = sync.OnceFunc(func() {
		close(stopped)
		producer.Wait()
	})
	d.t.Cleanup(stop)
	return stop
}

// runFormerConsumer handles at least n records of Payments with a plain Kafka client, some in each
// partition. It then commits and stops.
func (d *drill) runFormerConsumer(n int) {
	ctx := d.t.Context()
	former := d.client(kgo.ConsumerGroup(d.config.Payments), kgo.ConsumeTopics(d.config.Payments))
	defer former.Close()

	partitions := map[int32]bool{}
	for handled := 0; handled < n || len(partitions) < 4; {
		fetches := former.PollRecords(ctx, 10)
		check(d.t, fetches.Err())
		for in := range fetches.RecordsAll() {
			r := d.decode(in)
			_, err := d.db.Exec(ctx, insertEffect, r.Topic, r.Key, r.Number, 0)
			check(d.t, err)
			partitions[in.Partition] = true
			handled++
		}
	}
	check(d.t, former.CommitUncommittedOffsets(ctx))
}

func (d *drill) decode(in *kgo.Record) (r record) {
	check(d.t, json.Unmarshal(in.Value, &r))
	return r
}

func (d *drill) watchBilling(reader *kgo.Client) {
	seen := map[string]bool{}
	for d.t.Context().Err() == nil {
		for in := range reader.PollFetches(d.t.Context()).RecordsAll() {
			var r record
			if json.Unmarshal(in.Value, &r) != nil || seen[r.id()] {
				continue
			}
			seen[r.id()] = true

			d.mu.Lock()
			d.billing = append(d.billing, arrival{r.At, time.Since(r.At)})
			d.mu.Unlock()
		}
	}
}

// delays returns the sorted delays of the events that were published to Billing in a period.
func (d *drill) delays(from, to time.Time) (delays []time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, a := range d.billing {
		if a.published.After(from) && a.published.Before(to) {
			delays = append(delays, a.delay.Round(time.Millisecond))
		}
	}
	slices.Sort(delays)
	return delays
}

func (d *drill) count(query string, args ...any) (n int) {
	check(d.t, d.db.QueryRow(d.t.Context(), query, args...).Scan(&n))
	return n
}

func (d *drill) awaitWork(replica *exec.Cmd) {
	until(d.t, "a replica to handle records", func() bool {
		return d.count("SELECT count(*) FROM effects WHERE pid = $1", replica.Process.Pid) >= 20
	})
}

// killReplicas kills and replaces the replicas in turn. Each new one dies no sooner than while it works
// through the backlog of its predecessor.
func (d *drill) killReplicas(n int) {
	for range n {
		kill(d.replicas[0])
		d.replicas[0] = startReplica(d.t, d.config)
		d.awaitWork(d.replicas[0])
		if d.kills++; d.kills%2 == 0 {
			slices.Reverse(d.replicas)
		}
	}
}

func (d *drill) awaitIdle() {
	for _, topic := range []string{d.config.Payments, d.config.Accounts} {
		until(d.t, "the offsets of "+topic, func() bool {
			ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
			defer cancel()
			lags, err := d.admin.Lag(ctx, topic)
			return err == nil && lags.Error() == nil && len(lags[topic].Lag[topic]) == 4 && lags[topic].Lag.Total() == 0
		})
	}
	until(d.t, "the outbox to empty", func() bool { return d.count("SELECT count(*) FROM retryproof.outbox_events") == 0 })
}

func (d *drill) verify() {
	type effect struct {
		Topic, Key  string
		Number, PID int
	}
	rows, _ := d.db.Query(d.t.Context(), "SELECT topic, key, number, pid FROM effects ORDER BY position")
	effects, err := pgx.CollectRows(rows, pgx.RowToStructByPos[effect])
	check(d.t, err)

	// Rising numbers exclude both a second effect and a wrong order.
	handled, last := map[string]bool{}, map[string]int{}
	published := map[string][]int{}
	former := 0
	for _, e := range effects {
		if e.Number <= last[e.Key] {
			d.t.Errorf("key %s: record %d took effect after record %d", e.Key, e.Number, last[e.Key])
		}
		last[e.Key] = e.Number
		handled[record{Topic: e.Topic, Key: e.Key, Number: e.Number}.id()] = true

		if e.PID == 0 {
			former++
		} else {
			published[e.Key] = append(published[e.Key], e.Number)
		}
	}

	for _, topic := range []string{d.config.Payments, d.config.Accounts} {
		held := d.held(topic)
		for _, in := range held {
			if id := d.decode(in).id(); !handled[id] {
				d.t.Errorf("record %s has no effect", id)
			}
		}
		d.t.Logf("%s holds %d records", topic, len(held))
	}

	d.verifyOutput(d.config.Billing, published)
	d.verifyOutput(d.config.Audit, published)
	for _, table := range []string{"inbox_dead_letters", "outbox_dead_letters"} {
		if n := d.count("SELECT count(*) FROM retryproof." + table); n != 0 {
			d.t.Errorf("%s has %d rows", table, n)
		}
	}
	d.t.Logf("%d effects, %d of them by the former consumer; %d kills", len(effects), former, d.kills)
}

// verifyOutput checks that a consumer of topic that drops duplicate IDs gets the wanted numbers for each key.
func (d *drill) verifyOutput(topic string, want map[string][]int) {
	got, seen := map[string][]int{}, map[string]bool{}
	for _, out := range d.held(topic) {
		i := slices.IndexFunc(out.Headers, func(h kgo.RecordHeader) bool { return h.Key == "ce_id" })
		if id := string(out.Headers[i].Value); !seen[id] {
			seen[id] = true
			got[string(out.Key)] = append(got[string(out.Key)], d.decode(out).Number)
		}
	}

	if len(got) != len(want) {
		d.t.Errorf("%s has %d keys, want %d", topic, len(got), len(want))
	}
	for key, numbers := range want {
		if !slices.Equal(got[key], numbers) {
			d.t.Errorf("%s, key %s: got %v, want %v", topic, key, got[key], numbers)
		}
	}
}
