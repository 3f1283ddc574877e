package worker

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// watch returns a copy of l whose Step is wrapped to enforce l.Timeout and to record failures for
// [Group.Failing].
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

// hiddenDeadline is a context that still expires but whose Deadline method reports none. A database
// transaction uses its short default timeout only if its context has no deadline; one that saw the
// long Loop.Timeout could hold locks for that long.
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
