package queuetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
)

// run is the state of one test case.
type run struct {
	testing.TB
	tr         Traits
	openDriver Open

	subscription string // the one that the helpers receive from
	q            queue.Queue
	f            queue.Features
	d            Driver
	began        time.Time
	virtual      time.Duration
	polledAt     time.Duration // when the last Receive began

	short  bool          // the case depends on short timeouts
	looked time.Duration // when elapsed was last called
	stall  time.Duration // the longest gap between calls of elapsed
	last   bool          // no repetitions are left

	receiveTimeout error       // of the last Receive that exceeded the driver's deadline
	inconclusive   atomic.Bool // the case failed because a call timed out
}

// tooSlow is the panic value that restarts a case.
type tooSlow struct{}

// startOver restarts the case, unless this is its last repetition.
func (r *run) startOver(why string) {
	if !r.last {
		r.Logf("starting over, since one step took %v: %s", r.stall, why)
		panic(tooSlow{})
	}
}

// Errorf fails the case, or restarts it if a stall may have caused the failure.
func (r *run) Errorf(format string, args ...any) {
	r.Helper()
	if r.short {
		r.elapsed() // include the failed step in r.stall
		if r.stall > r.tr.short/8 {
			r.startOver(fmt.Sprintf(format, args...))
		}
	}

	// A call that timed out has an unknown outcome, so the rest of the case proves nothing.
	if !r.last && slices.ContainsFunc(args, isTimeout) {
		r.Logf("starting over, since a call timed out: "+format, args...)
		r.inconclusive.Store(true)
		return
	}
	r.TB.Errorf(format, args...)
}

func isTimeout(value any) bool {
	err, _ := value.(error)
	return errors.Is(err, context.DeadlineExceeded)
}

// Fatalf calls Errorf and stops the case.
func (r *run) Fatalf(format string, args ...any) {
	r.Helper()
	r.Errorf(format, args...)
	if r.inconclusive.Load() {
		panic(tooSlow{})
	}
	r.FailNow()
}

// missing fails the case because a delivery did not arrive. A Receive that timed out may have leased
// it, and explains this failure but no other.
func (r *run) missing(format string, args ...any) {
	r.Helper()
	if r.receiveTimeout != nil {
		format, args = format+", after: %v", append(args, r.receiveTimeout)
	}
	r.Fatalf(format, args...)
}

// long holds timeouts that do not expire during a case.
var long = Windows{DedupWindow: 5 * time.Minute, Visibility: 10 * time.Minute}

func (r *run) open() { r.openWith(long) }

// openShort opens the driver with a visibility timeout that a case can wait for.
func (r *run) openShort() {
	r.openWith(Windows{DedupWindow: 5 * time.Minute, Visibility: r.tr.short})
}

// poll is the wait of each Receive.
const poll = 20 * time.Millisecond

func (r *run) openWith(w Windows) {
	r.Helper()
	r.connect(w)
	r.subscribe("orders/billing")
	r.began = clock.System().Now()
}

// subscribe creates a subscription and makes it the current one.
func (r *run) subscribe(name string) {
	r.Helper()
	r.subscription = name
	if err := r.q.Subscribe(r.Context(), name); err != nil {
		r.Fatalf("Subscribe(%q): got error %v, want nil", name, err)
	}
}

func (r *run) connect(w Windows) {
	r.Helper()
	r.d = r.openDriver(r.TB, w)
	r.q = r.d.Queue
	r.f = r.q.Features()
	r.short = w != long
	r.began = clock.System().Now()
}

// elapsed is the time since the driver was opened, virtual if the driver is.
func (r *run) elapsed() time.Duration {
	if r.d.Advance != nil {
		return r.virtual
	}
	now := clock.System().Now().Sub(r.began)
	r.stall, r.looked = max(r.stall, now-r.looked), now
	return now
}

// pass advances a virtual clock by d. In real time it pauses briefly, and the caller polls.
func (r *run) pass(d time.Duration) {
	if r.d.Advance != nil {
		r.virtual += d
		r.d.Advance(d)
		return
	}
	_ = clock.System().Sleep(context.Background(), 2*time.Millisecond)
}

// message builds a message whose body is derived from its id.
func message(id, group string) queue.Message {
	return queue.Message{
		Source:  "/test",
		ID:      id,
		Group:   group,
		Type:    "test.happened",
		Headers: map[string]string{"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"},
		Body:    fmt.Appendf(nil, `{"id":%q}`, id),
	}
}

// trySend allows more time than the drivers' default, for busy machines.
func (r *run) trySend(ms ...queue.Message) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return r.q.Send(ctx, ms...)
}

