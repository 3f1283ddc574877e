package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// rebuildLost rebuilds the records in a page from the processor that were made through this database but
// no longer have a row in it. A row is committed before the processor is called, so a request in flight
// is never mistaken for a lost one.
func (o *operation) rebuildLost(ctx context.Context, page []payments.Record, source string) error {
	ours := slices.DeleteFunc(slices.Clone(page), func(r payments.Record) bool { return !o.s.owns(r) })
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
	if err != nil {
		return err
	}

	// The processor lists its newest records first. Rebuild them in their original order.
	for i, r := range slices.Backward(ours) {
		if rows[i] != nil {
			continue
		}

		// Call Apply rather than Rebuild, because a missing row does not prove a loss: a voided
		// idempotency key has no row either. Apply rebuilds only if the request has no record at all.
		if _, err := o.Apply(ctx, r, source); err != nil {
			return err
		}
	}
	return nil
}

// rebuildSince rebuilds the lost records that the processor has created since from, and returns the latest
// creation time in its list.
func (o *operation) rebuildSince(ctx context.Context, from time.Time) (newest time.Time, err error) {
	to := o.s.deps.Clock.Now().Add(processorSkew)
	err = eachPage(ctx, o.s, from, to, o.listRemote, func(page []payments.Record) error {
		for _, r := range page {
			newest = later(newest, r.CreatedAt)
		}
		return o.rebuildLost(ctx, page, sourceList)
	})
	return newest, err
}

// Rebuild implements [payments.Restorer]. It recreates a lost payment or refund from the copy of the
// request in the processor's record r. If that is impossible, it calls recordMissing. That notes the
// loss in the missing_records table unless the charge or refund has failed, and flags it for an
// operator if money moved.
func (o *operation) Rebuild(ctx context.Context, r payments.Record, source string) (bool, error) {
	if o.s.deps.Lister == nil {
		return false, o.recordMissing(ctx, r, source,
			errors.New("rebuilding a lost payment or refund requires Deps.Lister"))
	}

	key, err := o.s.keyring.Key(ctx)
	if err != nil {
		return false, err
	}
	b, err := openBackup(key, r)
	if err != nil {
		return false, o.recordMissing(ctx, r, source, err)
	}

	// Whether a payment is a duplicate depends on earlier records, so rebuild those first.
	if o == o.s.charges {
		if err := o.s.rebuildInOrder(ctx, r, source); err != nil {
			return false, err
		}
	}

	err = o.restore(ctx, b, r, source)
	switch retrytype.CodeOf(err) {
	case retrytype.CodeInvalid, retrytype.CodeLimitExceeded, retrytype.CodeNotFound:
		return false, o.recordMissing(ctx, r, source, err) // one bad record must not block the others
	}
	return err == nil, err
}

// restore recreates a payment or refund that the database has lost from b, a copy of its request,
// and then applies the outcome in the processor's record r. After a crash between the two steps,
// recovery finishes the request.
func (o *operation) restore(ctx context.Context, b backup, r payments.Record, source string) error {
	transfer := b.Transfer
	transfer.RebuiltFrom = r.CreatedAt

	if err := o.s.recordLoss(ctx); err != nil {
		return err
	}
	if transfer.RefundID != "" {
		if err := o.s.ensureCharged(ctx, transfer, source); err != nil {
			return err
		}
	}
	if transfer.RefundID != "" && r.State != retrytype.StateFailed {
		if err := o.s.settleReplaced(ctx, transfer, source); err != nil {
			return err
		}
	}

	if transfer.Device != "" {
		if _, err := o.s.system.RecordAction(ctx, transfer); err != nil {
			return err
		}
	}

	restored, err := restore.Request(ctx, o.Runner, b.scope(), transfer, r.CreatedAt)
	if err != nil {
		return err
	}
	if restored {
		o.rebuilt.Add(1)
		o.s.deps.Metrics.Add("retryproof_rebuilt_total", 1)
		o.s.deps.Logger.Warn("rebuilt a "+o.Kind+" that the database had lost; "+
			"the database was probably restored, failed over or copied",
			o.Kind, transfer.ID(), "source", source)
	}

	_, err = o.Report(ctx, transfer.ID(), retryproof.Report[string]{Source: source}, r)
	return err
}

// ensureCharged updates a payment from its charge at the processor before a lost refund of it is
// rebuilt, because the database may have lost the payment's success too.
func (s *Service) ensureCharged(ctx context.Context, refund payments.Transfer, source string) error {
	p, err := payments.PaymentsTable.Find(ctx, s.deps.DB, store.S(refund.PaymentID))
	if err != nil {
		return err
	}
	if p != nil && p.State.Final() {
		return nil
	}

	var charge psp.Charge
	err = s.retryRead(ctx, readRetries, func(ctx context.Context) (err error) {
		charge, err = s.deps.PSP.Retrieve(ctx, refund.ChargeID)
		return err
	})
	if err != nil {
		return err
	}
	_, err = s.charges.Apply(ctx, payments.ChargeRecord(charge), source)
	return err
}

// missingRecord is a charge or refund that the processor has, and that the database has lost and
// could not rebuild.
type missingRecord struct {
	id    retrytype.ID
	state retrytype.State // the state of the charge or refund at the processor
}

var missingRecords = store.NewTable("missing_records", func(m *missingRecord, c *store.Columns) {
	store.Text(c, "id", &m.id)
	c.Key()
	c.Changes()
	store.Text(c, "state", &m.state)
})

