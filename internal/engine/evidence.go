package engine

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// Evidence is an immutable entry in the audit trail of an operation.
type Evidence struct {
	GuardID core.ID
	Name    string // unique per operation; a second entry with the same name is ignored
	Kind    string
	Actor   string
	Detail  string
	At      time.Time
}

// The kinds of evidence.
const (
	EvidenceResolution = "resolution" // it decided the outcome
	EvidenceConflict   = "conflict"   // it contradicts the stored input or outcome
	EvidenceAlert      = "alert"      // recovery reported that it needs an operator
	EvidenceAction     = "action"     // an operator acted without deciding the outcome
)

// Size limits of evidence, in bytes.
const (
	maxEvidenceName   = 255
	maxEvidenceDetail = 2 << 10
)

// NewEvidence returns an entry that every store can hold, whatever text a provider has sent.
// name distinguishes entries of the same kind and may be empty.
func NewEvidence(kind, name, actor, detail string, at time.Time) *Evidence {
	if name != "" {
		name = " " + name
	}
	return &Evidence{
		Name:   clip.Name(kind+name, maxEvidenceName),
		Kind:   kind,
		Actor:  clip.Text(actor, maxEvidenceName),
		Detail: clip.Text(detail, maxEvidenceDetail),
		At:     at,
	}
}

// NewAction returns the evidence of an operator's action.
func NewAction(actor, detail string, at time.Time) *Evidence {
	return NewEvidence(EvidenceAction, at.UTC().Format(time.RFC3339Nano)+" "+actor, actor, detail, at)
}

// addEvidence stores e and reports whether it is new.
func addEvidence(tx *store.Tx, id core.ID, e *Evidence) bool {
	if e == nil || evidences.GetFresh(tx, store.S(id), store.S(e.Name)) != nil {
		return false
	}
	row := *e
	row.GuardID = id
	evidences.Put(tx, &row)
	return true
}

// maxEvidenceList bounds ListEvidence. An operation normally has fewer than ten entries.
const maxEvidenceList = 1000

// ListEvidence returns the audit trail of an operation, oldest first.
func ListEvidence(ctx context.Context, db store.DB, id core.ID) ([]*Evidence, error) {
	rows, err := evidences.Rows(ctx, db, store.List{Prefix: []store.Value{store.S(id)}, Limit: maxEvidenceList})
	slices.SortFunc(rows, func(a, b *Evidence) int {
		return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Name, b.Name))
	})
	return rows, err
}

// Conflict marks an operation whose conflict evidence an operator has not reviewed yet.
type Conflict struct {
	Service   string
	Operation string
	ID        core.ID
	Detail    string    // of the latest conflict
	At        time.Time // of the first one
}

// ListConflicts returns up to limit open conflicts of a service with IDs greater than after.
func ListConflicts(ctx context.Context, db store.DB, service string, after core.ID, limit int) ([]*Conflict, error) {
	list := store.List{Prefix: []store.Value{store.S(service)}, Limit: limit}
	if after != "" {
		list.After = []store.Value{store.S(service), store.S(after)}
	}
	return conflicts.Rows(ctx, db, list)
}

// DismissConflict closes a conflict and adds action to the audit trail. If the action is already there,
// it does nothing, because a conflict would then be a newer one.
func DismissConflict(ctx context.Context, db store.DB, service string, id core.ID, action *Evidence) error {
	return db.Update(ctx, store.Op{
		Name: "conflict.dismiss",
		Now:  action.At,
		Decide: func(tx *store.Tx) error {
			if !addEvidence(tx, id, action) {
				return nil
			}
			if conflicts.Get(tx, store.S(service), store.S(id)) == nil {
				return core.Reject(core.CodeNotFound, "the operation has no open conflict", nil)
			}
			conflicts.Delete(tx, store.S(service), store.S(id))
			return nil
		},
	})
}
