package engine

import (
	"time"

	"github.com/retryproof/retryproof/store"
)

// Tables returns the tables that hold the records of operations and of retryproof.Once calls.
func Tables() []*store.Schema {
	return []*store.Schema{OnceKeys.Schema, claims.Schema, guards.Schema, evidences.Schema, conflicts.Schema}
}

// claimRow is the database row of a [Claim]. After the claim expires, the emptied row remains for
// as long as its scope (endpoint, caller and key) has a [Guard]. That enforces one guard per scope.
type claimRow struct {
	scope    string
	claim    Claim    // State is empty if the row holds no claim; Response is stored separately
	response Response // the operation's cached result; State is empty if there is none
	guarded  bool     // the [Guard] with the ID claim.GuardID exists in this database

	// prune is when the claim is due for cleanup, which is roughly when it expires. Completing the
	// claim does not change this time, which saves an index update.
	prune time.Time
}

var claims = store.NewTable("operation_claims", claimColumns, store.Index{Name: "prune", By: []string{"prune_at"}}).
	Expires(store.Expiry{Index: "prune"}).
	EndedBy(pruneClaim)

func claimColumns(r *claimRow, c *store.Columns) {
	store.Text(c, "scope_id", &r.scope)
	c.Key()
	store.Text(c, "endpoint", &r.claim.Scope.Endpoint)
	store.Text(c, "caller", &r.claim.Scope.Caller)
	store.Text(c, "idempotency_key", &r.claim.Scope.Key)

	c.Changes()
	store.Text(c, "operation_id", &r.claim.GuardID)
	store.Text(c, "fingerprint", &r.claim.Fingerprint)
	store.Text(c, "state", &r.claim.State)
	store.Text(c, "lease_owner", &r.claim.Owner)
	c.Time("lease_expires_at", &r.claim.Until)
	c.Time("expires_at", &r.claim.ExpiresAt)
	store.Text(c, "result_state", &r.response.State)
	c.Bytes("result", &r.response.Body)
	c.Bool("guarded", &r.guarded)
	c.Time("prune_at", &r.prune)
}

func pruneClaim(tx *store.Tx, t *store.Table[claimRow], r *claimRow, now time.Time) bool {
	if r.claim.State == "" || r.claim.State != InProgress && !r.claim.Expired(now) {
		return false
	}
	r.end(tx, t)
	return true
}

// guardRow is the database row of a [Guard], with the columns that index it for recovery and
// cleanup.
type guardRow struct {
	guard Guard

	// queue ("service/operation") and due (the time of the next recovery attempt) form an index of
	// unfinished operations, so that a [Resolver] scans only those with its service and operation
	// name. Both are NULL once the state is final.
	queue []byte
	due   time.Time

	noted bool      // the operation has audit trail entries, so its [Guard] must not be deleted
	prune time.Time // when cleanup next deletes an oversized result or the expired input and result
}

// maxSmallResult is the size in bytes of the largest result that a [Guard] keeps for the full
// Records.Retention period. A larger result is kept only for Config.ResponseTTL.
const maxSmallResult = 8 << 10

var guards = store.NewTable("operations", guardColumns,
	store.Index{Name: "due", By: []string{"recovery_queue", "due_at"}},
	store.Index{Name: "prune", By: []string{"prune_at"}},
).Expires(store.Expiry{Index: "prune"}).EndedBy(pruneResult)

func guardColumns(r *guardRow, c *store.Columns) {
	g := &r.guard
	store.Text(c, "id", &g.ID)
	c.Key()
	c.Installation(&g.Installation)
	store.Text(c, "service", &g.Service)
	store.Text(c, "name", &g.Name)
	store.Text(c, "endpoint", &g.Scope.Endpoint)
	store.Text(c, "caller", &g.Scope.Caller)
	store.Text(c, "idempotency_key", &g.Scope.Key)
	store.Text(c, "fingerprint", &g.Fingerprint)
	c.Time("created_at", &g.CreatedAt)
	store.Int(c, "timeout_ns", &g.Timeout)
	store.Text(c, "key_format", &g.KeyFormat)

	c.Changes()
	c.Bytes("input", &g.Input)
	store.Text(c, "state", &g.State)
	store.Text(c, "lease_owner", &g.Owner)
	c.Time("lease_expires_at", &g.Until)
	store.Text(c, "ran_by", &g.RanBy)
	store.Text(c, "changed_by", &g.ChangedBy)
	store.Int(c, "attempts", &g.Tries)
	c.Time("next_attempt_at", &g.NextAt)
	c.Time("wait_until", &g.WaitUntil)
	c.Time("updated_at", &g.UpdatedAt)
	c.Bytes("recovery_queue", &r.queue)
	c.Time("due_at", &r.due)
	c.Bool("halted", &g.Halted)
	c.Bool("has_evidence", &r.noted)
	store.Text(c, "reference", &g.Reference)
	c.Bytes("saved_reply", &g.SavedReply)
	store.Text(c, "saved_state", &g.SavedState)
	c.Bytes("result", &g.Result)
	store.Text(c, "last_error", &g.LastError)
	c.Time("expires_at", &g.ExpiresAt)
	c.Time("prune_at", &r.prune)
}

func pruneResult(tx *store.Tx, t *store.Table[guardRow], r *guardRow, now time.Time) bool {
	r.guard.Result, r.prune = nil, r.guard.ExpiresAt
	if !r.prune.IsZero() && !r.prune.After(now) {
		r.clear()
	}
	t.Put(tx, r)
	return true
}

var evidences = store.NewTable("operation_evidence", func(e *Evidence, c *store.Columns) {
	store.Text(c, "operation_id", &e.GuardID)
	store.Text(c, "name", &e.Name)
	c.Key()
	store.Text(c, "kind", &e.Kind)
	store.Text(c, "actor", &e.Actor)
	c.Time("created_at", &e.At)

	c.Changes()
	store.Text(c, "detail", &e.Detail)
	c.Time("quoted_at", &e.quotedAt)
}, store.Index{Name: "quotes", By: []string{"quoted_at"}}).
	Expires(store.Expiry{Index: "quotes", After: QuoteRetention}).
	EndedBy(clearQuote)

var conflicts = store.NewTable("conflicts", func(r *Conflict, c *store.Columns) {
	store.Text(c, "service", &r.Service)
	store.Text(c, "operation_id", &r.ID)
	c.Key()
	store.Text(c, "operation", &r.Operation)
	c.Time("created_at", &r.At)

	c.Changes()
	store.Text(c, "detail", &r.Detail)
})
