package broker

import (
	"bytes"
	"cmp"
	"container/heap"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// Entry is an unacknowledged message in a [Scheduler]. Its Attempt is the number of deliveries so
// far.
type Entry struct {
	queue.Delivery

	// Offset is the message's position. It increases within a partition and may have gaps.
	Offset int64
	// Inherited reports that the process that previously consumed the partition may already have
	// delivered the message.
	Inherited bool
	// OnAck, if set, is called when the application acknowledges the message, so that the driver can
	// send the acknowledgement to the broker.
	OnAck func() error

	group     *group
	partition *Partition
	// index is the message's position among those buffered for the partition. Unlike Offset, it has
	// no gaps.
	index  int
	due    time.Time // when the delay of the last Nack ends
	acked  bool
	nacked bool // the message's last delivery ended with a Nack
}

// Clone returns a deep copy of m.
func Clone(m queue.Message) queue.Message {
	m.Body, m.Headers = bytes.Clone(m.Body), maps.Clone(m.Headers)
	return m
}

// group is the backlog of one ordering key. It is either in Scheduler.ready or in
// Scheduler.blocked, unless its partition is draining. It is removed when it becomes empty.
type group struct {
	key     groupKey
	entries []*Entry
	// inFlight is the number of entries, from the front, that are delivered and await an Ack.
	inFlight int
	until    time.Time // when the group's visibility timeout or its delay after a Nack ends
	// turn breaks ties between groups whose timeout or delay ends at the same time: the one that
	// was blocked first becomes ready first.
	turn uint64
	at   int // position in the Scheduler.blocked heap
}

type groupKey struct {
	partition *Partition
	name      string
}

// maxReach limits how far apart in the partition, counted in messages, two messages of one group
// can be and still be delivered in the same batch. This limits the size of a saved [Checkpoint],
// which lists every unacknowledged message before the last delivered one.
const maxReach = 1000

// Scheduler decides which messages of a subscription to deliver next, with the semantics of
// queue.FIFO. It is deterministic, does no I/O and is not safe for concurrent use.
type Scheduler struct {
	visibility time.Duration
	// prefix starts every delivery receipt (the ID passed to Ack or Nack), so that a receipt from
	// another scheduler never matches.
	prefix     string
	now        time.Time
	groups     map[groupKey]*group
	ready      []*group
	blocked    timers
	receipts   map[string]*Entry
	turns      uint64
	deliveries uint64
}

// NewScheduler returns an empty scheduler that redelivers unacknowledged messages after visibility.
// The receipts that identify its deliveries start with prefix.
func NewScheduler(visibility time.Duration, prefix string) *Scheduler {
	return &Scheduler{
		visibility: visibility,
		prefix:     prefix,
		groups:     map[groupKey]*group{},
		receipts:   map[string]*Entry{},
	}
}

// Advance sets the current time. Each message group whose visibility timeout or Nack delay has
// ended loses its deliveries in flight, and can be delivered again.
func (s *Scheduler) Advance(now time.Time) {
	s.now = now
	for len(s.blocked) > 0 && !s.blocked[0].until.After(now) {
		g := s.blocked[0] // The heap has the earliest first.
		s.revoke(g, 0)
		s.unblock(g)
	}
}

// Add queues e for delivery behind the other messages of the group called name. With an empty name,
// e is delivered independently of all other messages.
func (s *Scheduler) Add(e *Entry, name string) {
	key := groupKey{e.partition, name}
	g := s.groups[key]
	if g == nil {
		g = &group{key: key}
		s.ready = append(s.ready, g)
		if name != "" {
			s.groups[key] = g
		}
	}
	e.group = g
	g.entries = append(g.entries, e)
}

// Take returns up to limit deliveries, from the message groups that are ready.
//
// A redelivery is normally returned alone. The message may have crashed the process, and another crash
// would raise the delivery counts of all messages in its batch. If the previous delivery ended with a
// Nack, there was no crash. The later messages of its group are then returned with it, so that the
// receiver can test whether only the first message fails.
func (s *Scheduler) Take(limit int) []queue.Delivery {
	var out []queue.Delivery
	for len(s.ready) > 0 && len(out) < limit {
		g := s.ready[0]
		if p := g.key.partition; p != nil && p.draining {
			s.ready[0], s.ready = nil, s.ready[1:] // the partition's next owner delivers the group
			continue
		}

		head := g.entries[0]
		if head.Attempt > 0 { // A redelivery never shares a batch with another group.
			if len(out) > 0 {
				break
			}
			limit = min(limit, len(g.entries))
			if !head.nacked {
				limit = 1
			}
		}
		// Deliver the group's messages in order. Stop at a later one that has been delivered before,
		// or that is so far ahead in the partition that the checkpoint would grow too large.
		s.ready[0], s.ready = nil, s.ready[1:]

		for _, e := range g.entries {
			if len(out) == limit || e != head && (e.Attempt > 0 || e.index-head.index >= maxReach) {
				break
			}
			out = append(out, s.deliver(e))
		}
		s.block(g, s.visibility) // The group now waits for acknowledgements or its timeout.
	}
	return out
}

// deliver counts an attempt of e, gives it a new receipt and marks it as in flight. It returns a
// copy that the application may modify.
func (s *Scheduler) deliver(e *Entry) queue.Delivery {
	s.deliveries++
	e.Attempt++
	e.nacked = false
	e.Receipt = s.prefix + strconv.FormatUint(s.deliveries, 10)
	e.group.inFlight++
	s.receipts[e.Receipt] = e

	d := e.Delivery
	d.Message = Clone(d.Message)
	return d
}

// Ack removes the message that was delivered with receipt, and returns it. It returns nil if the
// receipt is stale.
func (s *Scheduler) Ack(receipt string) *Entry {
	e := s.receipts[receipt]
	if e == nil {
		return nil
	}
	delete(s.receipts, receipt)

	// Remove e from its group by moving the entries before it one place back and dropping the first
	// slot. Only deliveries in flight precede e, while the backlog after it can be long.
	g := e.group
	copy(g.entries[1:], g.entries[:slices.Index(g.entries, e)])
	g.entries[0], g.entries = nil, g.entries[1:]

	g.inFlight--
	if g.inFlight == 0 {
		s.unblock(g)
	}
	return e
}

// Nack schedules the message with this receipt for redelivery after delay, and returns it. The
// in-flight deliveries behind it in its group are cancelled and do not count as attempts. Nack
// returns nil if the receipt is stale.
func (s *Scheduler) Nack(receipt string, delay time.Duration) *Entry {
	e := s.receipts[receipt]
	if e == nil {
		return nil
	}

	g := e.group
	// The first g.inFlight entries of the group are those in flight.
	i := slices.Index(g.entries, e)
	for _, later := range g.entries[i+1 : g.inFlight] {
		later.Attempt--
	}
	s.revoke(g, i)

	e.due, e.nacked = s.now.Add(delay), true
	if g.inFlight == 0 {
		s.unblock(g)
	}
	return e
}

// Extend restarts the visibility timeout of the delivery with this receipt. All in-flight messages
// of its group share that timeout. Extend returns false and does nothing if the receipt is stale.
func (s *Scheduler) Extend(receipt string) bool {
	e := s.receipts[receipt]
	if e != nil {
		heap.Remove(&s.blocked, e.group.at)
		s.block(e.group, s.visibility)
	}
	return e != nil
}

// NextDue returns when Take will next find a message, or false if the scheduler is empty.
func (s *Scheduler) NextDue() (time.Time, bool) {
	switch {
	case len(s.ready) > 0:
		return s.now, true
	case len(s.blocked) > 0:
		return s.blocked[0].until, true
	}
	return time.Time{}, false
}

// drop removes the messages of a partition and invalidates their receipts.
func (s *Scheduler) drop(p *Partition) {
	maps.DeleteFunc(s.groups, func(key groupKey, _ *group) bool { return key.partition == p })
	s.ready = slices.DeleteFunc(s.ready, func(g *group) bool { return g.key.partition == p })
	for _, g := range slices.Clone(s.blocked) {
		if g.key.partition == p {
			s.revoke(g, 0)
			heap.Remove(&s.blocked, g.at)
		}
	}
}

// revoke invalidates the receipts of the group's in-flight messages from index i on, so that those
// messages can be delivered again.
func (s *Scheduler) revoke(g *group, i int) {
	for _, e := range g.entries[i:g.inFlight] {
		delete(s.receipts, e.Receipt)
	}
	g.inFlight = i
}

func (s *Scheduler) block(g *group, d time.Duration) {
	s.turns++
	g.until, g.turn = s.now.Add(d), s.turns
	heap.Push(&s.blocked, g)
}

// unblock removes g, a message group with no deliveries in flight, from the timer heap s.blocked.
// The group then becomes deliverable, waits out the rest of a Nack delay, or is deleted if it is
// empty.
func (s *Scheduler) unblock(g *group) {
	heap.Remove(&s.blocked, g.at)
	switch {
	case len(g.entries) == 0:
		delete(s.groups, g.key)
	case g.entries[0].due.After(s.now):
		s.block(g, g.entries[0].due.Sub(s.now))
	default:
		s.ready = append(s.ready, g)
	}
}

// timers is a min-heap of the message groups that are in flight or delayed, ordered by when their
// timeout or delay ends.
type timers []*group

func (h timers) Len() int { return len(h) }

func (h timers) Less(i, j int) bool {
	return cmp.Or(h[i].until.Compare(h[j].until), cmp.Compare(h[i].turn, h[j].turn)) < 0
}

func (h timers) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].at, h[j].at = i, j
}

func (h *timers) Push(x any) {
	g := x.(*group)
	g.at = len(*h)
	*h = append(*h, g)
}

func (h *timers) Pop() any {
	old := *h
	g := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	return g
}
