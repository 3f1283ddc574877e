package inbox_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/queue"
)

func (f *fragile) sendTo(group string, ids ...string) {
	f.t.Helper()
	for _, id := range ids {
		if err := f.Send(context.Background(), queue.Message{ID: id, Group: group, Type: "t", Body: []byte("{}")}); err != nil {
			f.t.Fatal(err)
		}
	}
}

// case 67: a definite "never" is not a "not now", whoever says it.
func TestAMessageThatIsNotValidHoldsUpNobody(t *testing.T) {
	for name, spoil := range map[string]func(a *inbox.Apply) error{
		"cannot be read": func(*inbox.Apply) error { return retryproof.Reject(retryproof.CodePermanent, "no JSON", nil) },
		"is not valid":   func(*inbox.Apply) error { return retryproof.Reject(retryproof.CodeInvalid, "no amount", nil) },
		"the store says": func(a *inbox.Apply) error { a.Postings[0].Amount++; return nil },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFragile(t)
			f.sendTo("m1", "ev_1", "ev_2")
			c := f.consumer(func(ctx context.Context, d queue.Delivery) (inbox.Apply, error) {
				a, err := f.credit(ctx, d)
				if d.ID == "ev_1" {
					err = spoil(&a)
				}
				return a, err
			}, inbox.Config{Consumer: "worker", Parked: inbox.In(f.memory)})
			for range 2 { // and no time passes
				_, _ = c.RunOnce(context.Background())
			}
			f.want(1)
			f.wantEmpty()
			if got := f.parked(); len(got) != 1 || got[0].ID != "ev_1" || got[0].Attempts != 1 || got[0].Reason == "" {
				t.Errorf("got %+v, want the first message and why", got)
			}
		})
	}
}

// case 67: what a newer release has sent waits for a newer worker, within a bound.
func TestAMessageOfAnUnknownTypeWaitsForANewerWorker(t *testing.T) {
	f := newFragile(t)
	f.broken["ev_1"] = fmt.Errorf("%w: t2", inbox.ErrUnknownType)
	c := f.parking(inbox.Config{})
	f.sendTo("m1", "ev_1")
	f.runFor(c, 10*time.Minute)
	if got := f.parked(); len(got) != 0 {
		t.Fatalf("after 10 minutes: got %+v, want nothing parked", got)
	}
	delete(f.broken, "ev_1") // the newer release is here
	f.runFor(c, 2*time.Minute)
	f.want(1)
	f.broken["ev_2"] = inbox.ErrUnknownType
	f.clock.Advance(time.Hour) // nothing else is finished meanwhile
	f.sendTo("m1", "ev_2", "ev_3")
	f.runFor(c, 16*time.Minute)
	if got := f.parked(); len(got) != 1 || got[0].ID != "ev_2" || got[0].Attempts != 20 {
		t.Errorf("after 16 minutes: got %+v, want it parked", got)
	}
	f.want(2) // ev_3 waited for so long
	f.wantEmpty()
}

// case 65: whatever a queue hands out has its effect, once, and can be told from others.
func TestAMessageIsAppliedWhateverItsNamesAre(t *testing.T) {
	f := newFragile(t)
	ids := []string{"a\x00", "a\xff", `"a\x00"`, string(make([]byte, 600)), string(make([]byte, 601))}
	c := f.parking(inbox.Config{})
	for range 2 {
		f.sendTo("g\x00", ids...)
		f.runFor(c, 10*time.Second)
		f.clock.Advance(6 * time.Minute) // past the queue's memory: the same messages come again
	}
	f.want(len(ids))
	f.wantEmpty()
	if got := f.parked(); len(got) != 0 || f.seen["repeat"] != len(ids) {
		t.Errorf("got %d parked and %v, want none, and each repeat recognised", len(got), f.seen)
	}
}
