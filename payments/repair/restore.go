package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A restore or an asynchronous failover loses commits, and nothing in the database shows it. A key
// without a record may therefore have been charged. This file rebuilds such requests, and checks the
// processor before the two actions that rely on a missing record: a void, and a first call that the
// processor might no longer deduplicate. compare.go finds the other lost requests.

// Rebuild implements [payments.Restorer]. It recreates a lost payment or refund from the copy of the
// request in the processor's record r. If that is impossible, it notes the loss in the
// missing_records table, unless r failed, and flags it for an operator if money moved.
func (o *operation) Rebuild(ctx context.Context, r payments.Record, source string) (bool, error) {
	if o.s.deps.Lister == nil {
		return false, o.recordMissing(ctx, r, source, errors.New("rebuilding a lost payment or refund requires Deps.Lister"))
	}

	key, err := o.s.keyring.Key(ctx)
	if err != nil {
		return false, err
	}
	b, err := openBackup(key, r)
	if err != nil {
		return false, o.recordMissing(ctx, r, source, err)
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
	t := b.Transfer
	t.RebuiltFrom = r.CreatedAt

	if err := o.recordLoss(ctx); err != nil {
		return err
	}
	if t.RefundID != "" {
		if err := o.s.ensureCharged(ctx, t, source); err != nil {
			return err
		}
	}

	restored, err := o.Runner.Restore(ctx, b.scope(), t, r.CreatedAt)
	if err != nil {
		return err
	}
	if restored {
		o.s.deps.Metrics.Add("retryproof_rebuilt_total", 1)
		o.s.deps.Logger.Warn("rebuilt a "+o.Kind+" that the database had lost; the database was probably restored, failed over or copied",
			o.Kind, t.ID(), "source", source)
	}

	_, err = o.Report(ctx, t.ID(), retryproof.Report[string]{Source: source}, r)
	return err
}

// ensureCharged updates a payment from its charge at the processor before a lost refund of it is
// rebuilt, because the database may have lost the payment's success too.
func (s *Service) ensureCharged(ctx context.Context, refund payments.Transfer, source string) error {
	p, err := payments.PaymentsTable.Find(ctx, s.deps.DB, store.S(refund.PaymentID))
	if err != nil || p != nil && p.State.Final() {
		return err
	}

	callCtx, cancel := s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
	defer cancel()

	charge, err := s.deps.PSP.Retrieve(callCtx, refund.ChargeID)
	if err != nil {
		return err
	}
	return s.charges.Apply(ctx, payments.ChargeRecord(charge), source)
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
	if err != nil || r.State == retrytype.StateFailed || known != nil && known.state.Final() {
		return err
	}

	if r.State == retrytype.StateSucceeded {
		detail := fmt.Sprintf("%s reported the charge or refund %s for %s, which is not in the database and cannot be rebuilt (%v); "+
			"check whether the database was restored from a backup or copied",
			source, r.Ref, o.s.deps.Currencies.Format(r.Amount, r.Currency), cause)
		if err := o.s.recordConflict(ctx, id, source, detail); err != nil {
			return err
		}
	}

	return o.updateComparison(ctx, func(tx *store.Tx, c *comparison) {
		c.hasMissing = true
		missingRecords.Put(tx, &missingRecord{id, r.State})
	})
}

// recordConflict flags for an operator that a payment or refund contradicts the processor's
// records, and counts the conflict in the metrics if it is new.
func (s *Service) recordConflict(ctx context.Context, id retrytype.ID, source, detail string) error {
	isNew, err := s.system.Client().RecordConflict(ctx, id, source, detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	}
	return err
}

// BeforeClaim implements [payments.Restorer]. If the database may have lost an earlier request with
// the same idempotency key, it looks for that request at the card processor and restores it.
func (o *operation) BeforeClaim(ctx context.Context, scope retrytype.Scope, t payments.Transfer) error {
	if o.s.deps.Lister == nil {
		return nil
	}
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, o.s.config.Deadline)
	defer cancel()

	return notChecked(o.lookUpIfLost(ctx, backup{scope.Endpoint, scope.Caller, scope.Key, t}))
}

