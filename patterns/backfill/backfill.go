// Package backfill migrates data in the background while a service runs. For changes to the
// library's schema, see package store/migration.
package backfill

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// Migration is a numbered migration of data, such as filling a new column or table.
type Migration struct {
	// Version orders the backfills of a service and must never change. Required.
	Version int

	// Name is a human-readable description of the backfill, which [Runner.Status] reports.
	Name string

	// Step migrates one bounded batch after cursor, which is empty at first, and returns the next
	// cursor, or "" at the end. It must be idempotent: batches are repeated after a crash, and several
	// instances of the service may run the same batch concurrently. Required.
	Step func(ctx context.Context, cursor string) (next string, err error)
}

// Runner applies backfills in the background while the service runs, and resumes them after a
// restart. Each backfill makes two passes over the data, because the previous release may write
// unmigrated rows until it has been replaced. A release ignores backfill versions that it does not
// know, so it can be rolled back.
type Runner struct {
	// DB stores the progress of each backfill. It must have the table from [Tables]. Required.
	DB store.DB

	// Service names the service, so that services that share DB number their backfills independently.
	Service string

	// List holds the backfills in increasing order of version.
	List []Migration

	// Rollout is the pause between a backfill's first and second pass over the data. It must exceed
	// the time for which the old and new releases of the service run side by side during a deployment.
	// Defaults to 1 hour.
	Rollout time.Duration

	// Clock measures the pause between a backfill's two passes (Rollout). Defaults to the system
	// clock.
	Clock clock.Clock
}

// Progress is the state of one backfill.
type Progress struct {
	Version int
	Name    string

	// Passes counts the completed passes over the data, and PassedAt is when the last one ended. After
	// the first, all data that existed earlier is migrated. After the second, the backfill is
	// finished.
	Passes   int
	PassedAt time.Time

	service, cursor string
}

var progress = store.NewTable("backfills", func(p *Progress, c *store.Columns) {
	store.Text(c, "service", &p.service)
	store.Int(c, "version", &p.Version)
	c.Key()
	c.Changes()
	store.Text(c, "name", &p.Name)
	store.Int(c, "passes", &p.Passes)
	c.Time("passed_at", &p.PassedAt)
	store.Raw(c, "next_batch", &p.cursor)
})

// Tables returns the table in which [Runner] stores its progress.
func Tables() []*store.Schema { return []*store.Schema{progress.Schema} }

// Status returns the progress of each backfill in the list.
func (r Runner) Status(ctx context.Context) ([]Progress, error) {
	var list []Progress
	for i, backfill := range r.List {
		if backfill.Step == nil || i > 0 && backfill.Version <= r.List[i-1].Version {
			return nil, store.Invalid(fmt.Sprintf(
				"backfill: version %d must have a Step function and a higher Version than the "+
					"previous backfill", backfill.Version))
		}

		stored, err := progress.Find(ctx, r.DB, store.S(r.Service), store.N(backfill.Version))
		if err != nil {
			return nil, err
		}
		list = append(list, *cmp.Or(stored, &Progress{service: r.Service, Version: backfill.Version, Name: backfill.Name}))
	}
	return list, nil
}

// RunOnce runs one batch of the first backfill that is due, and returns 1, or 0 if none is due. Use
// it as the RunOnce of a retryproof.Task. A backfill starts once those before it have completed
// their first pass over the data.
func (r Runner) RunOnce(ctx context.Context) (int, error) {
	list, err := r.Status(ctx)
	if err != nil {
		return 0, err
	}

	now := cmp.Or(r.Clock, clock.System()).Now()
	for i, p := range list {
		if p.Passes == 0 || p.Passes == 1 && now.Sub(p.PassedAt) >= cmp.Or(r.Rollout, time.Hour) {
			if err := r.runBatch(ctx, r.List[i], p, now); err != nil {
				return 0, fmt.Errorf("backfill: version %d (%s): %w", p.Version, p.Name, err)
			}
			return 1, nil
		}
	}
	return 0, nil
}

func (r Runner) runBatch(ctx context.Context, backfill Migration, before Progress, now time.Time) (err error) {
	after := before
	if after.cursor, err = backfill.Step(ctx, before.cursor); err != nil {
		return err
	}
	if after.cursor == "" {
		after.Passes, after.PassedAt = before.Passes+1, now
	}

	return r.DB.Update(ctx, store.Op{Name: "backfill.advance", Now: now, Decide: func(tx *store.Tx) error {
		// If another replica or a restore has moved the progress, continue from there.
		current := cmp.Or(progress.Get(tx, store.S(r.Service), store.N(before.Version)), &Progress{})
		if current.Passes == before.Passes && current.cursor == before.cursor {
			progress.Put(tx, &after)
		}
		return nil
	}})
}
