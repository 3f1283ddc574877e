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

// whyKept returns why the service must not erase g, in words for an operator, or "" if it may.
func (g *Guard) whyKept(service string, now time.Time) string {
	switch {
	case !g.OfService(service):
		return "To be erased by the service " + core.WithoutRegion(g.Service)
	case g.API == APIOnce && !g.HoldsKey(now) && strings.Contains(service, "@"):
		// Another Region may be using the key again, and this write would replace its new record.
		return "Expired, and left to pruning"
	case g.API == APIOnce:
		return ""
	case !g.State.Final(), g.SagaIsOpen():
		return KeptUnfinished
	case g.Owed():
		return "Owed"
	case g.NeedsReview: // it may be a refund that an operator has yet to call again
		return "Failed, and not dismissed"
	case g.ExpiresAt.IsZero() && g.Input != nil:
		return "KeepForever"
	case g.Service != service && g.API == APIStart && g.Reopenable() && g.Input != nil:
		// This copy may be out of date, and would overwrite the record of another call.
		return "To be erased by the service " + g.Service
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

// Erase deletes the input of g and every copy of its result, or returns why they are kept.
func (e Eraser) Erase(ctx context.Context, g *Guard, now time.Time) (kept string, err error) {
	if reason := g.whyKept(e.Service, now); reason != "" {
		return reason, nil
	}

	needed, err := e.parentMayReplay(ctx, g)
	if err != nil {
		return "", err
	}
	if needed {
		return "Needed by unfinished work", nil
	}

	// The record comes first, because a retry copies its result to the claim.
	kept, err = store.UpdateResult(ctx, store.Named(e.DB, opErase), now, func(tx *store.Tx) (string, error) {
		return e.eraseRecord(tx, store.S(g.ID), now), nil
	}, RecordKey(g.ID))
	if err != nil || kept != "" {
		return kept, err
	}
	if err := e.eraseQuotes(ctx, g); err != nil {
		return "", err
	}
	if e.KeyStore == nil || g.API == APIOnce {
		return "", nil
	}

	claim := Claims{Service: g.Service, Name: g.Name}.id(g.Scope)
	dropResult := func(row *claimRow) { row.response.Body = nil }
	return "", EraseRow(ctx, e.KeyStore, claims, dropResult, store.S(claim))
}

// parentMayReplay reports whether g has run inside work that may have another attempt. Without the
// result of g, that attempt could never get past it.
func (e Eraser) parentMayReplay(ctx context.Context, g *Guard) (bool, error) {
	if g.Scope.Parent == "" || g.API == APIStart {
		return false, nil
	}
	parent, err := ReadRecord(ctx, e.DB, g.Scope.Parent)
	if err != nil || parent == nil {
		return false, err
	}
	if parent.State == Released {
		return false, nil
	}
	return !parent.State.Final() || parent.SagaIsOpen() || parent.NeedsReview, nil
}

func (e Eraser) eraseRecord(tx *store.Tx, id store.Value, now time.Time) (kept string) {
	row := guards.Get(tx, id)
	if row == nil || row.guard.Tombstone() {
		return ""
	}

	// An operator or a failover may have reopened the operation since it was listed.
	g := &row.guard
	if reason := g.whyKept(e.Service, now); reason != "" {
		return reason
	}
	if g.Contested && conflicts.Get(tx, store.S(g.Service), id) != nil {
		return "With an open conflict"
	}

	g.Input = nil
	g.redactedInput = nil
	g.Result = g.RedactedResult
	g.Destination = ""
	guards.Put(tx, row)
	return ""
}

// eraseQuotes clears what the audit trail of g quotes from a provider.
func (e Eraser) eraseQuotes(ctx context.Context, g *Guard) error {
	if !g.Contested {
		return nil
	}
	trail, err := ListEvidence(ctx, e.DB, g.ID)
	if err != nil {
		return err
	}

	for _, entry := range trail {
		if entry.quotedAt.IsZero() {
			continue
		}
		if err := EraseRow(ctx, e.DB, evidences, (*Evidence).dropQuote, store.S(g.ID), store.S(entry.Name)); err != nil {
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