// lookUpIfLost searches the card processor for an earlier attempt at request that the database may
// have lost, and restores it. Normally it skips the search: a background task has rebuilt the
// requests lost before its last run, and the processor deduplicates later ones. It searches only if
// that run is nearly as old as the processor's idempotency key lifetime (Config.PSPWindow), or the
// request is known to be lost and could not be rebuilt.
func (o *operation) lookUpIfLost(ctx context.Context, request backup) error {
	c, err := o.cachedComparison(ctx)
	if err != nil {
		return err
	}

	id := request.Transfer.ID()
	suspect := o.s.deps.Clock.Now().Sub(c.checkedAt) >= o.s.config.PSPWindow-o.s.config.PSPWindowMargin
	if !suspect && c.hasMissing {
		if suspect, err = o.isMissing(ctx, id); err != nil {
			return err
		}
	}
	if !suspect {
		return nil
	}
	if _, err := o.Runner.Get(ctx, id); !errs.IsNotFound(err) {
		return err
	}

	// A search is enough: a record that is too new to be indexed is still deduplicated.
	found, err := o.Find(ctx, request.Transfer)
	if err != nil || len(found) == 0 {
		return err
	}
	return o.restoreFound(ctx, request, found)
}

// restoreFound recreates a payment or refund that the database has lost. Of the matching charges or
// refunds found at the processor, it prefers a successful one. It uses the copy of the original
// request stored there or, if that is unreadable, the client's current retry.
func (o *operation) restoreFound(ctx context.Context, retry backup, found []payments.Record) error {
	decisive := found[0]
	for _, r := range found {
		if r.State == retrytype.StateSucceeded {
			decisive = r
		}
	}

	key, err := o.s.keyring.Key(ctx)
	if err != nil {
		return err
	}
	if original, err := openBackup(key, decisive); err == nil {
		retry = original
	}
	return o.restore(ctx, retry, decisive, "lookup")
}

func (o *operation) isMissing(ctx context.Context, id retrytype.ID) (bool, error) {
	m, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id))
	return m != nil, err
}

// BeforeVoid implements [payments.Restorer]. It returns nil if the request is in the database, has
// been rebuilt, or never reached the card processor. It lists the processor's charges or refunds
// that have not been checked against the database yet, because a search may miss recent ones.
func (o *operation) BeforeVoid(ctx context.Context, id retrytype.ID) error {
	if o.s.deps.Lister == nil {
		return nil
	}
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
	defer cancel()

	return notChecked(o.checkUnused(ctx, id))
}

func (o *operation) checkUnused(ctx context.Context, id retrytype.ID) error {
	if _, err := o.Runner.Get(ctx, id); !errs.IsNotFound(err) {
		return err
	}
	c, err := o.readComparison(ctx)
	if err != nil {
		return err
	}

	r, err := o.findListed(ctx, id, c.from)
	if err == nil && r != nil {
		var rebuilt bool
		if rebuilt, err = o.Rebuild(ctx, *r, sourceList); rebuilt {
			return nil
		}
	}
	if err != nil {
		return err
	}

	if missing, err := o.isMissing(ctx, id); err != nil || !missing {
		return err
	}
	return errMissingRecord
}

// maxVoidPages limits how many pages of the processor's records are listed to confirm that an
// idempotency key is unused before it is voided. If there are more, the background task that checks
// those records against the database has fallen behind, and the void fails.
const maxVoidPages = 50

// findListed looks for the payment or refund id by listing the processor's records created since
// from. It returns nil if there is no such record.
func (o *operation) findListed(ctx context.Context, id retrytype.ID, from time.Time) (*payments.Record, error) {
	to, after := o.s.deps.Clock.Now().Add(processorSkew), ""
	for range maxVoidPages {
		page, next, err := o.listRemote(ctx, from, to, after)
		for _, r := range page {
			if r.Reference == o.s.system.Reference(id) {
				return &r, nil
			}
		}
		if err != nil || next == "" {
			return nil, err
		}
		after = next
	}
	return nil, errors.New("gave up searching the card processor's charges or refunds for this request: " +
		"the list has too many pages; retry later")
}

var errMissingRecord = &retrytype.Error{
	Code:       retrytype.CodeUnknown,
	Message:    "the card processor has a charge or refund for this idempotency key, but the database has lost it",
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
