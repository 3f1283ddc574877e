package payments

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// comparison records how much of the processor's list is known to be in the database. A restore
// rewinds this row with the others, so the next pass covers exactly the period that was lost.
type comparison struct {
	operation string

	// from is where the next pass begins, by the processor's clock. Earlier records have been checked.
	from time.Time
	// checkedAt is when the last complete pass started.
	checkedAt time.Time

	// startedAt is when the current pass started, or zero. cursor is its next page, and newest is
	// the latest creation time that it has seen.
	startedAt time.Time
	cursor    string
	newest    time.Time

	// lostFrom and lostAt are the start and the latest detection of a loss whose events have yet to
	// be replayed, or zero.
	lostFrom, lostAt time.Time
	// hasMissing reports that missingRecords is not empty.
	hasMissing bool
}

var comparisons = store.NewTable("comparisons", func(r *comparison, c *store.Columns) {
	store.Text(c, "operation", &r.operation)
	c.Key()
	c.Changes()
	c.Time("list_from", &r.from)
	c.Time("checked_at", &r.checkedAt)
	c.Time("started_at", &r.startedAt)
	store.Raw(c, "next_page", &r.cursor)
	c.Time("newest_at", &r.newest)
	c.Time("lost_from", &r.lostFrom)
	c.Time("lost_at", &r.lostAt)
	c.Bool("has_missing", &r.hasMissing)
})

const (
	// A pass is due compareBusy after the previous one if there were requests, and otherwise after
	// compareIdle, because processors limit reads in proportion to transactions.
	compareBusy = 10 * time.Second
	compareIdle = 10 * time.Minute

	// compareOverlap allows for a record that is listed later than its creation time suggests.
	compareOverlap = 15 * time.Second
	// processorSkew is the most by which the processor's clock may differ from ours.
	processorSkew = time.Hour

	// replayAfterLoss is how long events are replayed after a loss, which allows recovery to finish
	// the payments that were in flight when the backup was taken.
	replayAfterLoss = time.Minute

	sourceList = "comparison"
)

// Initialize stores what is needed to rebuild payments after a restore: the key that encrypts their
// backups at the processor, and the time from which to look for them. A [System] does this on first
// use. Call it after creating the tables, so that every backup of the database has both.
func Initialize(ctx context.Context, db store.DB, now time.Time) error {
	_, err := backupSecret(ctx, db)
	for _, kind := range []string{"payment", "refund"} {
		if err == nil {
			_, err = loadComparison(ctx, db, kind, now)
		}
	}
	return err
}

// backupSecret does not use Deps.Rand, which may be predictable. Its value never affects behavior.
func backupSecret(ctx context.Context, db store.DB) (string, error) {
	return store.Identify(ctx, db, "backup key", rand.Text()) //nolint:forbidigo // a secret
}

func newComparison(kind string, now time.Time) *comparison {
	return &comparison{operation: kind, from: now.Add(-processorSkew), checkedAt: now}
}

// loadComparison reads the row of payments or refunds, and creates it on first use.
func loadComparison(ctx context.Context, db store.DB, kind string, now time.Time) (*comparison, error) {
	if c, err := comparisons.Find(ctx, db, store.S(kind)); c != nil || err != nil {
		return c, err
	}

	return store.UpdateResult(ctx, store.Named(db, "payments.compare"), now, func(tx *store.Tx) (*comparison, error) {
		c := comparisons.Get(tx, store.S(kind))
		if c == nil {
			c = newComparison(kind, now)
			comparisons.Put(tx, c)
		}
		return c, nil
	})
}

// compareState is a process's own part of the comparison of payments or refunds.
type compareState struct {
	// calledAt is when the latest call to the processor ended, in Unix microseconds.
	calledAt atomic.Int64
	cached   atomic.Pointer[cachedRow]
	started  atomic.Bool
}

type cachedRow struct {
	*comparison
	readAt time.Time
}

func (o *operation) readComparison(ctx context.Context) (*comparison, error) {
	now := o.s.deps.Clock.Now()
	c, err := loadComparison(ctx, o.s.deps.DB, o.kind, now)
	if err == nil {
		o.compare.cached.Store(&cachedRow{c, now})
	}
	return c, err
}

