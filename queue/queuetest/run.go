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

// run is the state of one execution of a conformance test case, including the queue under test.
type run struct {
	testing.TB
	tr         Traits
	openDriver Open

	subscription string // the subscription that run.receive reads from
	q            queue.Queue
	f            queue.Features
	d            Driver
	began        time.Time
	virtual      time.Duration
	polledAt     time.Duration // when the last Receive began, measured from when the driver was opened

	// short is set if the test case uses a short visibility timeout or deduplication window, which can
	// expire too early on a slow machine.
	short bool
	// looked is the previous clock reading of run.elapsed. A long gap until the next reading shows
	// that the machine has stalled.
	looked time.Duration
	// stall is the longest real time that passed between two consecutive clock readings by
	// run.elapsed. A long stall means that the machine may be too slow for the test's timeouts.
	stall time.Duration
	// last is set on the test case's final repetition, when a failure can no longer restart it.
	last bool

	// receiveTimeout is the error of the last Receive that exceeded the driver's deadline.
	receiveTimeout error
	// inconclusive is set if a call timed out, so that the test case must be repeated.
	inconclusive atomic.Bool
}

// tooSlow is the panic value that aborts a test case on a slow machine, so that it is repeated with
// longer timeouts.
type tooSlow struct{}

// startOver logs the reason why and aborts the test case, which is then repeated with longer
// timeouts. It does nothing if no repetitions are left.
func (r *run) startOver(why string) {
	if !r.last {
		r.Logf("restarting the test case because the machine stalled for %v: %s", r.stall, why)
		panic(tooSlow{})
	}
}

// Errorf fails the test case, or has it repeated if a slow machine or a timed-out call may have
// caused the failure.
func (r *run) Errorf(format string, args ...any) {
	r.Helper()
	// r.short is set if the case relies on short timeouts, whose length is based on r.tr.short. If the
	// machine has stalled for over an eighth of r.tr.short, a timeout may have expired between two
	// steps. startOver then panics to repeat the case, unless this is the last repetition.
	if r.short {
		r.elapsed() // include the failed step in r.stall
		if r.stall > r.tr.short/8 {
			r.startOver(fmt.Sprintf(format, args...))
		}
	}

	// A call that timed out has an unknown outcome, so the rest of the case proves nothing.
	if !r.last && slices.ContainsFunc(args, isTimeout) {
		r.Logf("restarting the test case because a call timed out: "+format, args...)
		r.inconclusive.Store(true)
		return
	}
	r.TB.Errorf(format, args...)
}

func isTimeout(value any) bool {
	err, _ := value.(error)
	return errors.Is(err, context.DeadlineExceeded)
}

// Fatalf calls Errorf and stops the test case. If a timed-out call has made the case inconclusive,
// it panics with tooSlow, which has the case repeated instead of failed.
func (r *run) Fatalf(format string, args ...any) {
	r.Helper()
	r.Errorf(format, args...)
	if r.inconclusive.Load() {
		panic(tooSlow{})
	}
	r.FailNow()
}

// missing fails the test case because an expected delivery did not arrive. If an earlier Receive
// timed out, it may have taken that message, so the case is repeated instead if possible.
func (r *run) missing(format string, args ...any) {
	r.Helper()
	if r.receiveTimeout != nil {
		format, args = format+", after: %v", append(args, r.receiveTimeout)
	}
	r.Fatalf(format, args...)
}

// long is a deduplication window and a visibility timeout that are too long to expire during a test
// case.
var long = Windows{DedupWindow: 5 * time.Minute, Visibility: 10 * time.Minute}

func openLong(r *run) { r.openWith(long) }

// openUnsubscribed is like openLong, but creates no subscription.
func openUnsubscribed(r *run) { r.connect(long) }

// openShort opens the driver with a visibility timeout short enough for a test to wait it out.
func openShort(r *run) {
	r.openWith(Windows{DedupWindow: 5 * time.Minute, Visibility: r.tr.short})
}

// openDeduplicating is like openLong, but skips the test case unless the driver drops duplicates.
func openDeduplicating(r *run) {
	openLong(r)
	r.needs(r.f.DedupWindow > 0, "DedupWindow")
}

// openShortDedup opens the driver with a deduplication window short enough for a test to wait it
// out, and skips the test case if there is no such window.
func openShortDedup(r *run) {
	r.openWith(Windows{DedupWindow: 3 * r.tr.short, Visibility: 30 * time.Second})
	r.needs(r.f.DedupWindow > 0, "DedupWindow")
	r.needs(r.canWait(r.f.DedupWindow), "a deduplication window short enough to wait for")
}

// openTimingOut is like openShort, but skips the test case unless it can wait for the timeout.
func openTimingOut(r *run) {
	openShort(r)
	r.needs(r.timesOut(), "a visibility timeout that a test can wait for")
}

// poll is how long each of the suite's Receive calls blocks for a message.
const poll = 20 * time.Millisecond

func (r *run) openWith(w Windows) {
	r.Helper()
	r.connect(w)
	r.subscribe("orders/billing")
	r.began = clock.System().Now()
}

// subscribe creates a subscription and makes it the one that run.receive reads from.
func (r *run) subscribe(name string) {
	r.Helper()
	r.subscription = name
	if err := r.q.Subscribe(r.Context(), name); err != nil {
		r.Fatalf("Subscribe(%q): got error %v, want nil", name, err)
	}
}

// connect opens the driver with the deduplication window and visibility timeout in w, and starts
// the test case's clock. It creates no subscription.
func (r *run) connect(w Windows) {
	r.Helper()
	r.d = r.openDriver(r.TB, w)
	r.q = r.d.Queue
	r.f = r.q.Features()
	r.short = w != long
	r.began = clock.System().Now()
}

