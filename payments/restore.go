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

// rebuild books a charge or refund of this installation that the database does not have. It reports
// whether the request now has a record. If that is impossible, it opens a conflict instead.
func (o *operation) rebuild(ctx context.Context, r record, source string) (bool, error) {
	if o.s.deps.Lister == nil {
		return false, o.recordMissing(ctx, r, source, errors.New("Deps.Lister is not set"))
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

// restore recreates a request and applies the processor's record to it. After a crash between the
// two, recovery finishes it.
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
		o.s.deps.Logger.Warn("rebuilt a "+o.kind+" that the database had lost; it was restored, failed over or copied",
			o.kind, t.id(), "source", source)
	}

	_, err = o.report(ctx, t.id(), retryproof.Report[string]{Source: source}, r)
	return err
}

// ensureCharged brings the payment of a lost refund up to date, because its success may be lost too.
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

// apply reports a processor's record to its request, which it rebuilds if necessary.
func (o *operation) apply(ctx context.Context, r record, source string) error {
	_, err := o.report(ctx, r.localID(), retryproof.Report[string]{Source: source}, r)
	if isNotFound(err) {
		_, err = o.rebuild(ctx, r, source)
	}
	return err
}

// missingRecord is a request that the processor has and that could not be rebuilt.
type missingRecord struct {
	id    retryproof.ID
	state retryproof.State // at the processor
}

var missingRecords = store.NewTable("missing_records", func(m *missingRecord, c *store.Columns) {
	store.Text(c, "id", &m.id)
	c.Key()
	c.Changes()
	store.Text(c, "state", &m.state)
})

// recordMissing keeps a request that cannot be rebuilt from being voided or sent again. If it moved
// money, it also opens a conflict, once.
func (o *operation) recordMissing(ctx context.Context, r record, source string, cause error) error {
	id := r.localID()
	known, err := missingRecords.Find(ctx, o.s.deps.DB, store.S(id))
	if err != nil || r.state == retryproof.StateFailed || known != nil && known.state.Final() {
		return err
	}

	if r.state == retryproof.StateSucceeded {
		detail := fmt.Sprintf("%s reported %s for %s, which is not in the database and cannot be rebuilt (%v); "+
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

// recordConflict opens a conflict with the processor's records, and counts it if it is new.
func (s *System) recordConflict(ctx context.Context, id retryproof.ID, source, detail string) error {
	isNew, err := s.client.RecordConflict(ctx, id, source, detail)
	if isNew {
		s.deps.Metrics.Add("retryproof_psp_conflicts_total", 1)
	}
	return err
}

// isMissingRecord reports whether a conflict concerns a request without a record.
func isMissingRecord(c admin.Conflict) bool { return c.Operation == "" }

// afterLookup wraps decode so that a request that may be a retry of a lost one is looked up at the
// processor before its key is claimed.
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

// lookUpIfLost normally makes no call. Every request before the last comparison has a record, and
// the processor deduplicates the later ones as long as that comparison is within its window.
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

// restoreFound restores a request from its backup or, failing that, from the client's retry.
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

// checkBeforeVoid returns nil once the request has a record or the processor is known not to have
// it. It lists the records since the last comparison, because a search may miss recent ones.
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

// maxVoidPages limits the processor requests of one status check. More pages mean that the comparison
// is catching up.
const maxVoidPages = 50

// findListed returns the processor's record of a request, if it was created since from.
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
	return nil, errors.New("the comparison with the processor has not caught up")
}

var errMissingRecord = &retryproof.Error{
	Code:       retryproof.CodeUnknown,
	Message:    "the card processor has a record for this key that the database has lost",
	Hint:       "send the original request again with the same key",
	RetryAfter: time.Minute,
}

// notChecked reports a failed check as unknown, whatever its cause: the key may have been charged.
func notChecked(err error) error {
	if err == nil || errors.Is(err, errMissingRecord) {
		return err
	}
	return &retryproof.Error{
		Code:       retryproof.CodeUnavailable,
		Message:    "earlier use of this key could not be checked",
		Hint:       "retry with the same key",
		RetryAfter: time.Second,
		Err:        err,
	}
}
