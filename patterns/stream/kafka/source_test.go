package kafka_test

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// tally is a sum of the job in these tests.
type tally struct {
	Name       string
	Sum, Count int64
}

var tallies = stream.NewTables("tallies", func(t *tally, c *store.Columns) {
	store.Text(c, "name", &t.Name)
	c.Key()
	c.Changes()
	store.Int(c, "sum", &t.Sum)
	store.Int(c, "count", &t.Count)
})

// number reads a message whose body is its time in seconds and whose amount is 1.
func number(m queue.Message) stream.Event[string] {
	seconds, _ := strconv.ParseInt(string(m.Body), 10, 64)
	return stream.Event[string]{ID: m.ID, At: time.Unix(seconds, 0), Data: m.Group}
}

// TestAJobCountsEachMessageOnce has partitions of different length, whose events are days apart, a copy of each, and crashes.
func TestAJobCountsEachMessageOnce(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(4)
		open(t, url, cfg)
		const groups, days = 6, 60
		client := client(t, url)
		for day := range days {
			for g := range groups {
				if g > 0 && day%g != 0 { // some are long and some are short
					continue
				}
				m := message(fmt.Sprint("e-", g, "-", day), fmt.Sprint("g", g))
				r := &kgo.Record{Topic: cfg.Topic, Key: []byte(m.Group), Value: strconv.AppendInt(nil, int64(day)*86400, 10),
					Headers: []kgo.RecordHeader{{Key: "retryproof-id", Value: []byte(m.ID)}, {Key: "retryproof-type", Value: []byte("t")}}}
				produce(t, client, r, &kgo.Record{Topic: cfg.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers})
			}
		}
		db := memory.New()
		program := stream.Program[tally, string]{
			Tables: tallies,
			Row:    func(group string) (tally, error) { return tally{Name: group}, nil },
			Step:   func(t tally, _ string) tally { t.Sum++; t.Count++; return t },
		}
		total := func() (n int64) {
			if err := tallies.Each(t.Context(), db, "main", nil, nil, func(r tally) bool { n += r.Count; return true }); err != nil {
				t.Fatal(err)
			}
			return n
		}
		want := int64(0)
		for day := range days {
			for g := range groups {
				if g == 0 || day%g == 0 {
					want++
				}
			}
		}
		late := 0
		for life := 0; life < 500 && total() != want; life++ {
			source, err := kafka.NewSource(url+"/"+cfg.Topic, number)
			if err != nil {
				t.Fatal(err)
			}
			job, err := stream.New(db, source, program, stream.Config{SingleProcess: true, Batch: 20, Observe: func(what, _ string) {
				if what != stream.ObservedDuplicate {
					late++
				}
			}})
			if err != nil {
				t.Fatal(err)
			}
			for range life%5 + 1 { // the first call of each life writes a checkpoint
				if _, err := job.RunOnce(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if life%3 == 0 {
				if err := job.Save(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			source.Close()
		}
		if got := total(); got != want || late != 0 {
			t.Errorf("got %d events and %d late ones, want %d and none", got, late, want)
		}
	})
}

func TestAPositionThatTheTopicHasDroppedIsAnError(t *testing.T) {
	t.Parallel()
	url, _ := fake(t)
	cfg := fresh(1)
	open(t, url, cfg)
	source, err := kafka.NewSource(url+"/"+cfg.Topic, number)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	for _, wrong := range []stream.Position{"x", "0", "0:-1", "0:1:2", "-1:0"} {
		if err := source.Seek(t.Context(), wrong); err == nil {
			t.Errorf("%q: got no error", wrong)
		}
	}
	if _, err := kafka.NewSource("kafka://x:1", number); err == nil {
		t.Error("a URL without a topic: got no error")
	}
	if err := source.Seek(t.Context(), "0:0"); err != nil {
		t.Error(err)
	}
}
