package notify

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// ownedFor is how long a notification is reserved for the process that stored or claimed it. A
	// new one can therefore be sent without writing a lease. The process starts sending within
	// startWithin or not at all, so its send ends before another may claim the notification.
	ownedFor    = 20 * time.Second
	startWithin = ownedFor - sendTimeout - 3*time.Second

	// maxHeld limits the notifications that are queued in memory or being sent. The rest wait in
	// the database.
	maxHeld = 10_000

	// recipientShare limits one recipient to 1/recipientShare of the concurrent sends and of the
	// notifications held in memory.
	recipientShare = 8

	loadBatch    = 100
	storeTimeout = 5 * time.Second
	drainTimeout = 10 * time.Second
)

// start makes [Notifier.Submit] and [Notifier.RunOnce] send in the background, up to
// Config.Concurrency notifications at a time. The returned stop function waits up to 10 seconds for
// queued notifications and cancels the rest, which stay PENDING. If the notifier is already
// started, start and its stop function do nothing.
func (n *Notifier) start() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	d := &dispatcher{n: n, ctx: ctx, held: map[Key]bool{}, lanes: map[string]*lane{}}
	if !n.dispatcher.CompareAndSwap(nil, d) {
		return cancel
	}

	return func() {
		defer cancel()
		n.dispatcher.CompareAndSwap(d, nil)

		d.mu.Lock()
		d.stopped = true
		d.mu.Unlock()

		grace, release := n.client.Clock.WithTimeout(ctx, drainTimeout)
		defer release()
		context.AfterFunc(grace, cancel) //nolint:forbidigo // the simulator never calls Client.Run
		d.running.Wait()
	}
}

// Submit queues a committed notification and returns without I/O, so a consumer can acknowledge its
// message immediately. If the process crashes or its queue is full, any running client
// picks the notification up 20 seconds after its creation.
//
// Outside retryproof.Client.Run, as in a Lambda function, Submit is the same as [Notifier.Finish].
func (n *Notifier) Submit(ctx context.Context, k Key) error {
	d := n.dispatcher.Load()
	if d == nil {
		return n.Finish(ctx, k)
	}
	k.Channel = n.channel

	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.hold(k) {
		return nil
	}

	d.unread = append(d.unread, job{Record: Record{Key: k}, ctx: context.WithoutCancel(ctx)})
	if !d.loading {
		d.loading = true
		d.running.Go(d.load)
	}
	return nil
}

// dispatcher schedules sends fairly between recipients. Its state is only a cache of PENDING rows:
// whatever it discards is claimed again from the database.
type dispatcher struct {
	n       *Notifier
	ctx     context.Context
	running sync.WaitGroup //nolint:forbidigo // the simulator never calls Client.Run

	mu      sync.Mutex
	stopped bool
	held    map[Key]bool // notifications that are waiting to be loaded, queued or being sent
	unread  []job
	loading bool
	lanes   map[string]*lane
	ready   []*lane // recipients' queues that wait for spare concurrency, in round-robin order
	sending int
	lastErr error
}

type job struct {
	Record
	ctx     context.Context // carries the trace of the call to Submit
	startBy time.Time
}

// lane is the in-memory queue of one recipient's notifications.
type lane struct {
	recipient string
	waiting   []job
	sending   int
	ready     bool
}

// hold registers a notification as held in memory. It returns false if it already is, the maxHeld
// limit is reached or the dispatcher has stopped. The caller must hold d.mu.
func (d *dispatcher) hold(k Key) bool {
	if d.stopped || d.held[k] || len(d.held) >= maxHeld {
		return false
	}
	d.held[k] = true
	return true
}

// load reads the notifications passed to Submit from the store, in batches, and queues them for
// sending. It returns when none is left.
func (d *dispatcher) load() {
	for {
		d.mu.Lock()
		jobs := d.unread[:min(len(d.unread), loadBatch)]
		d.unread = d.unread[len(jobs):]
		d.loading = len(jobs) > 0
		d.mu.Unlock()

		if len(jobs) == 0 {
			return
		}
		d.loadJobs(jobs)
	}
}