// recordMissing notes a charge or refund that the database has lost and cannot rebuild, so that its
// idempotency key is neither voided nor sent to the processor again. It ignores one that failed,
// and flags one that moved money for an operator, once.
func (o *operation) recordMissing(ctx context.Context, r payments.Record, source string, cause error) error {
	id := r.LocalID()
	known, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id))
	if err != nil {
		return err
	}
	alreadyNoted := known != nil && known.state.Final()
	if r.State == retrytype.StateFailed || alreadyNoted {
		return nil
	}

	if r.State == retrytype.StateSucceeded {
		detail := fmt.Sprintf("%s reported the charge or refund %s for %s, "+
			"which is not in the database and cannot be rebuilt (%v)",
			source, r.Ref, o.s.deps.Currencies.Format(r.Amount, r.Currency), cause)
		if err := o.s.recordConflict(ctx, id, source, detail); err != nil {
			return err
		}
	}

	// Set hasMissing before reporting the loss. The report suspends requests for long enough that
	// every process reads the flag before it accepts another one.
	if _, err := o.s.update(ctx, func(c *comparison) { c.hasMissing = true }); err != nil {
		return err
	}
	if known == nil {
		if err := restore.ReportLost(ctx, o.Runner, r.CreatedAt); err != nil {
			return err
		}
	}
	return o.s.deps.DB.Update(ctx, store.Op{Name: "payments.missing", Decide: func(tx *store.Tx) error {
		missingRecords.Put(tx, &missingRecord{id: id, state: r.State})
		return nil
	}})
}

// recordConflict flags for an operator that a payment or refund contradicts the processor's
// records, and counts the conflict in the metrics if it is new.
func (s *Service) recordConflict(ctx context.Context, id retrytype.ID, source, detail string) error {
	isNew, err := admin.New(s.system.Client()).RecordConflict(ctx, id, source, detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	}
	return err
}

// BeforeClaim implements [payments.Restorer]. It runs before a request claims its idempotency key,
// and fails until the database has passed its check for lost commits.
//
// The request may be the retry of one that the database has lost and could not rebuild, because the
// processor had no usable copy of it. BeforeClaim then rebuilds it from the retry.
func (o *operation) BeforeClaim(ctx context.Context, scope retrytype.Scope, t payments.Transfer) error {
	if err := restore.Checked(ctx, o.s.system.Client()); err != nil {
		return err
	}
	if !o.s.hasMissing.Load() || o.s.deps.Lister == nil {
		return nil
	}
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, o.s.config.Deadline)
	defer cancel()

	// Continue only if this request is known to be missing. Usually it is not: err is nil, notChecked
	// returns nil, and the request proceeds.
	if err := o.checkMissing(ctx, t.ID()); !errors.Is(err, errMissingRecord) {
		return notChecked(err)
	}

	// The processor's search can lag, but that is safe here. If a record is too new to be found, the
	// processor still has its idempotency key, and will deduplicate the request.
	found, err := o.Find(ctx, t)
	if err != nil {
		return notChecked(err)
	}
	if len(found) == 0 {
		return nil
	}
	success := slices.IndexFunc(found, func(r payments.Record) bool {
		return r.State == retrytype.StateSucceeded
	})
	record := found[max(success, 0)] // the first record, if none has succeeded
	request := backup{Endpoint: scope.Endpoint, Caller: scope.Caller, Key: scope.Key, Transfer: t}
	return notChecked(o.restore(ctx, request, record, "lookup"))
}

// checkMissing returns errMissingRecord if only the processor has a record of the request id.
func (o *operation) checkMissing(ctx context.Context, id retrytype.ID) error {
	if m, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id)); m == nil {
		return err // nil if it was never noted as missing
	}
	if _, err := o.Runner.Get(ctx, id); !errs.IsNotFound(err) {
		return err // nil if it has been rebuilt since
	}
	return errMissingRecord
}

// BeforeVoid implements [payments.Restorer]. It returns nil if the request is in the database, has
// been rebuilt, or never reached the card processor. It lists the processor's latest records,
// because a database that has lost only a moment's commits may show no sign of that.
func (o *operation) BeforeVoid(ctx context.Context, id retrytype.ID) error {
	if o.s.deps.Lister == nil {
		return nil
	}
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
	defer cancel()

	return notChecked(o.checkUnused(ctx, id))
}

// checkUnused makes sure that request id is not one that the database has lost, before its key is
// voided. If the database lacks the request, it rebuilds the processor's latest records. It returns
// errMissingRecord if the processor has the request and it cannot be rebuilt.
func (o *operation) checkUnused(ctx context.Context, id retrytype.ID) error {
	if err := restore.Checked(ctx, o.s.system.Client()); err != nil {
		return err
	}
	if _, err := o.Runner.Get(ctx, id); !errs.IsNotFound(err) {
		return err
	}

	c, err := o.s.progress(ctx)
	if err != nil {
		return err
	}
	if _, err := o.rebuildSince(ctx, c.from); err != nil {
		return err
	}
	return o.checkMissing(ctx, id)
}

var errMissingRecord = &retrytype.Error{
	Code: retrytype.CodeUnknown,
	Message: "the card processor has a charge or refund for this idempotency key, " +
		"but the database has lost it",
	Hint:       "send the original request again with the same key",
	RetryAfter: time.Minute,
}

// notChecked wraps a failure to check whether the card processor has already seen an idempotency
// key. The error always has an unknown outcome, because an earlier request with the key may have
// moved money.
func notChecked(err error) error {
	if err == nil || errors.Is(err, errMissingRecord) {
		return err
	}
	return &retrytype.Error{
		Code:       retrytype.CodeUnavailable,
		Message:    "could not check whether this idempotency key was used before",
		Hint:       "retry with the same key",
		RetryAfter: time.Second,
		Err:        err,
	}
}
