package outbox

// A receiver usually scans for a message and leases it. If it is waiting in the relay's own process, a direct
// move stores the message with a lease, and offers it in memory. A crash then has the same effect as one just
// after Receive: the lease expires.

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

// offerFor is how much of a message's visibility timeout may have passed when a receiver accepts it.
const offerFor = time.Second

// giveBackTimeout limits [Queue.giveBack]. It must allow for a slow database, where offers expire during the move.
const giveBackTimeout = 5 * time.Second

// Receiver is a subscription that this process consumes.
type Receiver struct {
	Name  string
	Types Types
	Gate  *scheduler.Gate
}

// waitingReceiver is an idle receiver, and the ordering group of the one event that it wants.
type waitingReceiver struct {
	Receiver
	group string
}

// waitingFor returns the idle receivers that want exactly one of the events. One that wants more gets them
// in one batch from a scan.
func (q *Queue) waitingFor(found []Row) (waiting []waitingReceiver) {
	if q.Receivers == nil {
		return nil
	}

	for _, r := range q.Receivers() {
		var groups []string
		for _, row := range found {
			if r.Types.Has(row.Type) {
				groups = append(groups, row.Group)
			}
		}
		if len(groups) == 1 && q.Signal(r.Name).Awaited() {
			waiting = append(waiting, waitingReceiver{Receiver: r, group: groups[0]})
		}
	}
	return waiting
}

// offer is a leased message that waits for the next [Queue.Receive].
type offer struct {
	row      *Row
	lineage  string // a failover may have lost the message
	until    time.Time
	accepted context.CancelFunc
}

// offer passes messages that were leased at the given time and lineage to their receivers. It waits until
// they have been accepted, and gives back those that are not, as during a shutdown.
func (q *Queue) offer(ctx context.Context, rows []*Row, lineage string, leasedAt time.Time) {
	until := leasedAt.Add(offerFor)

	offers := make([]*offer, len(rows))
	pending := make([]context.Context, len(rows))
	for i, row := range rows {
		offers[i] = &offer{row: row, lineage: lineage, until: until}
		pending[i], offers[i].accepted = worker.WithCancel(worker.UntilShutdown(ctx), q.Clock)
		q.reader(row.Owner).add(offers[i])
	}

	var left []*Row
	for i, o := range offers {
		_ = q.Clock.Sleep(pending[i], until.Sub(q.Clock.Now()))
		if q.reader(o.row.Owner).withdraw(o) {
			left = append(left, o.row)
		}
	}
	q.giveBack(ctx, left)
}

// giveBack ends the leases on messages that no receiver has got, and does not count those deliveries. If that
// fails, the leases expire.
func (q *Queue) giveBack(ctx context.Context, rows []*Row) {
	if len(rows) == 0 {
		return
	}
	ctx, cancel := q.Clock.WithTimeout(context.WithoutCancel(ctx), giveBackTimeout)
	defer cancel()

	_, _ = q.settle(ctx, "queue.give_back", rows, func(tx *store.Tx, row *Row) {
		row.Attempts--
		row.retries.NextAt, row.receipt = time.Time{}, ""
		queued.Put(tx, row)
	})
	for _, row := range rows {
		q.reader(row.Owner).shortlist.Announce(row.Group, row.ID)
		q.wake(q.Signal(row.Owner))
	}
}

func (r *reader) add(o *offer) {
	r.mu.Lock()
	r.offers = append(r.offers, o)
	r.mu.Unlock()

	r.wake.Notify()
}

// accept takes the message of an offer that is still valid, or returns nil.
func (r *reader) accept(lineage string, now time.Time) *Row {
	r.mu.Lock()
	defer r.mu.Unlock()

	for i, o := range r.offers {
		if o.lineage == lineage && now.Before(o.until) {
			r.offers = slices.Delete(r.offers, i, i+1)
			o.accepted()
			return o.row
		}
	}
	return nil
}

// withdraw removes an offer, and reports whether it had not been accepted.
func (r *reader) withdraw(o *offer) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	i := slices.Index(r.offers, o)
	if i < 0 {
		return false
	}
	r.offers = slices.Delete(r.offers, i, i+1)
	o.accepted()
	return true
}
