package queuetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
)

// run is one case on one driver.
type run struct {
	testing.TB
	tr         Traits
	openDriver Open

	q       queue.Queue
	f       queue.Features
	d       Driver
	began   time.Time
	virtual time.Duration
	asked   time.Duration // when the last Receive began

	short  bool          // the case must keep up with a window
	looked time.Duration // when it last asked for the time
	stall  time.Duration // the longest between two such looks
	last   bool          // it cannot start over again
}

// tooSlow ends a case that starts over.
type tooSlow struct{}

// startOver ends the case without a verdict, unless this is its last try.
func (r *run) startOver(why string) {
	if !r.last {
		r.Logf("starting over, since one step took %v: %s", r.stall, why)
		panic(tooSlow{})
	}
}

// Errorf blames the driver, unless the case may have missed a window itself.
func (r *run) Errorf(format string, args ...any) {
	r.Helper()
	if r.short {
		r.elapsed() // ends the step that has failed
		if r.stall > r.tr.Short/8 {
			r.startOver(fmt.Sprintf(format, args...))
		}
	}
	r.TB.Errorf(format, args...)
}

// Fatalf is Errorf that ends the case.
func (r *run) Fatalf(format string, args ...any) {
	r.Helper()
	r.Errorf(format, args...)
	r.FailNow()
}

// long are windows that no case outlasts.
var long = Windows{DedupWindow: 5 * time.Minute, Visibility: 30 * time.Second}

func (r *run) open() { r.openWith(long) }

// openShort opens the driver with a visibility timeout that a case can wait for.
func (r *run) openShort() {
	r.openWith(Windows{DedupWindow: 5 * time.Minute, Visibility: r.tr.Short})
}

func (r *run) openWith(w Windows) {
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

// pass lets up to d go by: all of it in virtual time, a moment in real time,
// where the caller looks again what the time is.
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
	return queue.Message{ID: id, Group: group, Type: "test.happened", Body: fmt.Appendf(nil, `{"id":%q}`, id),
		Trace: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}
}

func (r *run) send(ms ...queue.Message) {
	r.Helper()
	for _, m := range ms {
		if err := r.q.Send(context.Background(), m); err != nil {
			r.Fatalf("Send(%q): got error %v, want nil", m.ID, err)
		}
	}
}

func (r *run) receive(limit int) []queue.Delivery {
	r.Helper()
	r.asked = r.elapsed()
	ds, err := r.q.Receive(context.Background(), limit)
	if err != nil {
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

// ackTooLate acks with a receipt that is no longer current.
func (r *run) ackTooLate(d queue.Delivery) {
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

// next returns the message that is due now and wants it to be the given one.
func (r *run) next(id string) queue.Delivery {
	r.Helper()
	return r.nextAt(0, id)
}

// nextAt waits for the next delivery and wants it to be the message with the
// given id, at the moment due and not earlier.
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
			r.Fatalf("not delivered: got nothing up to %v, want %q at %v", now, id, due)
		}
		r.pass(r.step(due))
	}
}

// step is how far virtual time may go without jumping over the last moment
// before due or over due itself.
func (r *run) step(due time.Duration) time.Duration {
	now := r.elapsed()
	if last := due - clock.Precision; now < last {
		return min(r.tr.Short/7, last-now)
	}
	return max(due-now, clock.Precision)
}

// quietUntil wants nothing delivered until the given moment.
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
		r.pass(min(r.tr.Short/7, until-now))
	}
}

// quiet wants nothing delivered now.
func (r *run) quiet() {
	r.Helper()
	r.quietUntil(r.elapsed() + r.tr.Settle)
}

// drain receives and acks until want messages are acked and nothing more
// comes for a while. It returns what came, in order.
func (r *run) drain(want int) []queue.Delivery {
	r.Helper()
	return r.drainBetween(want, want)
}

// drainBetween is drain for at least and at most so many.
func (r *run) drainBetween(least, most int) (out []queue.Delivery) {
	r.Helper()
	for {
		wait := r.tr.Settle
		if len(out) < least {
			wait = r.tr.Patience
		}
		ds := r.receiveWithin(wait)
		for _, d := range ds {
			r.ack(d)
		}
		out = append(out, ds...)
		if len(out) > most || len(ds) == 0 && len(out) < least {
			r.Fatalf("got %d deliveries %q, want %d to %d", len(out), ids(out), least, most)
		}
		if len(ds) == 0 {
			return out
		}
	}
}

// receiveWithin returns the first deliveries that come, none when the wait is over.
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
