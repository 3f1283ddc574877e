package engine

import (
	"context"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

const opErase = "admin.erase"

// KeptUnfinished is the reason for not erasing the data of work that has not ended.
const KeptUnfinished = "Unfinished"

// whyKept returns why the service must not erase rec, in words for an operator, or "" if it may.
func (rec *Record) whyKept(service string, now time.Time) string {
	switch {
	case !rec.OfService(service):
		return "To be erased by the service " + core.WithoutRegion(rec.Service)
	case rec.API == APIOnce && !rec.HoldsKey(now) && strings.Contains(service, "@"):
		// Another Region may be using the key again, and this write would replace its new record.
		return "Expired, and left to pruning"
	case rec.API == APIOnce:
		return ""
	case !rec.State.Final(), rec.SagaIsOpen():
		return KeptUnfinished
	case rec.Owed():
		return "Owed"
	case rec.NeedsReview: // it may be a refund that an operator has yet to call again
		return "Failed, and not dismissed"
	case rec.ExpiresAt.IsZero() && rec.Input != nil:
		return "KeepForever"
	case rec.Service != service && rec.API == APIStart && rec.Reopenable() && rec.Input != nil:
		// This copy may be out of date, and would overwrite the record of another call.
		return "To be erased by the service " + rec.Service
	}
	return ""
}

// Eraser deletes the personal data in a service's records. It never changes an ID, a state, a
// fingerprint or an expiry, so a retry is recognized for as long as before.
type Eraser struct {
	DB       store.DB
	KeyStore store.DB // may be nil
	Service  string
}

// Erase deletes the input of rec and every copy of its result, or returns why they are kept.
func (e Eraser) Erase(ctx context.Context, rec *Record, now time.Time) (kept string, err error) {
	if reason := rec.whyKept(e.Service, now); reason != "" {
		return reason, nil
	}

	needed, err := e.parentMayReplay(ctx, rec)
	if err != nil {
		return "", err
	}
	if needed {
		return "Needed by unfinished work", nil
	}

	// The record comes first, because a retry copies its result to the claim.
	kept, err = store.UpdateResult(ctx, store.Named(e.DB, opErase), now, func(tx *store.Tx) (string, error) {
		return e.eraseRecord(tx, store.S(rec.ID), now), nil
	}, RecordKey(rec.ID))
	if err != nil || kept != "" {
		return kept, err
	}
	if err := e.eraseQuotes(ctx, rec); err != nil {
		return "", err
	}
	if e.KeyStore == nil || rec.API == APIOnce {
		return "", nil
	}

	claim := Claims{Service: rec.Service, Name: rec.Name}.id(rec.Scope)
	dropResult := func(row *claimRow) { row.response.Body = nil }
	return "", EraseRow(ctx, e.KeyStore, claims, dropResult, store.S(claim))
}

// parentMayReplay reports whether rec has run inside another operation, its parent, which may be
// attempted again. That attempt would need the stored result of rec to continue, so the result must not
// be erased yet.
func (e Eraser) parentMayReplay(ctx context.Context, rec *Record) (bool, error) {
	if rec.Scope.Parent == "" || rec.API == APIStart {
		return false, nil
	}
	parent, err := ReadRecord(ctx, e.DB, rec.Scope.Parent)
	if err != nil || parent == nil {
		return false, err
	}
	if parent.State == Released {
		return false, nil
	}
	return !parent.State.Final() || parent.SagaIsOpen() || parent.NeedsReview, nil
}

// eraseRecord removes the input, result and destination from the record id. If the record must keep
// them, it changes nothing and returns the reason, in words for an operator.
func (e Eraser) eraseRecord(tx *store.Tx, id store.Value, now time.Time) (kept string) {
	row := recordTable.Get(tx, id)
	if row == nil || row.record.Tombstone() {
		return ""
	}

	// An operator or a failover may have reopened the operation since it was listed.
	rec := &row.record
	if reason := rec.whyKept(e.Service, now); reason != "" {
		return reason
	}
	if rec.Contested && conflicts.Get(tx, store.S(rec.Service), id) != nil {
		return "With an open conflict"
	}

	rec.Input = nil
	rec.redactedInput = nil
	rec.Result = rec.RedactedResult
	rec.Destination = ""
	recordTable.Put(tx, row)
	return ""
}

// eraseQuotes clears what the audit trail of rec quotes from a provider.
func (e Eraser) eraseQuotes(ctx context.Context, rec *Record) error {
	if !rec.Contested {
		return nil
	}
	trail, err := ListEvidence(ctx, e.DB, rec.ID)
	if err != nil {
		return err
	}

	for _, entry := range trail {
		if entry.quotedAt.IsZero() {
			continue
		}
		if err := EraseRow(ctx, e.DB, evidences, (*Evidence).dropQuote, store.S(rec.ID), store.S(entry.Name)); err != nil {
			return err
		}
	}
	return nil
}

// EraseRow applies erase to a row if it exists.
func EraseRow[T any](ctx context.Context, db store.DB, t *store.Table[T], erase func(*T), key ...store.Value) error {
	return db.Update(ctx, store.Op{
		Name:  opErase,
		Reads: []store.Key{t.At(key...)},
		Decide: func(tx *store.Tx) error {
			if row := t.Get(tx, key...); row != nil {
				erase(row)
				t.Put(tx, row)
			}
			return nil
		},
	})
}