// elapsed returns the time since the driver was opened, on the driver's virtual clock if it has
// one.
func (r *run) elapsed() time.Duration {
	if r.d.Advance != nil {
		return r.virtual
	}
	now := clock.System().Now().Sub(r.began)
	// Track the longest gap between two calls, which shows whether the machine has stalled.
	r.stall, r.looked = max(r.stall, now-r.looked), now
	return now
}

// pass advances the driver's virtual clock by d. Without a virtual clock it sleeps for only 2 ms,
// so callers must loop until enough time has elapsed.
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

// trySend sends ms and returns the error. Its one-minute timeout is longer than the drivers'
// default, to allow for busy machines.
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

// receive calls Receive once on the current subscription, and records when in r.polledAt. A timeout
// is only logged, while any other error fails the test case.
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

// ack acknowledges the deliveries one at a time.
func (r *run) ack(ds ...queue.Delivery) {
	r.Helper()
	for _, d := range ds {
		r.wantCurrent("Ack", r.q.Ack, true, d)
	}
}

// ackStale acknowledges ds together and asserts that Ack returns false, as it must if a receipt is stale.
func (r *run) ackStale(ds ...queue.Delivery) {
	r.Helper()
	r.wantCurrent("Ack with a stale receipt", r.q.Ack, false, ds...)
}

// wantCurrent asserts that call, which is Ack or Extend, returns want and no error for ds. Those
// methods return true if all receipts are current, and false if one is stale. what names the call in
// the failure message.
func (r *run) wantCurrent(what string, call func(context.Context, ...queue.Delivery) (bool, error), want bool, ds ...queue.Delivery) {
	r.Helper()
	if got, err := call(r.Context(), ds...); got != want || err != nil {
		r.Fatalf("%s, messages %q: got %v and error %v, want %v", what, ids(ds), got, err, want)
	}
}

func (r *run) nack(d queue.Delivery, delay time.Duration) {
	r.Helper()
	if err := r.q.Nack(context.Background(), d, delay); err != nil {
		r.Fatalf("Nack(%q): got error %v, want nil", d.ID, err)
	}
}

// nackFor nacks d with delay, capped at the driver's maximum, and returns when the redelivery is due.
func (r *run) nackFor(d queue.Delivery, delay time.Duration) time.Duration {
	r.Helper()
	at, delay := r.elapsed(), min(delay, r.f.MaxNackDelay)
	r.nack(d, delay)
	return at + delay
}

// next asserts that the next delivery has the given ID, and returns it.
func (r *run) next(id string) queue.Delivery {
	r.Helper()
	return r.nextAt(0, id)
}

// nextAfterTimeout waits for the redelivery of the message that the last Receive returned, and returns
// it. It asserts that the delivery has the given ID, and does not arrive before the visibility timeout
// has passed.
func (r *run) nextAfterTimeout(id string) queue.Delivery {
	r.Helper()
	return r.nextAt(r.polledAt+r.f.Visibility, id)
}

// deliver sends a message, and returns its delivery, which must be the next one.
func (r *run) deliver(id, group string) queue.Delivery {
	r.Helper()
	r.send(message(id, group))
	return r.next(id)
}

// nextAt returns the next delivery. It asserts that the delivery has the given ID and does not
// arrive before due, which is measured from when the driver was opened.
func (r *run) nextAt(due time.Duration, id string) queue.Delivery {
	r.Helper()
	until := max(due, r.elapsed()) + r.tr.Patience + r.tr.Slack
	for {
		if ds := r.receive(1); len(ds) > 0 {
			if ds[0].ID != id {
				r.Fatalf("delivery at %v: got message %q, want %q", r.elapsed(), ds[0].ID, id)
			}
			if at := r.elapsed(); at < due-r.tr.Slack {
				r.Fatalf("message %q was delivered too early: at %v, want %v", id, at, due)
			}
			return ds[0]
		}
		now := r.elapsed()
		// Real time allows for a late delivery. On a virtual clock it must arrive exactly when due.
		if now > until || (r.d.Advance != nil && now >= due) {
			r.missing("no delivery up to %v, want message %q at %v", now, id, due)
		}
		r.pass(r.step(due))
	}
}

// step returns how far to advance the virtual clock towards due. Successive steps land one tick
// before due and then on due, so that a test can detect an early delivery.
func (r *run) step(due time.Duration) time.Duration {
	now := r.elapsed()
	if last := due - clock.Precision; now < last {
		return min(r.tr.short/7, last-now)
	}
	return max(due-now, clock.Precision)
}

// quietUntil asserts that no message is delivered before the time until, which is measured from
// when the driver was opened.
func (r *run) quietUntil(until time.Duration) {
	r.Helper()
	for {
		if ds := r.receive(10); len(ds) > 0 {
			r.Fatalf("unexpected delivery at %v: got message %q, want none", r.elapsed(), ds[0].ID)
		}
		now := r.elapsed()
		if now >= until {
			return
		}
		r.pass(min(r.tr.short/7, until-now))
	}
}

// quiet asserts that Receive returns no message for the duration of Traits.Settle.
func (r *run) quiet() {
	r.Helper()
	r.quietUntil(r.elapsed() + r.tr.Settle)
}

// drain receives and acknowledges messages until no more arrive, asserts that there were exactly
// want, and returns them.
func (r *run) drain(want int) (out []queue.Delivery) {
	r.Helper()
	for {
		wait := r.tr.Settle
		if len(out) < want {
			wait = r.tr.Patience
		}
		ds := r.receiveWithin(wait)
		r.ack(ds...)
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

// receiveWithin polls Receive and returns the first batch of deliveries, or none if wait passes
// first.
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
