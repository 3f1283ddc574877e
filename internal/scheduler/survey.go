package scheduler

import (
	"context"
	"slices"

	"github.com/retryproof/retryproof/store"
)

// A part is a range of a queue's rows in [Index]. Each can be read without passing the others, so
// a backlog in one does not hide them.
type part int

// The parts, with the work that is most likely to need an operator first.
const (
	idlePart  part = iota // due [Never]
	retryPart             // attempted, and due again
	laterPart             // leased, or not due when it was stored
	freshPart             // due for its first attempt
)

func (c Cursor) part() part {
	switch {
	case c.Lane == 0, !c.Due.Before(Never): // the zero cursor starts a survey, in its first part
		return idlePart
	case c.Lane == laterLane:
		return laterPart
	case c.Lane >= retryLanes:
		return retryPart
	}
	return freshPart
}

// start returns the position just before the part.
func (p part) start() Cursor {
	switch p {
	case idlePart:
		return BeforeIdle
	case retryPart:
		return Cursor{Lane: retryLanes - 1}
	case laterPart:
		return Cursor{Lane: laterLane - 1}
	}
	return Cursor{}
}

// A Visit tells [Table.Survey] whether the caller has used a row, passed over it, or is done.
type Visit int

// The values of [Visit].
const (
	Wanted Visit = iota
	Passed       // it counts toward the limit of its part
	Stop
)

// Survey is like [Table.Unfinished], but starts with the work that is most likely to need an operator.
// It visits the idle work of all queues first, then their retries, and their backlogs last.
// names selects some queues instead, and must be sorted.
//
// It skips the rest of such a part of a queue once f has returned [Passed] for [MaxListed] of its rows.
// truncated names the queues in which that has happened.
func (t *Table[T]) Survey(
	ctx context.Context, db store.DB, service string, names []string, after Cursor, f func(*T, Cursor) Visit,
) (truncated []string, err error) {
	if len(names) == 0 {
		if names, err = t.QueueNames(ctx, db, service); err != nil {
			return nil, err
		}
	}

	for p := after.part(); p <= freshPart; p++ {
		for _, name := range names {
			from := p.start()

			// Resume at the cursor: in its part, the queues before its own have been visited.
			if p == after.part() && name < after.Queue {
				continue
			}
			if p == after.part() && name == after.Queue {
				from = after
			}

			passed, visit := 0, Wanted
			err := t.Unfinished(ctx, db, service, name, from, func(row *T, at Cursor) bool {
				if at.part() != p {
					return false
				}
				if passed == MaxListed {
					truncated = append(truncated, name)
					return false
				}

				visit = f(row, at)
				if visit == Passed {
					passed++
				}
				return visit != Stop
			})
			if err != nil || visit == Stop {
				return truncated, err
			}
		}
	}
	return truncated, nil
}

// QueueNames returns the sorted names of the service's queues that have unfinished work.
func (t *Table[T]) QueueNames(ctx context.Context, db store.DB, service string) ([]string, error) {
	var names []string

	// All unfinished work is due by the time Last.
	err := t.dueQueues(ctx, db, service, Last, func(name string) { names = append(names, name) })
	return slices.Compact(names), err
}
