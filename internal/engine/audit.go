package engine

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Evidence is an entry in the audit trail of an operation. It is permanent, except with
// Record.NoTombstone: unless it is a conflict, it is then deleted with the record that it has ended, or
// else after [QuoteRetention].
type Evidence struct {
	RecordID retrytype.ID
	Name     string // deduplicates an operation's audit trail: a second entry with this name is ignored
	Kind     string
	Actor    string
	Detail   string
	At       time.Time

	quotedAt time.Time // [QuoteRetention] after this, Detail is cleared or the entry expires; may be zero
}

// QuoteRetention is how long audit records keep text from a provider or from the application, which
// may contain personal data.
const QuoteRetention = 90 * 24 * time.Hour

func (e *Evidence) dropQuote() { e.Detail, e.quotedAt = "", time.Time{} }

// clearQuote handles an audit trail entry whose [QuoteRetention] has passed. A conflict loses its
// detail, which may quote personal data. Any other entry is deleted. It reports that it has changed
// the row.
func clearQuote(tx *store.Tx, t *store.Table[Evidence], e *Evidence, _ time.Time) bool {
	if e.Kind != EvidenceConflict {
		// Only conflicts quote a provider. Any other entry is due because it expires, as its record
		// leaves no tombstone.
		t.Delete(tx, store.S(e.RecordID), store.S(e.Name))
		return true
	}
	e.dropQuote()
	t.Put(tx, e)
	return true
}

// The kinds of entries in an operation's audit trail, as stored in Evidence.Kind.
const (
	// EvidenceResolution is the kind of audit trail entry that records how the outcome was decided.
	EvidenceResolution = "resolution"
	// EvidenceConflict is the kind of audit trail entry that records an inconsistency for an
	// operator to review, such as a report that contradicts the operation's input or outcome.
	EvidenceConflict = "conflict"
	// EvidenceAlert is the kind of audit trail entry that records that recovery could not determine
	// the outcome and alerted an operator.
	EvidenceAlert = "alert"
	// EvidenceAction is the kind of audit trail entry for an operator's action that decides no
	// outcome, such as a retry.
	EvidenceAction = "action"
)

// Size limits, in bytes, of the text fields of an [Evidence] entry.
const (
	maxEvidenceName   = 255
	maxEvidenceDetail = 2 << 10
)

// NewEvidence returns an audit trail entry. Its text may come from a provider, so it is sanitized
// and truncated to fit every store. name distinguishes entries of the same kind and may be empty.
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

// NewAction returns the audit trail entry for an operator's action.
func NewAction(actor, detail string, at time.Time) *Evidence {
	return NewEvidence(EvidenceAction, at.UTC().Format(time.RFC3339Nano)+" "+actor, actor, detail, at)
}

// addEvidence adds e to the audit trail of the operation id. It reports false if e is nil or the
// trail already has an entry with the same name.
func addEvidence(tx *store.Tx, id retrytype.ID, e *Evidence) bool {
	if e == nil || evidences.GetFresh(tx, store.S(id), store.S(e.Name)) != nil {
		return false
	}
	row := *e
	row.RecordID = id
	if e.Kind == EvidenceConflict { // its detail may quote the provider; see [QuoteRetention]
		row.quotedAt = e.At
	}
	evidences.Put(tx, &row)
	return true
}

// maxEvidenceList is the most audit trail entries that [ListEvidence] returns. An operation
// normally has fewer than ten.
const maxEvidenceList = 1000

// ListEvidence returns the audit trail of an operation, oldest first.
func ListEvidence(ctx context.Context, db store.DB, id retrytype.ID) ([]*Evidence, error) {
	rows, err := evidences.Rows(ctx, db, store.List{Prefix: []store.Value{store.S(id)}, Limit: maxEvidenceList})
	slices.SortFunc(rows, func(a, b *Evidence) int {
		return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Name, b.Name))
	})
	return rows, err
}

// Conflict marks an operation for an operator's review, because evidence such as a provider's
// webhook contradicts its record. It is deleted when the operator dismisses it.
type Conflict struct {
	Service   string
	Operation string
	ID        retrytype.ID
	Detail    string    // describes the latest conflicting evidence
	At        time.Time // when the operation's first unreviewed conflict was recorded
}

// ListConflicts returns up to limit open conflicts of a service with IDs greater than after.
func ListConflicts(
	ctx context.Context, db store.DB, service string, after retrytype.ID, limit int,
) ([]*Conflict, error) {
	list := store.List{Prefix: []store.Value{store.S(service)}, Limit: limit}
	if after != "" {
		list.After = []store.Value{store.S(service), store.S(after)}
	}
	return conflicts.Rows(ctx, db, list)
}

// FindConflict returns the open conflict of an operation, or nil if it has none.
func FindConflict(ctx context.Context, db store.DB, service string, id retrytype.ID) (*Conflict, error) {
	return conflicts.Find(ctx, db, store.S(service), store.S(id))
}

// DismissConflict closes an operation's open [Conflict] and adds action, the record of the
// operator's dismissal, to its audit trail. If the trail already contains that record, this call is
// a retry and does nothing: any conflict that is open now was raised after the dismissal.
func DismissConflict(ctx context.Context, db store.DB, service string, id retrytype.ID, action *Evidence) error {
	return db.Update(ctx, store.Op{
		Name:  "conflict.dismiss",
		Now:   action.At,
		Reads: []store.Key{conflicts.At(store.S(service), store.S(id))},
		Decide: func(tx *store.Tx) error {
			if !addEvidence(tx, id, action) {
				return nil
			}
			if conflicts.Get(tx, store.S(service), store.S(id)) == nil {
				return retrytype.Reject(retrytype.CodeNotFound,
					"the operation has no open conflict to dismiss", nil)
			}
			conflicts.Delete(tx, store.S(service), store.S(id))
			return nil
		},
	})
}
