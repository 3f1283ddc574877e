package memory

import (
	"cmp"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// message is one stored message.
type message struct {
	queue.Message
	attempt int
	sentAt  time.Time
}

// group is the line of one group, or of one message of it (see Queue.lane). It exists
// while it holds messages. It is in the ready line when its head is due, in the timers when
// its head is in flight or delayed, and never in both.
type group struct {
	name    string
	waiting line[*message] // the head included while it is in flight
	receipt string         // of the head's current delivery, "" when there is none
	until   time.Time      // when the head is due again
	turn    uint64         // breaks ties of until
	at      int            // place in the timers, while it is in them
}

// dedupKey names a message in the window. The group is empty unless the scope is
// the group.
type dedupKey struct{ group, id string }

// window remembers ids. Since every id is remembered equally long, the notes end in
// the order in which they were made, and forgetting costs no search. An id that was noted
// again has a later note, and ends with that.
type window struct {
	until map[dedupKey]time.Time
	order line[noted]
}

type noted struct {
	key   dedupKey
	until time.Time
}

func (w *window) note(k dedupKey, until time.Time) {
	w.until[k] = until
	w.order.push(noted{k, until})
}

func (w *window) forget(now time.Time) {
	for len(w.order) > 0 && !w.order[0].until.After(now) {
		if k := w.order.pop().key; !w.until[k].After(now) {
			delete(w.until, k)
		}
	}
}

// timers is a heap of the groups that are blocked, the soonest due first.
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

// line is first in, first out.
type line[T any] []T

func (l *line[T]) push(v T) { *l = append(*l, v) }

func (l *line[T]) pop() T {
	v := (*l)[0]
	clear((*l)[:1])
	*l = (*l)[1:]
	return v
}