// cachedComparison may be a second old, which is less than any restore takes. It is older while the
// database is down, so that a key store can still replay responses.
func (o *operation) cachedComparison(ctx context.Context) (*comparison, error) {
	cached := o.compare.cached.Load()
	if cached == nil {
		return o.readComparison(ctx)
	}
	if o.s.deps.Clock.Now().Sub(cached.readAt).Abs() < time.Second {
		return cached.comparison, nil
	}

	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, o.s.config.Deadline/2)
	defer cancel()

	c, _ := o.readComparison(ctx)
	return cmp.Or(c, cached.comparison), nil
}

func (o *operation) updateComparison(ctx context.Context, change func(*store.Tx, *comparison)) error {
	now := o.s.deps.Clock.Now()
	return o.s.deps.DB.Update(ctx, store.Op{Name: "payments.compare", Now: now, Decide: func(tx *store.Tx) error {
		c := cmp.Or(comparisons.Get(tx, store.S(o.kind)), newComparison(o.kind, now))
		change(tx, c)
		comparisons.Put(tx, c)
		return nil
	}})
}

// recordLoss schedules a replay. The queue has seen the events of the lost period, so it drops them
// as duplicates when they are published again.
func (o *operation) recordLoss(ctx context.Context) error {
	now := o.s.deps.Clock.Now()
	return o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.lostFrom.IsZero() {
			c.lostFrom = c.from
		}
		c.lostAt = now
	})
}

// afterCall makes a pass due. A first call that the processor replays shows that the database lost
// an earlier one.
func (o *operation) afterCall(ctx context.Context, attempt retryproof.Attempt, r record) {
	o.compare.calledAt.Store(o.s.deps.Clock.Now().UnixMicro())
	if o.s.deps.Lister != nil && r.replayed && !attempt.Repeat {
		_ = o.recordLoss(ctx) // on failure, ReplayOnce applies the event later
	}
}

// CompareOnce lists the processor's charges and refunds since the previous call by any process, and
// rebuilds those that the database has lost. It does nothing without Deps.Lister. The count is always
// 0. [System.Reconcile] also compares amounts and outcomes.
func (s *System) CompareOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}
	return 0, errors.Join(s.charges.runComparison(ctx), s.refunds.runComparison(ctx))
}

// pacedCompare is CompareOnce for the passes that are due.
func (s *System) pacedCompare(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}

	var errs []error
	for _, o := range []*operation{&s.charges, &s.refunds} {
		c, err := o.readComparison(ctx)
		if err == nil && o.comparisonDue(c) {
			err = o.runComparison(ctx)
		}
		errs = append(errs, err)
	}
	return 0, errors.Join(errs...)
}

// comparisonDue is true soon after any loss. Either the process has restarted, or it has called the
// processor since the last pass that the database remembers.
func (o *operation) comparisonDue(c *comparison) bool {
	age := o.s.deps.Clock.Now().Sub(c.checkedAt)
	active := !c.lostAt.IsZero() || o.compare.calledAt.Load() >= c.checkedAt.UnixMicro()
	return !o.compare.started.Load() || age >= compareIdle || active && age >= compareBusy
}

// runComparison completes the current pass, or a new one.
//
// The start of a pass is committed before anything is listed, and each page is accepted only if the
// row still shows that pass. A failover that loses a request after it was checked therefore also
// loses the pass.
func (o *operation) runComparison(ctx context.Context) error {
	now := o.s.deps.Clock.Now()
	err := o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.startedAt.IsZero() {
			c.startedAt = now
		}
	})
	if err != nil {
		return err
	}

	c, err := o.readComparison(ctx)
	if err != nil {
		return err
	}
	previous, first := c.checkedAt, !o.compare.started.Load()
	for pass := c.startedAt; !pass.IsZero() && c.startedAt.Equal(pass); {
		if err := o.comparePage(ctx, c); err != nil {
			return err
		}
		if c, err = o.readComparison(ctx); err != nil {
			return err
		}
	}

	if now.Sub(c.checkedAt) < compareBusy { // it was not a pass that came with a restored backup
		o.compare.started.Store(true)
	}
	err = o.replayLost(ctx, c)
	if !c.lostAt.IsZero() || first && o == &o.s.refunds {
		err = errors.Join(err, o.s.bookLostAdjustments(ctx, previous))
	}
	return err
}

