package repair

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
)

// Reconciliation is the result of [Service.Reconcile].
type Reconciliation struct {
	Payments    reconcile.Report `json:"payments"`
	Refunds     reconcile.Report `json:"refunds"`
	Adjustments AdjustmentReport `json:"adjustments"`
	// Unposted counts the successful payments and refunds that their merchant's balance still lacks.
	Unposted int `json:"unposted"`
	// OtherInstallations counts the charges and refunds at the processor that were skipped because
	// another installation of this service, with its own database, created them.
	OtherInstallations int `json:"other_installations"`
}

// Reconcile compares the processor's charges, refunds and disputes created in [from, to) with the
// database. If c.Settle is set, it also repairs differences: it rebuilds lost payments and refunds,
// records any missing [payments.Adjustment] such as a dispute, resolves unknown outcomes and corrects
// wrong ones, naming actor in their audit trail. It requires Deps.Lister.
func (s *Service) Reconcile(
	ctx context.Context,
	actor string,
	from, to time.Time,
	c reconcile.Config,
) (out Reconciliation, err error) {
	if s.deps.Lister == nil {
		return out, errs.Invalid("payments: reconciliation requires Deps.Lister")
	}

	adjusted := adjustmentRun{
		Service:   s,
		actor:     actor,
		settle:    c.Settle,
		report:    &out.Adjustments,
		explained: map[string]bool{},
	}

	// Rebuilt requests count as settled. Read both counters first, because rebuilding a charge can
	// also rebuild refunds.
	chargesBefore, refundsBefore := s.charges.rebuilt.Load(), s.refunds.rebuilt.Load()
	compare := func(op *operation, rebuiltBefore int64) (reconcile.Report, error) {
		remote := &remoteBook{operation: op, settle: c.Settle, adjusted: adjusted.explained}
		report, err := reconcile.Run(ctx, localBook{operation: op, actor: actor}, remote, from, to, c)
		out.OtherInstallations += remote.skipped
		if err != nil {
			return report, err
		}
		if err := op.recheckMissing(ctx, &report, adjusted.explained); err != nil {
			return report, err
		}

		if c.Settle {
			report.Settled += int(op.rebuilt.Load() - rebuiltBefore)
			op.correct(ctx, &report, actor)
		}
		return report, nil
	}
	if out.Payments, err = compare(s.charges, chargesBefore); err != nil {
		return out, err
	}
	// This comes before the refunds, whose comparison skips those that are stored as adjustments.
	if err = adjusted.reconcile(ctx, from, to); err != nil {
		return out, err
	}
	if out.Refunds, err = compare(s.refunds, refundsBefore); err != nil {
		return out, err
	}
	out.Unposted, err = s.reconcileLedger(ctx, from, to, c.Settle)
	return out, err
}

// recheckMissing looks further for the successes that the report lists as missing at the processor.
// Recovery may make a call up to Config.PSPWindow after its request, and so long after the period.
// Listing that much is slow, so it is done only if something is missing.
func (o *operation) recheckMissing(ctx context.Context, report *reconcile.Report, adjusted map[string]bool) error {
	missing := map[string]bool{}
	for _, d := range report.Differences {
		if d.Kind == reconcile.MissingRemote {
			missing[d.Local.Reference] = true
		}
	}
	if len(missing) == 0 {
		return nil
	}

	remote := &remoteBook{operation: o, adjusted: adjusted}
	config := reconcile.Config{Slack: o.s.system.Config().PSPWindow + processorSkew}
	wider, err := reconcile.Run(ctx, localBook{operation: o}, remote, report.From, report.To, config)
	if err != nil {
		return err
	}

	wasMissing := func(d reconcile.Difference) bool { return d.Local != nil && missing[d.Local.Reference] }
	report.Remote = wider.Remote
	report.Differences = slices.DeleteFunc(report.Differences, wasMissing)
	for _, d := range wider.Differences {
		if wasMissing(d) {
			report.Differences = append(report.Differences, d)
		}
	}
	return nil
}

// correct settles the differences in which the processor contradicts a final outcome. An error is
// noted in its difference, so that it does not block the others.
func (o *operation) correct(ctx context.Context, report *reconcile.Report, actor string) {
	for i := range report.Differences {
		d := &report.Differences[i]
		if d.Kind != reconcile.OutcomeMismatch && d.Kind != reconcile.RefMismatch {
			continue
		}

		listed := payments.Outcome{State: d.Remote.State, Ref: d.Remote.Ref}
		corrected, err := o.Correct(ctx, retrytype.ID(d.Local.Reference), listed, actor)
		if err != nil {
			d.Error = err.Error()
			report.Failed++
		} else if corrected {
			d.Settled = true
			report.Settled++
		}
	}
}

// reconcileLedger counts the successful payments and refunds created in [from, to) that were never
// posted to their merchant's balance. It skips recent ones, whose event may still be in the queue.
// With settle, it posts the missing ones instead of counting them, unless they are too old to
// replay or the database has yet to pass its check for lost commits.
func (s *Service) reconcileLedger(
	ctx context.Context,
	from, to time.Time,
	settle bool,
) (unposted int, _ error) {
	now := s.deps.Clock.Now()
	oldest := now.Add(time.Hour - s.config.HistoryRetention)

	for _, op := range []*operation{s.charges, s.refunds} {
		err := op.eachLocal(ctx, from, to, func(e reconcile.Entry) error {
			mayBeQueued := now.Sub(e.At) < replayMinAge
			if e.State != retrytype.StateSucceeded || mayBeQueued {
				return nil
			}

			id := retrytype.ID(e.Reference)
			posted, err := ledger.Posted(ctx, s.deps.DB, id.Sub("SUCCEEDED"))
			if err != nil {
				return err
			}
			if posted {
				return nil
			}
			replayable := settle && e.At.After(oldest)
			if !replayable || !s.checked(ctx) {
				unposted++
				return nil
			}
			_, err = op.ReplayEvent(ctx, id, s.totals.MarkMissed)
			return err
		})
		if err != nil {
			return 0, err
		}
	}
	return unposted, nil
}

