package payments

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store"
)

// A restore or an asynchronous failover loses commits, and nothing in the database shows it. A key
// without a record may therefore have been charged. This file rebuilds such requests, and checks the
// processor before the two actions that rely on a missing record: a void, and a first call that the
// processor might no longer deduplicate. compare.go finds the other lost requests.

// rebuild recreates a payment or refund that the database has lost, from the copy of the request
// stored in the processor's record r, and reports whether it succeeded. If that is impossible, it
// notes the loss in the missing_records table, unless r failed, and flags it for an operator if
// money moved.
func (o *operation) rebuild(ctx context.Context, r record, source string) (bool, error) {
	if o.s.deps.Lister == nil {
		return false, o.recordMissing(ctx, r, source, errors.New("rebuilding a lost payment or refund requires Deps.Lister"))
	}

	key, err := o.s.backupKey(ctx)
	if err != nil {
		return false, err
	}
	b, err := key.open(r)
	if err != nil {
		return false, o.recordMissing(ctx, r, source, err)
	}

	err = o.restore(ctx, b, r, source)
	switch retryproof.CodeOf(err) {
	case retryproof.CodeInvalid, retryproof.CodeLimitExceeded, retryproof.CodeNotFound:
		return false, o.recordMissing(ctx, r, source, err) // one bad record must not block the others
	}
	return err == nil, err
}

// restore recreates a payment or refund that the database has lost from b, a copy of its request,
// and then applies the outcome in the processor's record r. After a crash between the two steps,
// recovery finishes the request.
func (o *operation) restore(ctx context.Context, b backup, r record, source string) error {
	t := b.Transfer
	t.RebuiltFrom = r.createdAt

	if err := o.recordLoss(ctx); err != nil {
		return err
	}
	if t.RefundID != "" {
		if err := o.s.ensureCharged(ctx, t, source); err != nil {
			return err
		}
	}

	restored, err := o.runner.Restore(ctx, b.scope(), t, r.createdAt)
	if err != nil {
		return err
	}
	if restored {
		o.s.deps.Metrics.Add("retryproof_rebuilt_total", 1)
		o.s.deps.Logger.Warn("rebuilt a "+o.kind+" that the database had lost; the database was probably restored, failed over or copied",
			o.kind, t.id(), "source", source)
	}

	_, err = o.report(ctx, t.id(), retryproof.Report[string]{Source: source}, r)
	return err
}

// ensureCharged updates a payment from its charge at the processor before a lost refund of it is
// rebuilt, because the database may have lost the payment's success too.
func (s *System) ensureCharged(ctx context.Context, refund transfer, source string) error {
	p, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(refund.PaymentID))
	if err != nil || p != nil && p.State.Final() {
		return err
	}

	callCtx, cancel := s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	charge, err := s.deps.PSP.Retrieve(callCtx, refund.ChargeID)
	if err != nil {
		return err
	}
	return s.charges.apply(ctx, chargeRecord(charge), source)
}

// apply copies the outcome of r, a charge or refund at the processor, to the matching payment or
// refund in the database. If the database has lost that payment or refund, it is rebuilt.
func (o *operation) apply(ctx context.Context, r record, source string) error {
	_, err := o.report(ctx, r.localID(), retryproof.Report[string]{Source: source}, r)
	if isNotFound(err) {
		_, err = o.rebuild(ctx, r, source)
	}
	return err
}

// missingRecord is a charge or refund that the processor has, and that the database has lost and
// could not rebuild.
type missingRecord struct {
	id    retryproof.ID
	state retryproof.State // the state of the charge or refund at the processor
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
func (o *operation) recordMissing(ctx context.Context, r record, source string, cause error) error {
	id := r.localID()
	known, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id))
	if err != nil || r.state == retryproof.StateFailed || known != nil && known.state.Final() {
		return err
	}

	if r.state == retryproof.StateSucceeded {
		detail := fmt.Sprintf("%s reported the charge or refund %s for %s, which is not in the database and cannot be rebuilt (%v); "+
			"check whether the database was restored from a backup or copied",
			source, r.ref, o.s.deps.Currencies.Format(r.amount, r.currency), cause)
		if err := o.s.recordConflict(ctx, id, source, detail); err != nil {
			return err
		}
	}

	return o.updateComparison(ctx, func(tx *store.Tx, c *comparison) {
		c.hasMissing = true
		missingRecords.Put(tx, &missingRecord{id, r.state})
	})
}

