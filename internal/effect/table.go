package effect

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// claimRow is a claim as it is kept. The row is also the name of its scope: it stays, emptied,
// as long as the scope has a guard, so that a scope can have one guard only.
type claimRow struct {
	scope  string
	claim  KeyRecord // without a State it is none
	answer []byte
	// guarded: the scope has the guard claim.GuardID in this database.
	guarded bool
	// prune is about when the claim expires: Keep after the end of the lease, or the expiry of one that had none.
	// It does not change when the claim is completed, which saves an index entry.
	prune time.Time
}

var claims = store.NewTable("legacy_keys", func(r *claimRow, c *store.Columns) {
	store.Text(c, "scope_id", &r.scope)
	c.Key()
	store.Text(c, "endpoint", &r.claim.Scope.Endpoint)
	store.Text(c, "caller", &r.claim.Scope.Caller)
	store.Text(c, "client_key", &r.claim.Scope.Key)
	c.Changes()
	store.Text(c, "guard_id", &r.claim.GuardID)
	store.Text(c, "fingerprint", &r.claim.Fingerprint)
	store.Text(c, "state", &r.claim.State)
	store.Text(c, "lease_owner", &r.claim.Owner)
	c.Time("lease_expires_at", &r.claim.Until)
	c.Time("expires_at", &r.claim.ExpiresAt)
	c.Bytes("response", &r.answer)
	c.Bool("guarded", &r.guarded)
	c.Time("prune_at", &r.prune)
}, store.Index{Name: "prune", By: []string{"prune_at"}}).Expires(store.Expiry{Index: "prune"}).EndedBy(pruneClaim)

func pruneClaim(tx *store.Tx, t *store.Table[claimRow], r *claimRow, now time.Time) bool {
	if r.claim.State == "" || r.claim.State != InProgress && !r.claim.Expired(now) {
		return false
	}
	r.end(tx, t)
	return true
}

// guardRow is a guard as it is kept.
type guardRow struct {
	guard Guard
	// due is when a resolver may have to look, until the guard is final: at the end of its lease,
	// or at NextAt when that is later.
	due time.Time
	// noted says that there is evidence about it, so that it is not released.
	noted bool
}

// Kind is a kind of effects: the table that keeps their guards, and what an application keeps
// and does with each. The zero Kind is none; see [NewKind].
type Kind struct {
	guards *store.Table[guardRow]
	rules  Rules
}

// Rules are an application's part in its effects. All of them run inside decisions: they may run
// again, and have no effect but through tx. The zero value keeps no business row.
type Rules struct {
	// Fixed maps the fields of the business row, Guard.Row, that never change to columns of the
	// guard's own row, and Changing the others. Defaults to none.
	Fixed, Changing func(g *Guard, c *store.Columns)
	// Merge takes what an operation brings, BeginParams.Row or TransitionParams.Row, into g.Row, or refuses it. A
	// voided guard brings nil. Defaults to refusing everything but nil.
	Merge func(g *Guard, row any) error
	// Changed joins the decision that inserts a guard (before is nil), moves it, or releases it
	// (after is nil), and may refuse that. Defaults to nothing.
	Changed func(tx *store.Tx, before, after *Guard) error
	// Indexes are further indexes of the table.
	Indexes []store.Index
}

// Generic are effects without a business row. Their guards keep Result.
var Generic = NewKind("guards", Rules{})

// NewKind declares a kind of effects with a table of its own.
func NewKind(table string, rules Rules) *Kind {
	if rules.Changed == nil {
		rules.Changed = func(*store.Tx, *Guard, *Guard) error { return nil }
	}
	columns := func(r *guardRow, c *store.Columns) {
		g := &r.guard
		store.Text(c, "id", &g.ID)
		c.Key()
		c.Installation(&g.Installation)
		store.Text(c, "client_key", &g.Scope.Key)
		store.Text(c, "caller", &g.Scope.Caller)
		store.Text(c, "endpoint", &g.Scope.Endpoint)
		store.Text(c, "fingerprint", &g.Fingerprint)
		c.Time("created_at", &g.CreatedAt)
		if rules.Fixed != nil {
			rules.Fixed(g, c)
		}
		c.Changes()
		store.Text(c, "state", &g.State)
		store.Text(c, "lease_owner", &g.Owner)
		c.Time("lease_expires_at", &g.Until)
		store.Text(c, "ran_by", &g.RanBy)
		store.Text(c, "changed_by", &g.ChangedBy)
		store.Int(c, "attempts", &g.Tries)
		c.Time("next_attempt_at", &g.NextAt)
		c.Time("updated_at", &g.UpdatedAt)
		c.Time("due_at", &r.due)
		c.Bool("noted", &r.noted)
		c.Bytes("result", &g.Result)
		if rules.Changing != nil {
			rules.Changing(g, c)
		}
	}
	due := store.Index{Name: "due", By: []string{"due_at"}}
	return &Kind{store.NewTable(table, columns, append([]store.Index{due}, rules.Indexes...)...), rules}
}

