package kafka_test

import (
	"context"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store/memory"
)

// The idempotence of a producer ends with its session: a relay that publishes, dies before
// it deletes the row, and publishes again leaves two records. The inbox applies one.
func TestAnIdempotentProducerThatRestartsIsCaughtByTheInbox(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(1)
		for range 2 {
			relay := open(t, url, cfg)
			send(t, relay, message("ev_7", "m1"))
			_ = relay.Close()
		}
		if got, want := stored(t, url, cfg.Topic, kgo.ReadCommitted()), []string{"ev_7", "ev_7"}; !slices.Equal(got, want) {
			t.Fatalf("the topic has %q, want %q", got, want)
		}
		saw := map[string]int{}
		worker, err := inbox.NewConsumer(open(t, url, cfg), inbox.In(memory.New()), func(_ context.Context, d queue.Delivery) (inbox.Apply, error) {
			return inbox.Apply{Key: core.InboxKey{Consumer: "credit", Source: "test", EventID: d.ID}}, nil
		}, inbox.Config{Observe: func(what string, d queue.Delivery) {
			if d.ID == "ev_7" {
				saw[what]++
			}
		}})
		if err != nil {
			t.Fatal(err)
		}
		for saw[inbox.ObservedApplied]+saw[inbox.ObservedRepeat] < 2 {
			if _, err := worker.RunOnce(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if saw[inbox.ObservedApplied] != 1 {
			t.Errorf("got %v, want one applied and one repeat", saw)
		}
	})
}

// A transactional producer does not close that gap. Its transactions are fenced and given
// up when it dies before the commit, and repeated when it dies after it.
func TestATransactionalProducerThatRestartsStillRepeats(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		for name, c := range map[string]struct {
			commit                 bool
			committed, uncommitted int // how often ev_7 is read
		}{
			"dies after the commit":  {commit: true, committed: 2, uncommitted: 2},
			"dies before the commit": {commit: false, committed: 1, uncommitted: 2},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				cfg := fresh(1)
				open(t, url, cfg)
				for _, commit := range []bool{c.commit, true} {
					relay := client(t, url, kgo.TransactionalID(cfg.Topic)) // the first one stays, as a zombie
					if err := relay.BeginTransaction(); err != nil {
						t.Fatal(err)
					}
					produce(t, relay, &kgo.Record{Topic: cfg.Topic, Value: []byte("ev_7")})
					if !commit {
						continue
					}
					if err := relay.EndTransaction(t.Context(), kgo.TryCommit); err != nil {
						t.Fatal(err)
					}
				}
				if got := stored(t, url, cfg.Topic, kgo.ReadCommitted()); len(got) != c.committed {
					t.Errorf("read_committed: got %q, want %d", got, c.committed)
				}
				if got := stored(t, url, cfg.Topic, kgo.ReadUncommitted()); len(got) != c.uncommitted {
					t.Errorf("read_uncommitted: got %q, want %d", got, c.uncommitted)
				}
			})
		}
	})
}

// What can never be applied is at the head of the only partition.
func TestAPoisonedMessageIsParkedAndItsPartitionGoesOn(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		cfg := fresh(1)
		q := open(t, url, cfg)
		produce(t, client(t, url), &kgo.Record{Topic: cfg.Topic, Value: []byte("not ours")})
		send(t, q, message("poison", "m1"), message("fine", "m1"))
		db, applied := memory.New(), ""
		worker, err := inbox.NewConsumer(q, inbox.In(db), func(_ context.Context, d queue.Delivery) (inbox.Apply, error) {
			if d.ID != "fine" {
				return inbox.Apply{}, retryproof.Reject(retryproof.CodePermanent, "cannot be read", nil)
			}
			applied = d.ID
			return inbox.Apply{Key: core.InboxKey{Consumer: "credit", Source: "test", EventID: d.ID}}, nil
		}, inbox.Config{Consumer: "credit", Parked: inbox.In(db)})
		if err != nil {
			t.Fatal(err)
		}
		for applied == "" {
			_, _ = worker.RunOnce(t.Context()) // it tells of what it parks
		}
		for _, id := range []string{"poison", "fine"} {
			p, err := inbox.In(db).Parked(t.Context(), inbox.DeadLetterKey{Consumer: "credit", ID: id})
			if got, want := p != nil, id == "poison"; got != want || err != nil {
				t.Errorf("%s is parked: got %v and error %v, want %v", id, got, err, want)
			}
		}
	})
}