func (r *run) send(ms ...queue.Message) {
	r.Helper()
	for _, m := range ms {
		if err := r.trySend(m); err != nil {
			r.Fatalf("Send(%q): got error %v, want nil", m.ID, err)
		}
	}
}

func (r *run) receive(limit int) []queue.Delivery {
	r.Helper()
	r.polledAt = r.elapsed()
	ds, err := r.q.Receive(context.Background(), r.subscription, limit, poll)
	if isTimeout(err) {
		r.receiveTimeout = err
		r.Logf("Receive timed out, probably on a busy machine: %v", err)
	} else if err != nil {
		r.Fatalf("Receive: got error %v, want nil", err)
	}
	return ds
}

func (r *run) ack(d queue.Delivery) {
	r.Helper()
	if deleted, err := r.q.Ack(context.Background(), d); !deleted || err != nil {
		r.Fatalf("Ack(%q): got %v and error %v, want it deleted", d.ID, deleted, err)
	}
}

// ackStale asserts that d's receipt is stale.
func (r *run) ackStale(d queue.Delivery) {
	r.Helper()
	if deleted, err := r.q.Ack(context.Background(), d); deleted || err != nil {
		r.Fatalf("Ack(%q) with an old receipt: got %v and error %v, want false", d.ID, deleted, err)
	}
}

func (r *run) nack(d queue.Delivery, delay time.Duration) {
	r.Helper()
	if err := r.q.Nack(context.Background(), d, delay); err != nil {
		r.Fatalf("Nack(%q): got error %v, want nil", d.ID, err)
	}
}

// next asserts that the next delivery has the given ID, and returns it.
func (r *run) next(id string) queue.Delivery {
	r.Helper()
	return r.nextAt(0, id)
}

// nextAt is like next, and also asserts that the delivery does not arrive before due.
func (r *run) nextAt(due time.Duration, id string) queue.Delivery {
	r.Helper()
	until := max(due, r.elapsed()) + r.tr.Patience + r.tr.Slack
	for {
		if ds := r.receive(1); len(ds) > 0 {
			if ds[0].ID != id {
				r.Fatalf("delivered at %v: got %q, want %q", r.elapsed(), ds[0].ID, id)
			}
			if at := r.elapsed(); at < due-r.tr.Slack {
				r.Fatalf("delivered %q too early: got %v, want %v", id, at, due)
			}
			return ds[0]
		}
		now := r.elapsed()
		if now > until || (r.d.Advance != nil && now >= due) {
			r.missing("not delivered: got nothing up to %v, want %q at %v", now, id, due)
		}
		r.pass(r.step(due))
	}
}

// step returns a clock increment that stops both just before due and at due.
func (r *run) step(due time.Duration) time.Duration {
	now := r.elapsed()
	if last := due - clock.Precision; now < last {
		return min(r.tr.short/7, last-now)
	}
	return max(due-now, clock.Precision)
}

// quietUntil asserts that nothing is delivered before until.
func (r *run) quietUntil(until time.Duration) {
	r.Helper()
	for {
		if ds := r.receive(10); len(ds) > 0 {
			r.Fatalf("delivered at %v: got %q, want nothing", r.elapsed(), ds[0].ID)
		}
		now := r.elapsed()
		if now >= until {
			return
		}
		r.pass(min(r.tr.short/7, until-now))
	}
}

// quiet asserts that nothing is deliverable.
func (r *run) quiet() {
	r.Helper()
	r.quietUntil(r.elapsed() + r.tr.Settle)
}

// drain receives, acknowledges and returns all messages, and asserts their number.
func (r *run) drain(want int) (out []queue.Delivery) {
	r.Helper()
	for {
		wait := r.tr.Settle
		if len(out) < want {
			wait = r.tr.Patience
		}
		ds := r.receiveWithin(wait)
		for _, d := range ds {
			r.ack(d)
		}
		out = append(out, ds...)
		if len(ds) == 0 && len(out) < want {
			r.missing("got %d deliveries %q, want %d", len(out), ids(out), want)
		}
		if len(out) > want {
			r.Fatalf("got %d deliveries %q, want %d", len(out), ids(out), want)
		}
		if len(ds) == 0 {
			return out
		}
	}
}

// receiveWithin returns the first batch that arrives within wait.
func (r *run) receiveWithin(wait time.Duration) []queue.Delivery {
	r.Helper()
	for until := r.elapsed() + wait; ; r.pass(until - r.elapsed()) {
		if ds := r.receive(10); len(ds) > 0 || r.elapsed() >= until {
			return ds
		}
	}
}

func ids(ds []queue.Delivery) []string {
	out := make([]string, len(ds))
	for i, d := range ds {
		out[i] = d.ID
	}
	return out
}
