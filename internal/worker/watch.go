package worker

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// watch returns l with a step that enforces l.Timeout and reports its result to [Group.Failing].
func (g *Group) watch(l Loop, c clock.Clock) Loop {
	step := l.Step
	l.Step = func(ctx context.Context) (int, error) {
		if l.Timeout > 0 {
			limited, cancel := c.WithTimeout(ctx, l.Timeout)
			defer cancel()
			ctx = hiddenDeadline{limited}
		}

		n, err := step(ctx)
		if n == 0 && err != nil {
			g.failingSince.LoadOrStore(l.Name, c.Now())
		} else {
			g.failingSince.Delete(l.Name)
		}
		return n, err
	}
	return l
}

// hiddenDeadline is a context that still expires but whose Deadline method reports none.
// Transactions would otherwise use the long Loop.Timeout instead of their own default timeout, and
// could hold locks that long.
type hiddenDeadline struct{ context.Context }

func (hiddenDeadline) Deadline() (time.Time, bool) { return time.Time{}, false }

// Failing returns the sorted names of the loops in which every step since the given time has failed
// without processing an item.
func (g *Group) Failing(since time.Time) (names []string) {
	for name, first := range g.failingSince.Range {
		if !first.(time.Time).After(since) {
			names = append(names, name.(string))
		}
	}
	slices.Sort(names)
	return names
}