// bookLostAdjustments books the disputes and external refunds created since the given time. The
// processor does not repeat a webhook that was acknowledged before the loss. The daily reconciliation
// covers reversals of older ones, and a failure here.
func (s *System) bookLostAdjustments(ctx context.Context, since time.Time) error {
	run := adjustmentRun{s, sourceList, true, &AdjustmentReport{}, map[string]bool{}}
	return run.reconcile(ctx, since.Add(-processorSkew), s.deps.Clock.Now().Add(processorSkew))
}

// comparePage checks the next page of a pass and stores the progress.
func (o *operation) comparePage(ctx context.Context, pass *comparison) error {
	listCtx, cancel := o.s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	page, next, err := o.listRemote(listCtx, pass.from, pass.startedAt.Add(processorSkew), pass.cursor)
	if isNotFound(err) && pass.cursor != "" { // the cursor is no longer valid
		return errors.Join(err, o.updateComparison(ctx, func(_ *store.Tx, c *comparison) { c.cursor = "" }))
	}
	if err != nil {
		return err
	}
	if err := o.rebuildLost(ctx, page); err != nil {
		return err
	}

	return o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.startedAt.Equal(pass.startedAt) && c.cursor == pass.cursor {
			c.advance(page, next)
		}
	})
}

// advance moves past a page, and ends the pass if it was the last.
func (c *comparison) advance(page []record, next string) {
	for _, r := range page {
		c.newest = later(c.newest, r.createdAt)
	}
	if c.cursor = next; next != "" {
		return
	}

	// Either clock may be ahead, so use the earlier of the two.
	end := c.newest
	if end.After(c.startedAt) {
		end = c.startedAt
	}
	c.from = later(c.from, end.Add(-compareOverlap))
	c.checkedAt, c.startedAt, c.newest = c.startedAt, time.Time{}, time.Time{}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// rebuildLost rebuilds this installation's records that have no row. A row is committed before its
// call, so this cannot race with a request.
func (o *operation) rebuildLost(ctx context.Context, page []record) error {
	var ours []record
	for _, r := range page {
		if id := r.localID(); id != "" && r.reference == o.s.reference(id) {
			ours = append(ours, r)
		}
	}
	if len(ours) == 0 {
		return nil
	}

	var rows []store.Row
	keys := each(ours, func(r record) store.Key { return o.table.At(store.S(r.localID())) })
	err := store.InParts(keys, func(part []store.Key) error {
		found, err := o.s.deps.DB.Read(ctx, part...)
		rows = append(rows, found...)
		return err
	})

	for i := 0; i < len(ours) && err == nil; i++ {
		if rows[i] == nil {
			err = o.apply(ctx, ours[i], sourceList)
		}
	}
	return err
}

// replayLost applies the events of a lost period. It also covers those that were in the queue when
// the backup was taken.
func (o *operation) replayLost(ctx context.Context, loss *comparison) error {
	if loss.lostAt.IsZero() {
		return nil
	}

	now := o.s.deps.Clock.Now()
	from := later(loss.lostFrom.Add(-replayMinAge), now.Add(time.Hour-o.s.config.HistoryRetention))
	if _, err := o.s.Replay(ctx, from, now.Add(processorSkew)); err != nil {
		return err
	}
	if err := o.s.markStale(ctx, from, now); err != nil || now.Sub(loss.lostAt) < replayAfterLoss {
		return err
	}

	if o == &o.s.charges {
		if err := o.s.flagRebuiltDuplicates(ctx, loss.lostFrom.Add(-processorSkew), now.Add(processorSkew)); err != nil {
			return err
		}
	}

	return o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.lostAt.Equal(loss.lostAt) {
			c.lostFrom, c.lostAt = time.Time{}, time.Time{}
		}
	})
}