// recordConflict flags for an operator that a payment or refund contradicts the processor's
// records, and counts the conflict in the metrics if it is new.
func (s *System) recordConflict(ctx context.Context, id retryproof.ID, source, detail string) error {
	isNew, err := s.client.RecordConflict(ctx, id, source, detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	}
	return err
}

// isMissingRecord reports whether a conflict concerns a charge or refund that the processor has and
// the database does not.
func isMissingRecord(c admin.Conflict) bool { return c.Operation == "" }

// afterLookup wraps the request decoder decode with a check that runs before the idempotency key is
// claimed. If the database may have lost an earlier request with that key, the check looks for it
// at the card processor and restores it.
func (o *operation) afterLookup(decode decodeFunc) decodeFunc {
	if o.s.deps.Lister == nil {
		return decode
	}

	return func(r *http.Request, scope retryproof.Scope, body []byte) (transfer, error) {
		t, err := decode(r, scope, body)
		if err != nil {
			return t, err
		}

		ctx, cancel := o.s.deps.Clock.WithTimeout(r.Context(), o.s.config.Deadline)
		defer cancel()
		return t, notChecked(o.lookUpIfLost(ctx, backup{scope.Endpoint, scope.Caller, scope.Key, t}))
	}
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

	id := request.Transfer.id()
	suspect := o.s.deps.Clock.Now().Sub(c.checkedAt) >= o.s.config.PSPWindow-o.s.config.PSPWindowMargin
	if !suspect && c.hasMissing {
		if suspect, err = o.isMissing(ctx, id); err != nil {
			return err
		}
	}
	if !suspect {
		return nil
	}
	if _, err := o.runner.Get(ctx, id); !isNotFound(err) {
		return err
	}

	// A search is enough: a record that is too new to be indexed is still deduplicated.
	found, err := o.find(ctx, request.Transfer)
	if err != nil || len(found) == 0 {
		return err
	}
	return o.restoreFound(ctx, request, found)
}

// restoreFound recreates a payment or refund that the database has lost. Of the matching charges or
// refunds found at the processor, it prefers a successful one. It uses the copy of the original
// request stored there or, if that is unreadable, the client's current retry.
func (o *operation) restoreFound(ctx context.Context, retry backup, found []record) error {
	decisive := found[0]
	for _, r := range found {
		if r.state == retryproof.StateSucceeded {
			decisive = r
		}
	}

	key, err := o.s.backupKey(ctx)
	if err != nil {
		return err
	}
	if original, err := key.open(decisive); err == nil {
		retry = original
	}
	return o.restore(ctx, retry, decisive, "lookup")
}

func (o *operation) isMissing(ctx context.Context, id retryproof.ID) (bool, error) {
	m, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id))
	return m != nil, err
}

// checkBeforeVoid prevents an idempotency key from being voided as unused when the database has
// merely lost its request. It returns nil if the request is in the database, has been rebuilt, or
// never reached the card processor. It lists the processor's charges or refunds that have not been
// checked against the database yet, because the processor's search may miss recent ones.
func (o *operation) checkBeforeVoid(ctx context.Context, id retryproof.ID) error {
	if o.s.deps.Lister == nil {
		return nil
	}
	ctx, cancel := o.s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	if _, err := o.runner.Get(ctx, id); !isNotFound(err) {
		return err
	}
	c, err := o.readComparison(ctx)
	if err != nil {
		return err
	}

	r, err := o.findListed(ctx, id, c.from)
	if err == nil && r != nil {
		var rebuilt bool
		if rebuilt, err = o.rebuild(ctx, *r, sourceList); rebuilt {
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
func (o *operation) findListed(ctx context.Context, id retryproof.ID, from time.Time) (*record, error) {
	to, after := o.s.deps.Clock.Now().Add(processorSkew), ""
	for range maxVoidPages {
		page, next, err := o.listRemote(ctx, from, to, after)
		for _, r := range page {
			if r.reference == o.s.reference(id) {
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

var errMissingRecord = &retryproof.Error{
	Code:       retryproof.CodeUnknown,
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
	return &retryproof.Error{
		Code:       retryproof.CodeUnavailable,
		Message:    "could not check whether this idempotency key was used before",
		Hint:       "retry with the same key",
		RetryAfter: time.Second,
		Err:        err,
	}
}