func (d *dispatcher) loadJobs(jobs []job) {
	keys := make([]Key, len(jobs))
	for i, j := range jobs {
		keys[i] = j.Key
	}

	ctx, cancel := d.n.client.Clock.WithTimeout(d.ctx, storeTimeout)
	defer cancel()
	records, err := d.n.records.getMany(ctx, keys)

	for i, j := range jobs {
		found := err == nil && records[i] != nil
		untried := found && records[i].State == Pending && records[i].NextAt.IsZero()
		if found && !untried {
			d.n.observe("skipped", j.Key)
		}

		d.mu.Lock()
		if untried {
			j.Record, j.startBy = *records[i], records[i].CreatedAt.Add(startWithin)
			d.enqueue(j)
		} else {
			d.release(j.Key, err)
		}
		d.mu.Unlock()
	}
}

// claim leases due notifications from the store, queues them and returns their number. It claims
// nothing while the in-memory queues are backed up, because the leases could expire before the
// sends start.
func (d *dispatcher) claim(ctx context.Context) (int, error) {
	d.mu.Lock()
	busy := len(d.ready) >= d.n.config.Concurrency || len(d.held)+loadBatch > maxHeld
	d.mu.Unlock()
	if busy {
		return 0, nil
	}

	due, until, err := d.n.claim(ctx, ownedFor, ownedFor, loadBatch)
	if len(due) == 0 {
		return 0, err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, rec := range due {
		if d.hold(rec.Key) {
			d.enqueue(job{Record: rec, ctx: d.ctx, startBy: until.Add(startWithin - ownedFor)})
		}
	}

	err, d.lastErr = errors.Join(err, d.lastErr), nil
	return len(due), err
}

// enqueue adds a notification to its recipient's in-memory queue. If that queue is full, it drops
// the notification from memory, to be claimed from the database later. The notification must be
// registered with [dispatcher.hold], and the caller must hold d.mu.
func (d *dispatcher) enqueue(j job) {
	l := d.lanes[j.To]
	if l == nil {
		l = &lane{recipient: j.To}
		d.lanes[j.To] = l
	}
	if len(l.waiting) >= maxHeld/recipientShare {
		d.release(j.Key, nil)
		return
	}

	l.waiting = append(l.waiting, j)
	d.schedule(l)
}

// schedule starts queued sends, round-robin across recipients, up to Config.Concurrency. changed is
// the recipient queue that was just modified. The caller must hold d.mu.
func (d *dispatcher) schedule(changed *lane) {
	d.markReady(changed)
	for len(d.ready) > 0 && d.sending < d.n.config.Concurrency {
		l := d.ready[0]
		j := l.waiting[0]
		d.ready, l.waiting, l.ready = d.ready[1:], l.waiting[1:], false

		d.sending++
		l.sending++
		d.markReady(l)
		d.running.Go(func() { d.send(l, j) })
	}
}

func (d *dispatcher) markReady(l *lane) {
	limit := max(1, d.n.config.Concurrency/recipientShare)
	if d.n.circuitOpen(l.recipient) {
		limit = 1
	}
	if !l.ready && len(l.waiting) > 0 && l.sending < limit {
		l.ready = true
		d.ready = append(d.ready, l)
	}
}

func (d *dispatcher) send(l *lane, j job) {
	err := d.attempt(j)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.release(j.Key, err)
	d.sending--
	l.sending--
	if l.sending == 0 && len(l.waiting) == 0 {
		delete(d.lanes, l.recipient)
	}
	d.schedule(l)
}

func (d *dispatcher) attempt(j job) error {
	if d.n.client.Clock.Now().After(j.startBy) || d.ctx.Err() != nil {
		return d.ctx.Err()
	}

	ctx, cancel := d.n.client.Clock.WithTimeout(j.ctx, sendTimeout+2*storeTimeout)
	defer cancel()
	defer context.AfterFunc(d.ctx, cancel)() //nolint:forbidigo // the simulator never calls Client.Run

	if finished, cause, err := d.n.attempt(ctx, j.Record); !finished {
		return errors.Join(cause, err)
	}
	return nil
}

// release removes a notification from the set held in memory and keeps err, if any, for RunOnce to
// return. The caller must hold d.mu.
func (d *dispatcher) release(k Key, err error) {
	delete(d.held, k)
	if err != nil {
		d.lastErr = fmt.Errorf("notify: event %s: %w", k.EventID, err)
	}
}
