package kafkastream_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue/kafka/kafkastream"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// onEachBroker runs test on a fake broker and on a real one.
func onEachBroker(t *testing.T, test func(*counter)) {
	t.Helper()
	for name, broker := range map[string]func(*testing.T) string{
		"queue=kafka":        fakeBroker,
		"queue=kafka-server": func(t *testing.T) string { return testservice.Kafka(t) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := broker(t)
			topic, client := newTopic(t, url, 1)
			test(&counter{T: t, url: url, topic: topic, admin: kadm.NewClient(client), db: memory.New()})
		})
	}
}

// counter is a job that counts the records of a topic with one partition.
type counter struct {
	*testing.T
	url, topic  string
	admin       *kadm.Client
	db          store.DB
	job         *stream.Job[tally, string]
	deadLetters int
}

// restart simulates a crash, and starts another process.
func (c *counter) restart() {
	c.Helper()
	source, err := kafkastream.NewSource(c.url+"/"+c.topic, number,
		kgo.MetadataMinAge(100*time.Millisecond),
		kgo.FetchMaxWait(100*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }),
	)
	must(c.T, err)
	c.Cleanup(source.Close)

	program := stream.Program[tally, string]{
		Tables: tallies,
		Row:    func(string) (tally, error) { return tally{Name: "all"}, nil },
		Step:   func(t tally, _ string) tally { t.Count++; return t },
	}
	observe := func(what, _ string) {
		if what == stream.ObservedDeadLetter {
			c.deadLetters++
		}
	}
	c.job, err = stream.New(c.db, source, program, stream.Config{SingleProcess: true, Observe: observe})
	must(c.T, err)
}

