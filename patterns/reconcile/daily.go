package reconcile

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/store"
)

// progress is the stored position of a service's daily reconciliation. A database restore rewinds it
// too, so the lost days are reconciled again.
type progress struct {
	service string
	day     time.Time // the start of the first UTC day that has not been reconciled
	scheduler.Item
}

var days = &scheduler.Table[progress]{
	Kind: "reconciliation",
	Table: store.NewTable("reconciliations", func(p *progress, c *store.Columns) {
		store.Text(c, "service", &p.service)
		c.Key()
		c.Changes()
		c.Time("next_day", &p.day)
		p.Columns(c)
	}, scheduler.Index),
	Describe: func(p *progress) (*scheduler.Item, scheduler.Work) {
		return &p.Item, scheduler.Work{Service: p.service, Queue: "daily", Input: []byte(p.day.Format(time.DateOnly))}
	},
}

// Tables returns the schemas of the tables that [Daily] needs.
func Tables() []*store.Schema { return []*store.Schema{days.Schema} }

const dayLength = 24 * time.Hour

// schedule stores day as the next one to reconcile. The reconciliation is due an hour after that day
// ends, so that the day's last requests have time to finish.
func (p *progress) schedule(tx *store.Tx, day, now time.Time) {
	p.day, p.Item = day, scheduler.Item{NextAt: day.Add(dayLength + time.Hour)}
	days.Save(tx, p, now)
}

// Daily adds the task "reconcile" to the client. One replica at a time calls run for each UTC day, in
// order, an hour after it ends. The first day is the one on which the task first runs.
//
// run gets six hours, and is repeated with backoff after an error or a crash. Daily returns an error if
// the driver's Config.Tables lacks [Tables].
func Daily[Tx any](client *retryproof.Client[Tx], run func(ctx context.Context, from, to time.Time) error) error {
	if err := store.RequireTables(client.DB(), "reconcile.Tables()", Tables()); err != nil {
		return err
	}

	q := &scheduler.Queue[progress]{
		Scheduler:   unwrap.Control(client).Scheduler,
		Table:       days,
		Name:        "daily",
		Timeout:     6 * time.Hour,
		Backoff:     backoff.Doubling{Min: 10 * time.Minute, Max: time.Hour},
		Concurrency: 1,
	}

	// The scheduler calls Check before each poll for work. It creates the service's progress row if
	// that is missing: on the first run, or after a database restore has removed it.
	q.Check = func(ctx context.Context) error {
		ctx, cancel := q.Clock.WithTimeout(ctx, extend.Config(client).Timeout)
		defer cancel()

		now := q.Clock.Now()
		return q.DB.Update(ctx, store.Op{Name: "reconciliation.start", Now: now, Decide: func(tx *store.Tx) error {
			if days.Get(tx, store.S(q.Service)) == nil {
				(&progress{service: q.Service}).schedule(tx, now.UTC().Truncate(dayLength), now)
			}
			return nil
		}})
	}

	// Reconcile one day, and then schedule the next.
	q.Run = func(ctx context.Context, p *progress) scheduler.Result {
		next := p.day.Add(dayLength)
		if err := run(ctx, p.day, next); err != nil {
			return scheduler.Result{Err: errors.Join(err, q.Fail(ctx, p, err))}
		}
		_, err := q.Update(ctx, "finish", p, func(tx *store.Tx, p *progress, now time.Time) { p.schedule(tx, next, now) })
		return scheduler.Result{Err: err}
	}
	q.Add("reconcile", 10*time.Minute)
	return nil
}

// NextDay returns the start of the first day that [Daily] has not finished for a service, or the zero
// time if its task has never run.
func NextDay(ctx context.Context, db store.DB, service string) (time.Time, error) {
	p, err := days.Find(ctx, db, store.S(service))
	if p == nil {
		return time.Time{}, err
	}
	return p.day, nil
}
