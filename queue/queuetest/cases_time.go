package queuetest

import (
	"time"

	"github.com/retryproof/retryproof/queue"
)

// needs skips the test case unless declared is true. feature names, for the skip message, the
// driver feature that the case requires.
func (r *run) needs(declared bool, feature string) {
	r.Helper()
	if !declared {
		r.Skipf("the driver does not declare %s", feature)
	}
}

// canWait reports whether waiting for d is practical in a test.
func (r *run) canWait(d time.Duration) bool { return r.d.Advance != nil || d <= time.Minute }

// visibilityRedelivers tests that an unacknowledged message is redelivered after each visibility
// timeout.
func visibilityRedelivers(r *run) {
	want := message("m1", "g")
	r.send(want)
	r.next("m1")
	for range 2 {
		r.same(r.nextAfterTimeout("m1"), want)
	}
}

// timesOut reports whether the driver has a visibility timeout that is short enough for a test to
// wait for, or that runs on a virtual clock.
func (r *run) timesOut() bool { return r.f.Visibility > 0 && r.canWait(r.f.Visibility) }

// extendKeepsDelivery tests that Extend postpones a redelivery. It extends three times, each after
// two thirds of the visibility timeout. It then lets the delivery expire, after which Extend must
// reject its receipt.
func extendKeepsDelivery(r *run) {
	r.needs(r.f.ExtendsVisibility, "ExtendsVisibility")
	d := r.deliver("m1", "g")
	at := r.polledAt // when the visibility timeout last started
	for range 3 {
		r.quietUntil(at + r.f.Visibility*2/3)
		at = r.elapsed()
		r.wantCurrent("Extend", r.q.Extend, true, d)
	}
	again := r.nextAt(at+r.f.Visibility, "m1") // simulate a crashed receiver
	r.wantCurrent("Extend with the receipt of an expired delivery", r.q.Extend, false, d)
	r.ack(again)
}

// wantAttempt asserts that d, which what describes, is delivery number want of its message.
func (r *run) wantAttempt(what string, d queue.Delivery, want int) {
	r.Helper()
	if d.Attempt != want {
		r.Errorf("Delivery.Attempt of %s: got %d, want %d", what, d.Attempt, want)
	}
}

// attemptCountsDeliveries tests that Delivery.Attempt grows by one after a Nack, a delayed Nack and
// a visibility timeout, while SentAt stays the same. The group's next message starts again at 1.
func attemptCountsDeliveries(r *run) {
	d := r.deliver("m1", "g")
	sentAt := d.SentAt
	check := func(want int) {
		r.Helper()
		r.wantAttempt("message m1", d, want)
		if !d.SentAt.Equal(sentAt) {
			r.Errorf("Delivery.SentAt on attempt %d: got %v, want %v as on the first attempt", want, d.SentAt, sentAt)
		}
	}
	check(1)
	r.nack(d, 0)
	d = r.next("m1")
	check(2)
	due := r.nackFor(d, r.tr.short/4)
	d = r.nextAt(due, "m1")
	check(3)
	if r.timesOut() {
		d = r.nextAfterTimeout("m1")
		check(4)
	}
	r.ack(d)
	r.wantAttempt("a new message that follows a redelivered one", r.deliver("m2", "g"), 1)
}

// receiptStaleIsIgnored tests that Ack and Nack have no effect with the receipt of a delivery that
// has timed out and been redelivered.
func receiptStaleIsIgnored(r *run) {
	stale := r.deliver("m1", "g")
	r.nextAfterTimeout("m1")
	second := r.polledAt
	r.ackStale(stale)
	r.nack(stale, 0)
	r.nack(stale, time.Hour)
	d := r.nextAt(second+r.f.Visibility, "m1")
	r.wantAttempt("a message after two visibility timeouts", d, 3)
	r.ack(d)
	r.quiet()
}

// receiptUsedIsIgnored tests that a receipt is stale once it has been used for an Ack or a Nack.
// Using it again must affect neither its own message nor the next one.
func receiptUsedIsIgnored(r *run) {
	first := r.deliver("m1", "g")
	r.ack(first)
	r.ackStale(first)
	second := r.deliver("m2", "g")
	r.ackStale(first)
	r.nack(first, 0)
	r.quiet()
	due := r.nackFor(second, r.tr.short/2)
	r.ackStale(second)
	r.ack(r.nextAt(due, "m2"))
	r.quiet()
}

// nackDelaysMessage tests that a nacked message is redelivered when its delay ends and not before,
// whether that delay is shorter or longer than the visibility timeout.
func nackDelaysMessage(r *run) {
	r.needs(r.f.MaxNackDelay > 0, "MaxNackDelay")
	r.send(message("m1", "g"))
	if r.f.Order == queue.FIFO {
		r.send(message("m2", "g")) // which waits behind it
	}
	for _, delay := range []time.Duration{r.tr.short / 3, r.tr.short * 3 / 2} { // shorter and longer than the timeout
		due := r.nackFor(r.next("m1"), delay)
		r.nack(r.nextAt(due, "m1"), 0)
	}
	r.ack(r.next("m1"))
}

func nackWithoutDelay(r *run) {
	r.nack(r.deliver("m1", "g"), 0)
	r.nack(r.next("m1"), -time.Second)
	r.next("m1")
}

func (r *run) reopen() {
	r.Helper()
	r.needs(r.d.Reopen != nil, "Driver.Reopen")
	r.q = r.d.Reopen(r.TB)
}

// restartKeepsMessages tests that waiting and in-flight messages survive reopening the queue, in
// order, and that acknowledged ones do not return.
func restartKeepsMessages(r *run) {
	r.ack(r.deliver("m1", "g"))
	r.deliver("i1", "i") // and it is in flight
	r.send(message("m2", "g"), message("m3", "g"), message("n1", "h"))
	r.reopen()
	r.expire()
	seen := map[string]bool{}
	var order []string
	for _, d := range r.drain(4) {
		seen[d.ID] = true
		if d.Group == "g" {
			order = append(order, d.ID)
		}
		r.same(d, message(d.ID, d.Group))
	}
	if !seen["i1"] || !seen["n1"] || !seen["m2"] || !seen["m3"] || r.f.Order != queue.Unordered && order[0] != "m2" {
		r.Errorf("after reopening the queue: got messages %q in group g and %v overall, "+
			"want all four unacknowledged messages (i1, n1, m2, m3), with m2 before m3", order, seen)
	}

	r.reopen()
	r.send(message("m4", "g"))
	r.drain(1)
}

// restartKeepsDedupWindow tests that duplicates of an acknowledged and of a waiting message are
// still dropped after the queue is reopened.
func restartKeepsDedupWindow(r *run) {
	r.needs(r.f.DedupWindow > 0 && r.f.DedupScope != queue.DedupPerProducer, "deduplication across producer sessions")
	acked, waiting := message("m1", "g"), message("m2", "g")
	r.send(acked)
	r.ack(r.next("m1"))
	r.send(waiting)
	r.reopen()
	if !r.f.DedupEndsAtAck {
		r.send(acked)
	}
	r.send(waiting)
	r.same(r.drain(1)[0], waiting)
}