// Table is what a driver must know of the guards' table.
func (k *Kind) Table() *store.Schema { return k.guards.Schema }

// Get is a guard in a decision; nil when it is absent.
func (k *Kind) Get(tx *store.Tx, id core.ID) *Guard {
	return k.guards.Get(tx, store.S(id)).out()
}

// Update changes the business row of a guard in the decision of another effect. It reports
// whether the guard is there.
func (k *Kind) Update(tx *store.Tx, id core.ID, change func(g *Guard)) bool {
	v := k.guards.Get(tx, store.S(id))
	if v != nil {
		change(&v.guard)
		k.guards.Put(tx, v)
	}
	return v != nil
}

var evidences = store.NewTable("evidence", func(e *evidenceRow, c *store.Columns) {
	store.Text(c, "guard_table", &e.table)
	store.Text(c, "guard_id", &e.GuardID)
	store.Text(c, "name", &e.Name)
	c.Key()
	store.Text(c, "kind", &e.Kind)
	store.Text(c, "actor", &e.By)
	store.Text(c, "detail", &e.Seen)
	c.Time("at", &e.At)
})

// evidenceRow is evidence as it is kept. The table is part of the key: an application names the
// ids of its generic guards itself, so that one could be another kind's.
type evidenceRow struct {
	table string
	Evidence
}

// Tables are those that effects of any kind need beside their guards'.
func Tables() []*store.Schema {
	return []*store.Schema{claims.Schema, Generic.Table(), evidences.Schema}
}

// storedAnswer is an answer as JSON. A header need not be UTF-8, which JSON would spoil: one
// whose name or values are not is kept as bytes.
type storedAnswer struct {
	Response
	RawHeader []rawHeader `json:"raw_header,omitempty"`
}

type rawHeader struct {
	Name   []byte   `json:"name"`
	Values [][]byte `json:"values"`
}

// encodeAnswer is the stored form of an answer: the same bytes for the same answer; nil for nil.
func encodeAnswer(a *Response) ([]byte, error) {
	if a == nil {
		return nil, nil
	}
	stored := storedAnswer{Response: *a}
	for name, values := range a.Header { // order: they are sorted, and JSON sorts the others
		if utf8.ValidString(name) && !slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			continue
		}
		if stored.RawHeader == nil {
			stored.Header = maps.Clone(a.Header)
		}
		delete(stored.Header, name)
		raw := rawHeader{Name: []byte(name)}
		for _, v := range values {
			raw.Values = append(raw.Values, []byte(v))
		}
		stored.RawHeader = append(stored.RawHeader, raw)
	}
	slices.SortFunc(stored.RawHeader, func(a, b rawHeader) int { return bytes.Compare(a.Name, b.Name) })
	b, err := json.Marshal(stored)
	if err != nil {
		return nil, store.Invalid("the answer cannot be stored as JSON")
	}
	return b, nil
}

// decodeAnswer reads encodeAnswer's form.
func decodeAnswer(b []byte) (*Response, error) {
	var stored storedAnswer
	if err := json.Unmarshal(b, &stored); err != nil {
		return nil, fmt.Errorf("a stored answer is broken: %w", err)
	}
	a := stored.Response
	for _, raw := range stored.RawHeader {
		if a.Header == nil {
			a.Header = map[string][]string{}
		}
		for _, v := range raw.Values {
			a.Header[string(raw.Name)] = append(a.Header[string(raw.Name)], string(v))
		}
	}
	return &a, nil
}