// entry returns e, a payment or refund from the database or the processor, with its amount formatted
// for display.
func (s *Service) entry(e reconcile.Entry) reconcile.Entry {
	e.Formatted = s.deps.Currencies.Format(e.Amount, e.Currency)
	return e
}

// remoteBook is the processor's side of a reconciliation. It lists the processor's charges or
// refunds, except those of other installations.
type remoteBook struct {
	*operation
	settle  bool // rebuild lost records as they are listed
	skipped int

	// adjusted holds the processor's IDs of the refunds that must not be reported as differences:
	// those recorded as an [payments.Adjustment], and those made on another installation's charges.
	adjusted map[string]bool
}

// List implements [reconcile.Remote]: it returns one page of the processor's charges or refunds. It
// omits other installations' records, and refunds made outside this service that are already
// recorded as an [payments.Adjustment].
func (b *remoteBook) List(
	ctx context.Context,
	from, to time.Time,
	after string,
) ([]reconcile.Entry, string, error) {
	page, next, err := b.listRemote(ctx, from, to, after, 0)
	if err == nil && b.settle {
		err = b.rebuildLost(ctx, page, "reconciliation")
	}

	var entries []reconcile.Entry
	for _, r := range page {
		installation, id, madeByService := retrytype.CutInstallation(r.Reference)
		if madeByService && installation != b.s.deps.DB.ID() {
			b.skipped++
			continue
		}

		if b.adjusted[r.Ref] {
			if !madeByService {
				continue
			}

			// This service made the refund, and the bank has returned it. The refund's row stays
			// SUCCEEDED and the reversal is a separate adjustment, so report the same state as the row.
			r.State = retrytype.StateSucceeded
		}
		entries = append(entries, b.s.entry(reconcile.Entry{
			Reference: id, // empty for a record created outside the service, such as in the dashboard
			Ref:       r.Ref,
			Amount:    r.Amount,
			Currency:  r.Currency,
			State:     r.State,
			At:        r.CreatedAt,
		}))
	}
	return entries, next, err
}

// localBook is the database's side of a reconciliation. It lists the payments or the refunds, and
// resolves their unknown outcomes.
type localBook struct {
	*operation
	actor string
}

// List implements [reconcile.Ledger]: it returns the database's payments or refunds created in
// [from, to). They form one page, because a reconciliation holds them all in memory anyway.
func (b localBook) List(
	ctx context.Context,
	from, to time.Time,
	_ string,
) (all []reconcile.Entry, next string, err error) {
	err = b.eachLocal(ctx, from, to, func(e reconcile.Entry) error {
		all = append(all, b.s.entry(e))
		return nil
	})
	return all, "", err
}

// Get implements [reconcile.Ledger]: it returns the payment or refund whose ID is reference. It
// reads the retryproof library's record of the request, so it also finds voided idempotency keys,
// which have no row in the payments or refunds table.
func (b localBook) Get(ctx context.Context, reference string) (reconcile.Entry, bool, error) {
	stored, err := b.Runner.Get(ctx, retrytype.ID(reference))
	if errs.IsNotFound(err) {
		return reconcile.Entry{}, false, nil
	}
	if err != nil {
		return reconcile.Entry{}, false, err
	}

	outcome, err := payments.CurrentOutcome(ctx, b.s.deps.DB, stored.Name, stored.ID)
	if err != nil {
		return reconcile.Entry{}, false, err
	}
	if !outcome.State.Final() {
		outcome = payments.Outcome{State: stored.State}
	}
	return b.s.entry(reconcile.Entry{
		State:     outcome.State,
		Ref:       outcome.Ref,
		Reference: reference,
		Amount:    stored.Input.Amount,
		Currency:  stored.Input.Currency,
		At:        stored.FirstCallAt,
	}), true, nil
}

// Settle implements [reconcile.Ledger]: it resolves an unknown outcome to the state that the
// processor lists in remote, and reports whether this call resolved it.
func (b localBook) Settle(ctx context.Context, reference string, remote reconcile.Entry) (bool, error) {
	// The buyer could still complete a declined charge with another card, so cancel it first.
	if b.operation == b.s.charges && remote.State == retrytype.StateFailed {
		if closed, err := b.s.system.CloseCharge(ctx, retrytype.ID(reference), remote.Ref); !closed {
			return false, err
		}
	}

	detail := fmt.Sprintf("the processor lists %s with state %s and amount %s, created %s",
		remote.Ref, remote.State, remote.Formatted, remote.At.UTC().Format(time.RFC3339))

	// The outcome comes from the processor's own list, so the reply is marked as verified. Unlike an ID
	// that an operator enters, it needs no further check at the processor.
	report := retryproof.Report[string]{
		Source: "reconciliation",
		Actor:  b.actor,
		Detail: conv.Printable(detail),
		Reply:  payments.VerifiedReply(remote.Ref),
	}
	if remote.State != retrytype.StateSucceeded {
		report.Err = &retryproof.Failure{Code: "reconciliation", Reference: remote.Ref}
	}

	result, err := b.Runner.Report(ctx, retrytype.ID(reference), report)
	if errs.IsNotFound(err) {
		return false, nil // the request ended without effect, and its record is gone
	}
	return result == retryproof.ReportApplied, err
}
