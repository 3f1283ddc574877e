package broker

import (
	"context"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// RequestTimeout is the time limit of a request to a broker. Calls that apply it through [Bounded],
// such as Send, use the context's deadline instead if there is one.
const RequestTimeout = 5 * time.Second

// saveDelay is how long acknowledgements accumulate in memory before the checkpoints that record
// them are saved to the broker.
const saveDelay = 200 * time.Millisecond

// Feed is the driver-specific source of a [Receiver]'s messages. It takes ownership of broker
// partitions for this process and adds their messages to the Receiver.
//
// Correctness does not depend on exclusive ownership of a partition, which only avoids duplicate
// work. If two processes own one for a moment, each delivers every group in order and saves as
// acknowledged only messages that really were.
type Feed interface {
	// Save stores at the broker the [Checkpoint] of each partition that this process owns. Calls do
	// not overlap.
	Save(ctx context.Context) error
	// Close saves the checkpoints and releases all partitions. The queue's connections may stay open,
	// so it must also end whatever makes other processes count this one as a member.
	Close()
}

// Receiver buffers the messages of one subscription in this process and delivers them by group.
type Receiver struct {
	name string
	feed Feed
	// saving is a channel used as a mutex. It is held while checkpoints are saved to the broker
	// (Feed.Save), and guards Receiver.saved.
	saving chan struct{}
	// saved is the value that the change counter Receiver.version had when checkpoints were last saved
	// to the broker. If it is lower than version, there are unsaved changes.
	saved uint64

	mu        sync.Mutex
	scheduler *Scheduler
	bytes     int
	paused    []*Partition
	// version increases with each delivery or acknowledgement, to detect unsaved checkpoints.
	version   uint64
	saveTimer *time.Timer
	changed   Signal
	err       error
	closed    bool
}

// Report passes a background error of the driver to the application: the next Receive that finds no
// message returns err. A nil err clears a pending error.
func (r *Receiver) Report(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err = err; err != nil {
		r.changed.Notify()
	}
}

// receive returns up to limit buffered messages, and blocks for at most wait until there is one. If
// there is none, it returns and clears the error that the driver last reported in the background.
// It returns nil, nil if wait passes, ctx ends or the receiver is closed.
func (r *Receiver) receive(ctx context.Context, limit int, wait time.Duration) ([]queue.Delivery, error) {
	deadline := time.Now().Add(wait)
	for ctx.Err() == nil {
		now := r.lock()
		if out, mustSave := r.take(limit); len(out) > 0 {
			r.mu.Unlock()
			if mustSave {
				// A redelivery is counted at the broker first, in case handling it crashes the
				// process.
				return r.saveCounts(ctx, out)
			}
			return out, nil
		}

		// Nothing is ready. Sleep until something changes, a redelivery is due, or the wait is
		// over.
		err, closed, changed := r.err, r.closed, r.changed.Next()
		r.err = nil
		wake := deadline
		if due, ok := r.scheduler.NextDue(); ok && due.Before(wake) {
			wake = due
		}
		r.mu.Unlock()

		if err != nil {
			return nil, Unavailable("cannot receive from subscription "+r.name, err)
		}
		if closed || !now.Before(deadline) {
			break
		}
		Sleep(ctx, wake.Sub(now), changed)
	}
	return nil, nil
}

// take starts up to limit deliveries. mustSave is true if their delivery counts must be stored at the
// broker before they are handled, so that a delivery that crashes the process is still counted. That
// applies to redeliveries, and to messages that the partition's previous owner may have delivered.
//
// A new message's first delivery skips that round trip. If that delivery causes a crash, counting
// starts in the process that takes over the partition.
func (r *Receiver) take(limit int) (out []queue.Delivery, mustSave bool) {
	out = r.scheduler.Take(limit)
	for _, d := range out {
		e := r.scheduler.receipts[d.Receipt]
		e.partition.next = max(e.partition.next, e.Offset+1)
		mustSave = mustSave || e.Inherited || e.Attempt > 1
		r.version++
	}
	return out, mustSave
}

// saveCounts stores at the broker the attempt counts of the deliveries in out, and returns those
// whose receipts are still valid. If the save fails, it requeues them without counting the attempt.
func (r *Receiver) saveCounts(ctx context.Context, out []queue.Delivery) ([]queue.Delivery, error) {
	err := r.save(ctx)

	r.lock()
	defer r.mu.Unlock()
	if err == nil {
		// Restart the visibility timeouts, which ran during the save. Extend fails for a receipt that
		// has become stale, for example because its partition has moved. Leave those deliveries out.
		current := out[:0]
		for _, d := range out {
			if r.scheduler.Extend(d.Receipt) {
				current = append(current, d)
			}
		}
		return current, nil
	}

	for _, d := range out {
		if e := r.scheduler.Nack(d.Receipt, 0); e != nil {
			e.Attempt--
		}
	}
	r.wakeIfReady()
	if ctx.Err() != nil {
		return nil, nil
	}
	return nil, Unavailable("cannot save the delivery attempt counts of subscription "+r.name, err)
}

// save stores the partitions' checkpoints at the broker, and returns once they include every change
// made before the call. Concurrent callers share one request.
func (r *Receiver) save(ctx context.Context) error {
	// r.version counts changes, and r.saved is the last version that was saved. This call is done once
	// r.saved reaches want. Await returns when ctx ends, even if the request is still running.
	want := r.currentVersion()
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()

	_, err := Await(ctx, func() (struct{}, error) {
		select {
		case r.saving <- struct{}{}:
			defer func() { <-r.saving }()
		case <-ctx.Done():
			return struct{}{}, ctx.Err()
		}
		if r.saved >= want { // Another caller's request has included our changes.
			return struct{}{}, nil
		}

		// Other callers may be waiting for this request too, so it continues if this caller's context
		// ends.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), RequestTimeout)
		defer cancel()
		version := r.currentVersion()
		err := r.feed.Save(ctx)
		if err == nil {
			r.saved = version
		}
		return struct{}{}, err
	})
	return err
}

func (r *Receiver) currentVersion() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.version
}

