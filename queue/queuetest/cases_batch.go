package queuetest

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// inOrder asserts that message IDs ascend within each group, unless the driver is unordered.
func (r *run) inOrder(deliveries []queue.Delivery) {
	r.Helper()
	last := map[string]string{}
	for _, d := range deliveries {
		if r.f.Order != queue.Unordered && d.ID <= last[d.Group] {
			r.Fatalf("group %q is out of order: got message %q after %q", d.Group, d.ID, last[d.Group])
		}
		last[d.Group] = d.ID
	}
}

// batchKeepsOrder tests that messages sent in batches arrive once and in order within each group.
// An empty batch must be accepted too.
func batchKeepsOrder(r *run) {
	r.sendBatch(nil)
	messages := batchOf("m", 60, 3)
	r.sendBatch(messages[:30])
	if r.f.DedupWindow > 0 {
		r.sendBatch(messages[20:]) // a retry that overlaps the first batch
	} else {
		r.sendBatch(messages[30:])
	}
	r.inOrder(r.drain(len(messages)))
}

// batchFailureStopsOnlyItsGroup tests a batch of two groups with one invalid message. That message
// must fail permanently, the later ones of its group must be skipped, and all others delivered. The
// skipped ones can then be sent again.
func batchFailureStopsOnlyItsGroup(r *run) {
	const failing = 8
	messages := batchOf("m", 20, 2)
	if r.f.MaxMessageBytes > 0 {
		messages[failing].Body = make([]byte, r.f.MaxMessageBytes+r.tr.SizeSlack+1)
	} else {
		messages[failing].ID = ""
	}

	err := r.trySend(messages...)
	var skipped []queue.Message
	for i, m := range messages {
		var want retrytype.Code
		if i == failing {
			want = retrytype.CodePermanent
		} else if i > failing && m.Group == messages[failing].Group {
			want, skipped = retrytype.CodeUnavailable, append(skipped, m)
		}
		if got := queue.ErrorAt(err, i); retrytype.CodeOf(got) != want || (got == nil) != (want == "") {
			r.Fatalf("Send result of message %d: got %v, want error code %q", i, got, want)
		}
	}

	r.inOrder(r.drain(len(messages) - 1 - len(skipped)))
	r.sendBatch(skipped)
	r.inOrder(r.drain(len(skipped)))
}

// groupBatch sends 20 messages of one group and receives until a single Receive returns at least
// three. It returns that batch, unacknowledged, and the number of messages not yet received.
func (r *run) groupBatch() (batch []queue.Delivery, left int) {
	r.Helper()
	left = 20
	r.sendBatch(batchOf("m", left, 1))

	for ; left > 0; r.pause() { // a driver that prefetches may start with a partial batch
		batch = r.receiveWithin(r.tr.Patience)
		// If nothing arrives, still decrement left, so that the loop cannot run forever.
		left -= max(len(batch), 1)
		if len(batch) >= 3 {
			return batch, left
		}
		r.ack(batch...)
	}
	r.Fatalf("Receive never returned three messages of one group together")
	return nil, 0
}

// batchReceiveAndAck tests acknowledging several deliveries in one call. The second call repeats
// one receipt, so it must return false, but still acknowledge the other messages.
func batchReceiveAndAck(r *run) {
	batch, left := r.groupBatch()
	r.wantCurrent("Ack", r.q.Ack, true, batch[:2]...)
	r.ackStale(batch[1:]...)
	r.inOrder(slices.Concat(batch, r.drain(left)))
}

// batchNackTakesBackRest tests that a Nack of the second message in a received batch cancels the
// later deliveries of its group, but not the first. They must be redelivered in order, starting
// with the nacked one.
func batchNackTakesBackRest(r *run) {
	r.needs(r.f.Order == queue.FIFO, "FIFO")
	batch, left := r.groupBatch()

	r.nack(batch[1], 0)
	r.ackStale(batch[2])
	r.ack(batch[0])

	again := r.drain(left + len(batch) - 1)
	r.inOrder(again)
	if again[0].ID != batch[1].ID || again[0].Attempt != 2 {
		r.Errorf("first delivery after the Nack: got %q, attempt %d, want %q, attempt 2", again[0].ID, again[0].Attempt, batch[1].ID)
	}
}

// receiveBlocks tests that Receive on an empty queue blocks, and returns as soon as one message
// arrives instead of waiting for a full batch.
func receiveBlocks(r *run) {
	r.needs(r.d.Advance == nil, "real time")
	r.ack(r.deliver("m1", "g"))

	ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
	defer cancel()
	received := make(chan []queue.Delivery, 1)
	go func() {
		deliveries, _ := r.q.Receive(ctx, r.subscription, 10, time.Hour)
		received <- deliveries
	}()

	for range 6 {
		r.pause()
	}
	r.send(message("m2", "g"))
	if got := <-received; len(got) != 1 || ctx.Err() != nil {
		r.Errorf("Receive waiting on an empty queue: got %q and context error %v, want message m2 as soon as it is sent",
			ids(got), ctx.Err())
	}
}
