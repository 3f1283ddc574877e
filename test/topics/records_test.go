//go:build integration && linux

package topics

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/store/postgres"
)

// oddRecords returns records whose metadata PostgreSQL cannot store as text, an index key or a time.
func oddRecords(body func(name string) []byte) []*kgo.Record {
	huge := make([]byte, 300_000)
	_, _ = rand.Read(huge)
	const binary = "\x00\xff\xfe"

	var headers []kgo.RecordHeader
	for _, name := range []string{binary, "traceparent", "ce_type", "ce_source", "ce_id", "ce_time", "shardkey", "tenant"} {
		headers = append(headers, kgo.RecordHeader{Key: name, Value: []byte(binary)})
	}
	return []*kgo.Record{
		{Value: body("no key")},
		{Value: body("binary key"), Key: []byte(binary)},
		{Value: body("huge key"), Key: huge},
		{Value: body("binary headers"), Key: []byte("k"), Headers: headers},
		{Value: body("huge header"), Key: []byte("k"), Headers: []kgo.RecordHeader{{Key: "ce_type", Value: huge}}},
		{Value: body("nanoseconds"), Key: []byte("k"), Timestamp: time.Unix(0, math.MaxInt64)},
	}
}

func TestSubscription_OddRecordsReachHandlerOrDeadLetters(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic("odd", kadm.OpRead, "retention.ms=-1", "message.timestamp.after.max.ms=9223372036854775807")

	// Each odd record comes with an ID, with an ID and a handler that fails, and as a tombstone.
	good := oddRecords(func(name string) []byte { return []byte(`{"id":"good ` + name + `\u0000"}`) })
	bad := oddRecords(func(name string) []byte { return []byte(`{"id":"bad ` + name + `"}`) })
	tombstones := oddRecords(func(string) []byte { return nil })
	others := []*kgo.Record{
		{Key: []byte("k"), Value: []byte("\x00\xffnot JSON")},
		{Key: []byte("k"), Value: []byte(`{"amount":5}`)},
		{Key: []byte("k"), Value: []byte(`{"id":"old"}`), Timestamp: time.Now().AddDate(0, 0, -31)},
	}
	producer := c.client(kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for _, records := range [][]*kgo.Record{others, tombstones, bad, good} {
		for _, r := range records {
			check(t, producer.ProduceSync(t.Context(), r).FirstErr())
		}
	}
	total, dead := len(others)+3*len(good), len(others)+2*len(good)

	db, err := postgres.Open(t.Context(), postgres.Config{URL: testservice.FreshPostgres(t), Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	quiet := slog.New(slog.DiscardHandler)
	foreign := &kafka.Foreign{Groups: map[string]kafka.ConsumerGroup{"credit": {ID: topic, StartAt: longAgo}}}
	q, err := kafka.Open(t.Context(), testservice.KafkaSASL(t), kafka.Config{Topic: topic, Foreign: foreign, Logger: quiet})
	check(t, err)
	t.Cleanup(func() { _ = q.Close() })
	config := retryproof.Config{Service: "ledger", Queue: q, Logger: quiet}
	client, err := retryproof.New(db, config)
	check(t, err)

	var handled sync.Map
	handle := func(_ context.Context, _ pgx.Tx, m retryproof.Message) error {
		if bytes.Contains(m.Body, []byte("bad")) {
			return errors.New("cannot handle \x00\xff")
		}
		handled.Store(m.ID, true)
		return nil
	}
	messageID := func(m retryproof.Message) (string, error) {
		var body struct{ ID string }
		err := json.Unmarshal(m.Body, &body)
		return body.ID, err
	}
	check(t, client.Subscribe("credit", handle, retryproof.SubscriptionConfig{MessageID: messageID, MaxAttempts: 2}))

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(ctx) })
	defer running.Wait()
	defer cancel()

	passedAll := func() bool {
		offsets, _ := c.admin.FetchOffsets(t.Context(), topic)
		offset, _ := offsets.Lookup(topic, 0)
		return offset.At == int64(total)
	}
	until(t, "the offset to pass every record", passedAll)

	operator := admin.New(client)
	letters, err := operator.DeadLetters(t.Context(), admin.Filter{})
	check(t, err)
	n := 0
	for range handled.Range {
		n++
	}
	if n != len(good) || len(letters.Items) != dead {
		t.Fatalf("got %d handled and %d dead letters, want %d and %d", n, len(letters.Items), len(good), dead)
	}

	// Neither a redrive nor the removal of the subscription changes the topic or the group.
	for _, letter := range letters.Items {
		if letter.Body == `{"id":"old"}` {
			redrive := admin.Command{Kind: admin.Redrive, Targets: []string{letter.ID}, Force: true, Actor: "ann", Reason: "checked"}
			_, err := operator.Submit(t.Context(), redrive)
			check(t, err)
		}
	}
	until(t, "the redrive to reach the handler", func() bool {
		_, ok := handled.Load("old")
		return ok
	})
	cancel()
	running.Wait()

	config.Clock = clocktest.New(time.Now().Add(time.Hour)) // when no process has consumed it for a while
	next, err := retryproof.New(db, config)
	check(t, err)
	check(t, admin.New(next).Unsubscribe(t.Context(), "credit"))
	if held := len(c.held(topic)); held != total || !passedAll() {
		t.Errorf("the topic holds %d of %d records, or its group has lost its offset", held, total)
	}
}