// retry calls try until it returns nil. A broker may take a moment to act on a request.
func (c *counter) retry(try func() error) {
	c.Helper()
	ctx, cancel := context.WithTimeout(c.Context(), 2*time.Minute)
	defer cancel()
	for err := try(); err != nil; err = try() {
		select {
		case <-ctx.Done():
			c.Fatal(err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// runTo runs the job until a checkpoint has the given count, and the given offset as its position.
func (c *counter) runTo(count int64, offset int) {
	c.Helper()
	c.retry(func() error {
		_, err := c.job.RunOnce(c.Context())
		if retrytype.CodeOf(err) == retrytype.CodePermanent {
			c.Fatal(err)
		}
		if err := errors.Join(err, c.job.Save(c.Context())); err != nil {
			return err
		}

		got, err := tallies.Get(c.Context(), c.db, "main", []tally{{Name: "all"}})
		must(c.T, err)
		position := c.column("stream_checkpoints", "position")[0]
		if first, _, _ := strings.Cut(position, ","); got[0].Count != count || first != fmt.Sprint("0:", offset) {
			return fmt.Errorf("got %d events at %s, want %d at offset %d", got[0].Count, position, count, offset)
		}
		return nil
	})
}

// wantStopped runs the job until it fails permanently.
func (c *counter) wantStopped() {
	c.Helper()
	c.retry(func() error {
		n, err := c.job.RunOnce(c.Context())
		if n > 0 {
			c.Fatalf("the job has read %d events", n)
		}
		if retrytype.CodeOf(err) != retrytype.CodePermanent {
			return errors.Join(errors.New("the job has not failed permanently"), err)
		}
		return nil
	})
}

// table returns the rows of one of the job's tables, and the index of a column in them.
func (c *counter) table(name, column string) (*store.Schema, []store.Row, int) {
	c.Helper()
	schemas := tallies.Schemas()
	schema := schemas[slices.IndexFunc(schemas, func(s *store.Schema) bool { return s.Name == name })]
	rows, err := c.db.List(c.Context(), store.List{Table: schema, Limit: 100})
	must(c.T, err)
	return schema, rows, slices.IndexFunc(schema.Columns, func(c store.Column) bool { return c.Name == column })
}

func (c *counter) column(table, column string) (values []string) {
	c.Helper()
	_, rows, i := c.table(table, column)
	for _, row := range rows {
		values = append(values, row[i].Text)
	}
	return values
}

// setPosition changes the position in the checkpoint, as an operator does with SQL.
func (c *counter) setPosition(position string) {
	c.Helper()
	schema, rows, at := c.table("stream_checkpoints", "position")
	row := slices.Clone(rows[0])
	row[at] = store.S(position)

	checkpoints := store.NewTable(schema.Name, func(_ *struct{}, columns *store.Columns) {
		for i, column := range schema.Columns[:len(row)-1] { // the last is the row's version
			if column.Kind == store.String {
				store.Text(columns, column.Name, &row[i].Text)
			} else {
				store.Int(columns, column.Name, &row[i].Int)
			}
			if i == 0 {
				columns.Key()
				columns.Changes()
			}
		}
	})
	checkpoints.Schema = schema
	must(c.T, c.db.Update(c.Context(), store.Op{Name: "test", Decide: func(tx *store.Tx) error {
		checkpoints.Put(tx, &struct{}{})
		return nil
	}}))
}

// producer returns a new client, because one that has used a topic rejects its replacement.
func (c *counter) producer(options ...kgo.Opt) *kgo.Client {
	c.Helper()
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(strings.TrimPrefix(c.url, "kafka://")),
		kgo.DefaultProduceTopic(c.topic),
		kgo.MetadataMinAge(100*time.Millisecond),
		kgo.UnknownTopicRetries(-1),
	)...)
	must(c.T, err)
	c.Cleanup(client.Close)
	return client
}

// produce writes n events with new IDs.
func (c *counter) produce(client *kgo.Client, n int) {
	c.Helper()
	var records []*kgo.Record
	for range n {
		id := kgo.RecordHeader{Key: "ce_id", Value: []byte(rand.Text())}
		records = append(records, &kgo.Record{Value: []byte("1000"), Headers: []kgo.RecordHeader{id}})
	}
	must(c.T, client.ProduceSync(c.Context(), records...).FirstErr())
}

func (c *counter) recreateTopic() {
	c.Helper()
	_, err := c.admin.DeleteTopic(c.Context(), c.topic)
	must(c.T, err)

	var created kadm.CreateTopicResponse
	c.retry(func() error {
		created, err = c.admin.CreateTopic(c.Context(), 1, 1, nil, c.topic)
		return err
	})
	c.retry(func() error {
		metadata, err := kadm.NewClient(c.producer()).Metadata(c.Context(), c.topic)
		if err == nil && metadata.Topics[c.topic].ID != created.ID {
			return kerr.UnknownTopicID
		}
		return err
	})
}

// deleteBefore deletes records, as the topic's retention does.
func (c *counter) deleteBefore(offset int64) {
	c.Helper()
	var before kadm.Offsets
	before.Add(kadm.Offset{Topic: c.topic, At: offset})
	deleted, err := c.admin.DeleteRecords(c.Context(), before)
	must(c.T, errors.Join(err, deleted.Error()))
}

func TestSource_StopsAtARecreatedTopicUntilThePositionIsCleared(t *testing.T) {
	t.Parallel()
	onEachBroker(t, func(c *counter) {
		c.produce(c.producer(), 10)
		c.restart()
		c.runTo(10, 10)

		c.recreateTopic()
		c.produce(c.producer(), 15)
		c.restart()
		c.wantStopped()

		c.setPosition("")
		c.restart()
		c.runTo(25, 15)
	})
}

func TestSource_APositionWithoutAnIDAdoptsTheTopic(t *testing.T) {
	t.Parallel()
	onEachBroker(t, func(c *counter) {
		c.produce(c.producer(), 3)
		c.restart()
		c.runTo(3, 3)

		c.setPosition("0:3")
		c.restart()
		c.runTo(3, 3) // no event arrives, but the checkpoint gains the ID

		c.recreateTopic()
		c.produce(c.producer(), 5)
		c.restart()
		c.wantStopped()
	})
}

func TestSource_StopsIfItsTopicIsRecreatedWhileItRuns(t *testing.T) {
	t.Parallel()
	onEachBroker(t, func(c *counter) {
		c.produce(c.producer(), 10)
		c.restart()
		c.runTo(10, 10)

		c.recreateTopic()
		c.produce(c.producer(), 15)
		c.wantStopped()
	})
}

func TestSource_StopsAtDeletedEventsUntilThePositionIsCleared(t *testing.T) {
	t.Parallel()
	onEachBroker(t, func(c *counter) {
		c.produce(c.producer(), 2)
		c.restart()
		c.runTo(2, 2)

		c.produce(c.producer(), 4)
		c.deleteBefore(3)
		c.restart()
		c.wantStopped()

		c.setPosition("")
		c.restart()
		c.runTo(5, 6)
	})
}

func TestSource_PassesTheMarkersOfTransactions(t *testing.T) {
	t.Parallel()
	onEachBroker(t, func(c *counter) {
		client := c.producer(kgo.TransactionalID(c.topic))
		transact := func(end kgo.TransactionEndTry) {
			must(c.T, client.BeginTransaction())
			c.produce(client, 2)
			must(c.T, client.EndTransaction(c.Context(), end))
		}

		// Each transaction takes three offsets. The aborted one gives the job no event to checkpoint.
		transact(kgo.TryCommit)
		c.restart()
		c.runTo(2, 3)
		transact(kgo.TryAbort)
		c.runTo(2, 6)

		c.deleteBefore(6)
		transact(kgo.TryCommit)
		c.restart()
		c.runTo(4, 9)
	})
}

func TestOffsets_ListsOnlyTheTopicsPartitions(t *testing.T) {
	t.Parallel()
	for position, want := range map[stream.Position]map[int32]int64{
		"":                       {},
		"0:12,1:7":               {0: 12, 1: 7},
		"0:12,1:0,2147483647:99": {0: 12, 1: 0},
	} {
		if got, err := kafkastream.Offsets(position); err != nil || !maps.Equal(got, want) {
			t.Errorf("%q: got %v, %v, want %v", position, got, err, want)
		}
	}
}

func FuzzOffsets(f *testing.F) {
	for _, position := range []string{"0:12,2147483647:99", "12", "0:-1", "-1:0", "2147483648:0", "a:b"} {
		f.Add(position)
	}
	f.Fuzz(func(t *testing.T, position string) {
		offsets, err := kafkastream.Offsets(stream.Position(position))
		if err != nil && retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("got %v, want CodeInvalid", err)
		}
		for n, offset := range offsets {
			if n < 0 || n == math.MaxInt32 || offset < 0 {
				t.Errorf("got the offset %d of partition %d", offset, n)
			}
		}
	})
}
