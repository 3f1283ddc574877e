package repair

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// comparison is the stored progress of the background task that lists the processor's charges or
// refunds, in repeated passes, and rebuilds those that the database lacks. A database restore
// rewinds this row too, so the next pass covers exactly the period that was lost.
type comparison struct {
	operation string

	// from is the creation time, by the processor's clock, at which the next pass over the
	// processor's records begins. Earlier records are known to be in the database.
	from time.Time
	// checkedAt is the start time of the last completed pass over the processor's records.
	checkedAt time.Time

	// startedAt is when the current pass over the processor's records started, or zero if none is
	// running. cursor is its next page, and newest is the latest creation time that it has seen.
	startedAt time.Time
	cursor    string
	newest    time.Time

	// lostFrom is the start of the period whose commits were lost, for example in a database restore,
	// and lostAt is when lost data was last detected. Both are reset to zero once that period's events
	// have been applied again.
	lostFrom, lostAt time.Time
	// hasMissing reports that the processor has a charge or refund that the database lost and that
	// could not be rebuilt. The missingRecords table lists them.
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
	// compareBusy is how often the processor's records are checked for payments that the database has
	// lost, while the service is handling payments. compareIdle is the interval when it is idle, and
	// is longer because processors limit reads in proportion to the number of transactions.
	compareBusy = 10 * time.Second
	compareIdle = 10 * time.Minute

	// compareOverlap is how far consecutive listings of the processor's records overlap, because a
	// record can appear in the list later than its creation time suggests.
	compareOverlap = 15 * time.Second
	// processorSkew is the assumed maximum difference between the processor's clock and ours. Time
	// ranges that are compared across the two clocks are widened by it.
	processorSkew = time.Hour

	// replayAfterLoss is how long the service keeps reapplying events with [Service.Replay] after it
	// detects that a database restore has lost commits. That gives recovery time to finish the
	// payments that were in flight when the backup was taken, so that their events are replayed too.
	replayAfterLoss = time.Minute

	sourceList = "comparison"
)

// Initialize stores the two values needed to rebuild payments after a database restore: the key
// that encrypts the request copies kept at the processor, and the time from which to list the
// processor's records. A [Service] does this on first use. Call Initialize right after creating the
// tables, so that every database backup contains both.
func Initialize(ctx context.Context, db store.DB, now time.Time) error {
	keyring := seal.Keyring{DB: db}
	_, err := keyring.Key(ctx)
	for _, kind := range []string{"payment", "refund"} {
		if err == nil {
			_, err = loadComparison(ctx, db, kind, now)
		}
	}
	return err
}

func newComparison(kind string, now time.Time) *comparison {
	return &comparison{operation: kind, from: now.Add(-processorSkew), checkedAt: now}
}

// loadComparison reads how far the records of a kind, "payment" or "refund", have been compared
// with the processor's. It creates the row on first use.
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

type cachedRow struct {
	*comparison
	readAt time.Time
}

func (o *operation) readComparison(ctx context.Context) (*comparison, error) {
	now := o.s.deps.Clock.Now()
	c, err := loadComparison(ctx, o.s.deps.DB, o.Kind, now)
	if err == nil {
		o.cached.Store(&cachedRow{c, now})
	}
	return c, err
}

// cachedComparison returns how far the processor's records have been checked against the database.
// The value is cached for up to a second, too short to outlast a database restore. While the
// database is down it returns the stale value, so that clients' retries can still get their cached
// responses from Deps.KeyStore.
func (o *operation) cachedComparison(ctx context.Context) (*comparison, error) {
	cached := o.cached.Load()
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
		c := cmp.Or(comparisons.Get(tx, store.S(o.Kind)), newComparison(o.Kind, now))
		change(tx, c)
		comparisons.Put(tx, c)
		return nil
	}})
}

// recordLoss notes that the database has lost commits, for example in a restore, which schedules
// [Service.Replay] to apply again the events since the database was last checked against the
// processor's records. Republishing them would not work, because the queue would drop them as
// duplicates.
func (o *operation) recordLoss(ctx context.Context) error {
	now := o.s.deps.Clock.Now()
	return o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.lostFrom.IsZero() {
			c.lostFrom = c.from
		}
		c.lostAt = now
	})
}

// AfterCall implements [payments.Restorer]. It notes the time of a charge or refund call, so that
// the next comparison runs sooner, and records a loss that the call has revealed.
func (o *operation) AfterCall(ctx context.Context, lost bool) {
	o.calledAt.Store(o.s.deps.Clock.Now().UnixMicro())
	if o.s.deps.Lister != nil && lost {
		_ = o.recordLoss(ctx) // on failure, ReplayOnce applies the event later
	}
}

// CompareOnce lists the charges and refunds created at the processor since any process last did so,
// and rebuilds those that the database has lost. It does nothing without Deps.Lister. The returned
// count is always 0. To compare amounts and outcomes too, use [Service.Reconcile].
func (s *Service) CompareOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}
	return 0, errors.Join(s.charges.runComparison(ctx), s.refunds.runComparison(ctx))
}

// pacedCompare is like [Service.CompareOnce], but checks the processor's charges, and separately its
// refunds, against the database only if that check is due.
func (s *Service) pacedCompare(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}

	var errs []error
	for _, o := range []*operation{s.charges, s.refunds} {
		c, err := o.readComparison(ctx)
		if err == nil && o.comparisonDue(c) {
			err = o.runComparison(ctx)
		}
		errs = append(errs, err)
	}
	return 0, errors.Join(errs...)
}

