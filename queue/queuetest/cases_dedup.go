package queuetest

import (
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
)

// dedupDropsDuplicate tests that a duplicate is dropped at every stage before the original is
// acknowledged.
func dedupDropsDuplicate(r *run) {
	m := message("m1", "g")
	r.send(m, m) // while it waits
	d := r.next("m1")
	r.send(m) // while it is in flight
	r.nack(d, 0)
	d = r.next("m1")
	r.send(m) // while it is in flight again
	r.ack(d)
	r.quiet()
}

// dedupOutlivesAck tests that a duplicate is still dropped after the original was acknowledged.
func dedupOutlivesAck(r *run) {
	r.needs(!r.f.DedupEndsAtAck, "deduplication that continues after the ack")
	for _, m := range batchOf("m", 5, 1) {
		r.send(m)
		r.ack(r.next(m.ID))
		r.send(m)
	}
	r.quiet()
}

// dedupWindowIsFixed tests that duplicates are dropped until just before the end of the
// deduplication window, measured from the first send, and are delivered after it.
func dedupWindowIsFixed(r *run) {
	window := r.f.DedupWindow
	r.needs(!r.f.DedupExtends && !r.f.DedupEndsAtAck, "a deduplication window of fixed length")
	const id = "m1"
	m := message(id, "g")
	// The broker starts the window at some time during the send. first and accepted are the times just
	// before and after that send, and so the earliest and latest possible start.
	first := r.elapsed()
	r.send(m)
	accepted := r.elapsed()
	d := r.next(id)
	sentAt := d.SentAt
	r.ack(d)
	// Duplicates inside the window are dropped: one after two thirds, and one just before its end.
	for _, at := range []time.Duration{window * 2 / 3, window - max(window/3000, r.tr.Slack)} {
		r.quietUntil(first + at)
		r.send(m)
		if r.elapsed()-first >= window {
			r.startOver("the duplicate was sent after the deduplication window had ended")
			r.Fatal("the machine is too slow to send a duplicate inside the deduplication window")
		}
		r.quietWithin(first + window)
	}
	// Keep sending duplicates until one is delivered as a new message.
	for {
		r.send(m)
		sent := r.elapsed()
		if ds := r.receive(1); len(ds) > 0 {
			if sent-first < window-r.tr.Slack {
				r.Fatalf("duplicate at %v was delivered, want it dropped inside the deduplication window of %v", sent-first, window)
			}
			if d := ds[0]; d.ID != id || d.Attempt != 1 || !d.SentAt.After(sentAt) {
				r.Errorf("duplicate sent after the deduplication window: got %q, attempt %d, sent at %v, want %q as a new message sent after %v",
					d.ID, d.Attempt, d.SentAt, id, sentAt)
			}
			r.ack(ds[0])
			return
		}
		now := r.elapsed()
		if now-accepted > window+window/1000+r.tr.Patience {
			r.Fatalf("duplicate at %v was dropped, want it delivered after the deduplication window of %v", now-accepted, window)
		}
		// Advance in large steps to just before the window's end, and then in small ones.
		if last := first + window - clock.Precision; now < last {
			r.pass(min(window/50, last-now))
		} else {
			r.pass(window / 3000)
		}
	}
}

// dedupWindowExtends tests that each duplicate restarts the deduplication window. It sends one
// every two thirds of a window, for two windows, and none may be delivered.
func dedupWindowExtends(r *run) {
	r.needs(r.f.DedupExtends && !r.f.DedupEndsAtAck, "DedupExtends")
	m := message("m1", "g")
	r.send(m)
	r.ack(r.next("m1"))
	for range 3 {
		r.quietUntil(r.elapsed() + r.f.DedupWindow*2/3)
		r.send(m)
	}
	r.quiet()
}

// quietWithin calls Receive once and asserts that it returns nothing, because a duplicate must have
// been dropped. until is the earliest time at which the deduplication window can end, measured from
// when the driver was opened. If Receive began at or after until, a delivery is not an error.
func (r *run) quietWithin(until time.Duration) {
	r.Helper()
	if ds := r.receive(10); len(ds) > 0 && r.polledAt < until {
		r.Fatalf("delivered at %v: got %q, want the duplicate dropped", r.elapsed(), ds[0].ID)
	}
}

// dedupIgnoresBody tests that duplicates are recognized by ID: another body with the same ID is
// dropped, and the same body with another ID is delivered.
func dedupIgnoresBody(r *run) {
	first := message("m1", "g")
	other := first
	other.Body = []byte("another body")
	sameBody := message("m1", "g")
	sameBody.ID = "m2" // the body of m1 under another id
	r.send(first, other, sameBody)
	for _, d := range r.drain(2) {
		if d.ID == "m1" {
			r.same(d, first)
		} else {
			r.same(d, sameBody)
		}
	}
}

// dedupScope sends one message ID to two groups. Both copies must arrive if the driver deduplicates
// per group, and otherwise only the first.
func dedupScope(r *run) {
	r.needs(r.f.DedupScope != queue.DedupPerProducer, "deduplication across producer sessions")
	r.send(message("m1", "g1"), message("m1", "g2"))
	if r.f.DedupScope == queue.DedupPerGroup {
		r.drain(2)
		return
	}
	if d := r.drain(1)[0]; d.Group != "g1" {
		r.Errorf("one message ID sent to two groups: got the copy sent to group %q, want only the first, sent to %q",
			d.Group, "g1")
	}
}

// dedupConcurrentSends tests that each message is delivered once when several goroutines send the
// same ones.
func dedupConcurrentSends(r *run) {
	const senders, messages = 8, 20
	var wg sync.WaitGroup
	for range senders {
		wg.Go(func() {
			for _, m := range batchOf("m", messages, 5) {
				if err := r.trySend(m); err != nil {
					r.Errorf("Send(%q): got error %v, want nil", m.ID, err)
				}
			}
		})
	}
	wg.Wait()
	seen := map[string]int{}
	for _, d := range r.drain(messages) {
		seen[d.ID]++
	}
	if len(seen) != messages {
		r.Errorf("after concurrent duplicate sends: got %d distinct message IDs, want %d", len(seen), messages)
	}
}
