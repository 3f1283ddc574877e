package queuetest

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// expire advances a virtual clock by the visibility timeout, so that messages held by a closed or
// crashed client are redelivered. In real time it does nothing.
func (r *run) expire() {
	if r.d.Advance != nil {
		r.pass(r.f.Visibility)
	}
}

// restartKeepsAcksBehindFailure tests that acknowledgements survive a restart even if an earlier
// message is still unacknowledged, which a single committed offset cannot record. Only that earlier
// message may be redelivered.
func restartKeepsAcksBehindFailure(r *run) {
	r.deliver("failing", "blocked")

	const n = 20
	r.sendBatch(batchOf("m", n, n))
	for acked := 0; acked < n; {
		batch := r.receiveWithin(r.tr.Patience)
		if len(batch) == 0 || r.elapsed() > 3*r.tr.Patience {
			r.Fatalf("got %d of %d messages while another group was blocked", acked, n)
		}
		for _, d := range batch {
			if d.ID != "failing" {
				r.ack(d)
				acked++
			}
		}
	}

	r.reopen()
	r.expire()
	r.ack(r.next("failing"))
	r.quiet()
}

// crashKeepsAttempts tests a message that crashes its receiver on every delivery. Its
// Delivery.Attempt count must keep growing, or it would never be dead-lettered. The count of the
// next message in its group must not grow.
func crashKeepsAttempts(r *run) {
	r.needs(r.d.Crash != nil && r.f.Order == queue.FIFO, "Driver.Crash and FIFO")
	r.send(message("fatal", "g"), message("healthy", "g"))

	const crashes = 2
	r.nack(r.next("fatal"), 0) // the first delivery need not be counted
	for range crashes {
		r.next("fatal")
		r.q = r.d.Crash(r.TB)
		r.expire()
	}

	d := r.next("fatal")
	if d.Attempt < crashes+2 {
		r.Errorf("Delivery.Attempt after a Nack and %d receiver crashes: got %d, want at least %d",
			crashes, d.Attempt, crashes+2)
	}
	r.ack(d)
	r.wantAttempt("the first delivery of the group's next message", r.next("healthy"), 1)
}

// networkReplacesSilentConnection tests that the driver reconnects when its connections stop
// carrying traffic. It makes its calls without a deadline, so it also tests the driver's default
// timeouts.
func networkReplacesSilentConnection(r *run) {
	r.needs(r.d.Silence != nil, "Driver.Silence")
	r.ack(r.deliver("before", "g"))

	limit := 30*time.Second + r.tr.Patience
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer time.AfterFunc(limit, cancel).Stop()

	r.d.Silence()
	start, sent := r.elapsed(), false
	for ; r.elapsed()-start < limit; r.pause() {
		// Errors are expected until the driver has reconnected, so they are ignored.
		sent = sent || r.q.Send(ctx, message("after", "g")) == nil
		deliveries, _ := r.q.Receive(ctx, r.subscription, 10, poll)
		_, _ = r.q.Ack(ctx, deliveries...)
		if n := len(deliveries); n > 0 && deliveries[n-1].ID == "after" {
			r.Logf("recovered after %v", r.elapsed()-start)
			return
		}
	}
	r.Errorf("no message was delivered within %v after the broker connections stopped carrying traffic, "+
		"want the driver to reconnect (any Send succeeded: %v)", limit, sent)
}
