package queuetest

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
)

// groupKeepsOrder tests that the messages of one group arrive in the order in which they were sent.
func groupKeepsOrder(r *run) {
	r.needs(r.f.Order != queue.Unordered, "Order")
	messages := batchOf("m", 12, 1)
	r.send(messages...)
	for _, m := range messages {
		r.ack(r.next(m.ID))
	}
	r.quiet()
}

// groupKeepsOrderOnRedelivery tests that no later message of a FIFO group overtakes one that is
// redelivered after a Nack, a visibility timeout or a delayed Nack.
func groupKeepsOrderOnRedelivery(r *run) {
	r.needs(r.f.Order == queue.FIFO, "FIFO")
	r.send(message("m1", "g"), message("m2", "g"), message("m3", "g"))
	r.nack(r.next("m1"), 0)
	d := r.next("m1")
	if r.timesOut() { // simulate a crashed receiver
		d = r.nextAfterTimeout("m1")
	}
	r.ack(d)
	d = r.next("m2")
	due := r.nackFor(d, r.tr.short/2)
	r.ack(r.nextAt(due, "m2"))
	r.ack(r.next("m3"))
	r.quiet()
}

// groupHasOneReceiver tests that concurrent receivers get no message of a FIFO group while an
// earlier one is unacknowledged.
func groupHasOneReceiver(r *run) {
	r.needs(r.f.Order == queue.FIFO, "FIFO")
	r.send(message("m1", "g"), message("m2", "g"), message("m3", "g"))
	for _, id := range []string{"m1", "m2", "m3"} {
		d := r.next(id)
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				ds, err := r.q.Receive(context.Background(), r.subscription, 10, poll)
				if err != nil || len(ds) > 0 {
					r.Errorf("Receive while message %q of the same group is unacknowledged: got %q and error %v, want neither",
						id, ids(ds), err)
				}
			})
		}
		wg.Wait()
		r.ack(d)
	}
	r.quiet()
}

func groupDoesNotBlockOthers(r *run) {
	d, behind := r.blocked()
	r.othersProceed()
	r.ack(d)
	r.drain(behind)
}

func nackDelaysNoOtherGroup(r *run) {
	r.needs(r.f.MaxNackDelay > 0, "MaxNackDelay")
	d, _ := r.blocked()
	r.nack(d, r.f.MaxNackDelay)
	r.othersProceed()
}

// blocked blocks a message group by receiving its first message without acknowledging it. It
// returns that delivery and the number of messages queued behind it.
func (r *run) blocked() (queue.Delivery, int) {
	r.Helper()
	r.send(message("first", "blocked"))
	if r.f.Order != queue.FIFO {
		return r.next("first"), 0
	}
	r.send(message("second", "blocked"))
	return r.next("first"), 1
}

// othersProceed asserts that a blocked message group does not hold up others. It sends messages to
// 40 other groups and expects all of them, and none from the group named "blocked".
func (r *run) othersProceed() {
	r.Helper()
	const n = 40
	r.send(batchOf("other", n, n)...)
	for _, d := range r.drain(n) {
		if d.Group == "blocked" {
			r.Fatalf("got %q of the blocked group, want other groups only", d.ID)
		}
	}
}

// orderChecker verifies that concurrent receivers get the messages of each group in order.
type orderChecker struct {
	order    queue.Order
	mu       sync.Mutex
	busy     map[string]bool
	finished map[string]int
	total    int
}

// begin records that a receiver has started to handle d. It returns a description of how d violates
// FIFO order, or "" if it does not.
func (c *orderChecker) begin(d queue.Delivery) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.order != queue.FIFO {
		return ""
	}
	if c.busy[d.Group] {
		return fmt.Sprintf("group %q: got %q while another is in flight, want one at a time", d.Group, d.ID)
	}
	c.busy[d.Group] = true
	if want := fmt.Sprintf("%s/%d", d.Group, c.finished[d.Group]); d.ID != want {
		return fmt.Sprintf("group %q is out of order: got message %q, want %q", d.Group, d.ID, want)
	}
	return ""
}

// end records that a receiver has stopped handling d. finished is false if d will be redelivered.
func (c *orderChecker) end(d queue.Delivery, finished bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.busy[d.Group] = false
	if finished {
		c.finished[d.Group]++
		c.total++
	}
}

func (c *orderChecker) done() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.total
}

// groupConcurrentReceivers tests concurrent senders and receivers, with some redeliveries. Every
// message must be acknowledged once and, on a FIFO queue, each group must be handled in order, one
// message at a time.
func groupConcurrentReceivers(r *run) {
	const receivers, groups, each = 6, 12, 15
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second+4*r.tr.Patience) // many deliveries on a busy machine
	defer cancel()
	c := &orderChecker{order: r.f.Order, busy: map[string]bool{}, finished: map[string]int{}}
	var wg sync.WaitGroup
	for g := range groups {
		wg.Go(func() {
			for i := range each {
				m := message(fmt.Sprintf("g%d/%d", g, i), fmt.Sprint("g", g))
				if err := r.q.Send(ctx, m); err != nil {
					r.Errorf("Send(%q): got error %v, want nil", m.ID, err)
				}
			}
		})
	}
	for range receivers {
		wg.Go(func() {
			for c.done() < groups*each && ctx.Err() == nil && !r.Failed() {
				r.workOnce(ctx, c)
			}
		})
	}
	wg.Wait()
	if got, want := c.done(), groups*each; got != want {
		r.Fatalf("got %d messages acked, want %d", got, want)
	}
	r.quiet()
}

// workOnce receives one batch, checks its order with c and acknowledges it. About one message in
// three is nacked on its first attempt, to cause redeliveries.
func (r *run) workOnce(ctx context.Context, c *orderChecker) {
	ds, err := r.q.Receive(ctx, r.subscription, 3, poll)
	if err != nil {
		r.Errorf("Receive: got error %v, want nil", err)
	}
	if len(ds) == 0 {
		_ = clock.System().Sleep(ctx, time.Millisecond) // let the others run
	}

	nacked := map[string]bool{}
	for _, d := range ds {
		// A Nack has canceled the later deliveries of its group.
		if nacked[d.Group] && r.f.Order == queue.FIFO {
			continue
		}
		if wrong := c.begin(d); wrong != "" {
			r.Error(wrong)
			return
		}
		// The last character of the ID picks the messages to nack.
		again := d.Attempt == 1 && d.ID[len(d.ID)-1]%4 == 0
		// Tell c before calling Ack or Nack. Either call lets another receiver get the group's next
		// delivery, which c would report as a violation if the group were still marked busy.
		c.end(d, !again)
		if again {
			nacked[d.Group] = true
			err = r.q.Nack(ctx, d, 0)
		} else {
			_, err = r.q.Ack(ctx, d)
		}
		if err != nil {
			r.Errorf("Ack or Nack of %q: got error %v, want nil", d.ID, err)
		}
	}
}