// comparisonDue reports whether it is time to check the processor's records for requests that the
// database has lost: at process start, and then every compareIdle. The interval shrinks to
// compareBusy while lost data is being repaired, or if this process has called the processor since
// the last check, so that a lost request is found soon.
func (o *operation) comparisonDue(c *comparison) bool {
	age := o.s.deps.Clock.Now().Sub(c.checkedAt)
	active := !c.lostAt.IsZero() || o.calledAt.Load() >= c.checkedAt.UnixMicro()
	return !o.started.Load() || age >= compareIdle || active && age >= compareBusy
}

// runComparison makes one pass over the processor's new records and rebuilds those that the
// database lacks. It resumes an unfinished pass if there is one. If commits were lost, it then
// calls replayLost and bookLostAdjustments.
//
// The start of a pass is committed before anything is listed, and a page's progress is saved only
// if the comparison row still shows that pass. So if a database failover loses a request that was
// already checked, it also loses the record of the pass, and the request is checked again.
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
	previous, first := c.checkedAt, !o.started.Load()
	for pass := c.startedAt; !pass.IsZero() && c.startedAt.Equal(pass); {
		if err := o.comparePage(ctx, c); err != nil {
			return err
		}
		if c, err = o.readComparison(ctx); err != nil {
			return err
		}
	}

	if now.Sub(c.checkedAt) < compareBusy { // a fresh pass, not one resumed from a restored backup
		o.started.Store(true)
	}
	err = o.replayLost(ctx, c)
	if !c.lostAt.IsZero() || first && o == o.s.refunds {
		err = errors.Join(err, o.s.bookLostAdjustments(ctx, previous))
	}
	return err
}

// bookLostAdjustments records the disputes, and the refunds made in the processor's dashboard,
// since the given time, in case a database restore has lost them: the processor does not resend an
// acknowledged webhook. The daily reconciliation finds reversals of older disputes and refunds, and
// any that this call fails to record.
func (s *Service) bookLostAdjustments(ctx context.Context, since time.Time) error {
	run := adjustmentRun{s, sourceList, true, &AdjustmentReport{}, map[string]bool{}}
	return run.reconcile(ctx, since.Add(-processorSkew), s.deps.Clock.Now().Add(processorSkew))
}

// comparePage lists the next page of the processor's records, rebuilds those that the database
// lacks, and saves the progress of the pass.
func (o *operation) comparePage(ctx context.Context, pass *comparison) error {
	listCtx, cancel := o.s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
	defer cancel()

	page, next, err := o.listRemote(listCtx, pass.from, pass.startedAt.Add(processorSkew), pass.cursor)
	if errs.IsNotFound(err) && pass.cursor != "" { // the cursor is no longer valid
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

// advance records that one page of the processor's records has been checked against the database.
// If next, the cursor of the following page, is empty, it ends the current pass over the records
// and sets the creation time at which the next pass begins.
func (c *comparison) advance(page []payments.Record, next string) {
	for _, r := range page {
		c.newest = later(c.newest, r.CreatedAt)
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

// rebuildLost rebuilds the charges or refunds in page, a list from the processor, that were made
// through this database but no longer have a row in it. A row is committed before the processor is
// called, so a request in flight is never mistaken for a lost one.
func (o *operation) rebuildLost(ctx context.Context, page []payments.Record) error {
	var ours []payments.Record
	for _, r := range page {
		if id := r.LocalID(); id != "" && r.Reference == o.s.system.Reference(id) {
			ours = append(ours, r)
		}
	}
	if len(ours) == 0 {
		return nil
	}

	var rows []store.Row
	keys := conv.Each(ours, func(r payments.Record) store.Key { return o.table.At(store.S(r.LocalID())) })
	err := store.InParts(keys, func(part []store.Key) error {
		found, err := o.s.deps.DB.Read(ctx, part...)
		rows = append(rows, found...)
		return err
	})

	for i := 0; i < len(ours) && err == nil; i++ {
		if rows[i] == nil {
			err = o.Apply(ctx, ours[i], sourceList)
		}
	}
	return err
}

// replayLost repairs the period recorded in loss, if any, whose commits a database restore has
// lost: it applies the period's events again and schedules a recount of the merchants' daily
// totals. It also covers the replayMinAge before the period, whose events may still have been in
// the queue when the backup was taken. Once replayAfterLoss has passed, it also flags rebuilt
// payments whose order was already paid, and clears the recorded loss.
func (o *operation) replayLost(ctx context.Context, loss *comparison) error {
	if loss.lostAt.IsZero() {
		return nil
	}

	now := o.s.deps.Clock.Now()
	from := later(loss.lostFrom.Add(-replayMinAge), now.Add(time.Hour-o.s.config.HistoryRetention))
	if _, err := o.s.Replay(ctx, from, now.Add(processorSkew)); err != nil {
		return err
	}
	if err := o.s.totals.MarkStale(ctx, from, now); err != nil || now.Sub(loss.lostAt) < replayAfterLoss {
		return err
	}

	if o == o.s.charges {
		flag := func(id retrytype.ID) error { return o.s.system.FlagIfDuplicate(ctx, id) }
		if err := o.eachSuccess(ctx, loss.lostFrom.Add(-processorSkew), now.Add(processorSkew), flag); err != nil {
			return err
		}
	}

	return o.updateComparison(ctx, func(_ *store.Tx, c *comparison) {
		if c.lostAt.Equal(loss.lostAt) {
			c.lostFrom, c.lostAt = time.Time{}, time.Time{}
		}
	})
}