// saveSoon schedules a background save of the checkpoints, which repeats until it succeeds. r.mu
// must be held.
func (r *Receiver) saveSoon() {
	if r.saveTimer != nil || r.closed {
		return
	}
	r.saveTimer = time.AfterFunc(saveDelay, func() {
		version := r.currentVersion()
		err := r.save(context.Background())
		if err != nil {
			r.Report(err)
		}

		r.mu.Lock()
		defer r.mu.Unlock()
		r.saveTimer = nil
		if err != nil || r.version != version {
			r.saveSoon()
		}
	})
}

// ack removes the delivered message with this receipt from the buffer, and schedules a save of the
// progress. It returns the message's entry, or nil if the receipt is stale.
func (r *Receiver) ack(receipt string) *Entry {
	r.lock()
	defer r.mu.Unlock()

	e := r.scheduler.Ack(receipt)
	if e == nil {
		return nil
	}
	e.partition.remove(e)
	r.version++
	r.saveSoon()
	// The freed space may let paused partitions read again.
	r.resume()
	// If that was the group's last delivery in flight, its next message may now be delivered.
	if g := e.group; g.inFlight == 0 && len(g.entries) > 0 {
		r.changed.Notify()
	}
	return e
}

// close wakes the blocked Receive calls and closes the feed, which saves the final checkpoints.
func (r *Receiver) close() {
	r.mu.Lock()
	r.closed = true
	if r.saveTimer != nil {
		r.saveTimer.Stop()
	}
	r.changed.Notify()
	r.mu.Unlock()

	r.feed.Close()
}

// lock acquires r.mu, expires the visibility timeouts and Nack delays that are due, and returns the
// current time.
func (r *Receiver) lock() time.Time {
	r.mu.Lock()
	now := time.Now()
	r.scheduler.Advance(now)
	return now
}

func (r *Receiver) wakeIfReady() {
	if len(r.scheduler.ready) > 0 {
		r.changed.Notify()
	}
}

// Signal is a broadcast notification: Notify wakes every goroutine that waits on a channel from
// Next. The caller must guard it with a mutex.
type Signal struct{ next chan struct{} }

// Next returns a channel that the next Notify closes.
func (s *Signal) Next() <-chan struct{} {
	if s.next == nil {
		s.next = make(chan struct{})
	}
	return s.next
}

// Notify wakes every goroutine that waits on a channel from Next.
func (s *Signal) Notify() {
	if s.next != nil {
		close(s.next)
		s.next = nil
	}
}

// Sleep blocks until d has passed, wake is ready or ctx ends. It reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
