package engine

import (
	"bytes"
	"time"

	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// pair gives access to the two records of one operation, its [Claim] and its [Guard], within a
// transaction. Each is read on first use.
type pair struct {
	tx      *store.Tx
	records Records
	name    string // primary key of the operation's row in the claims table
	id      retrytype.ID
	now     time.Time

	row        *claimRow
	rowKnown   bool
	guard      *guardRow
	guardKnown bool

	hooked *Guard // the guard that this transaction inserted or deleted, to be passed to the [Hook]
}

func (p *pair) getRow() *claimRow {
	if !p.rowKnown {
		p.row, p.rowKnown = claims.GetFresh(p.tx, store.S(p.name)), true
	}
	return p.row
}

func (p *pair) getGuard() *guardRow {
	if p.guardKnown {
		return p.guard
	}

	if p.name != "" && p.getRow() == nil {
		// A scope without a claim row is almost certainly new, so skip the read.
		p.guard = guards.GetFresh(p.tx, store.S(p.id))
	} else {
		p.guard = guards.Get(p.tx, store.S(p.id))
	}
	p.guardKnown = true
	return p.guard
}

// claim returns the operation's [Claim], or nil if it is absent or expired.
func (p *pair) claim() *Claim { return p.getRow().live(p.now) }

func (r *claimRow) live(now time.Time) *Claim {
	if r == nil || r.claim.State == "" || r.claim.Expired(now) {
		return nil
	}
	c := r.claim
	if r.response.State != "" {
		c.Response = new(r.response)
	}
	return &c
}

// end removes the [Claim] from the row r. If a [Guard] exists for the same idempotency key, the
// emptied row remains and maps the key to that guard; otherwise the row is deleted.
func (r *claimRow) end(tx *store.Tx, t *store.Table[claimRow]) {
	if !r.guarded {
		t.Delete(tx, store.S(r.scope))
		return
	}
	r.claim = Claim{Scope: r.claim.Scope, GuardID: r.claim.GuardID}
	r.response, r.prune = Response{}, time.Time{}
	t.Put(tx, r)
}

func (g *guardRow) out() *Guard {
	if g == nil {
		return nil
	}
	return new(g.guard)
}

// snapshot returns the operation's [Claim] and [Guard]. It skips reading the guard if the claim
// already holds the result for a request with this fingerprint.
func (p *pair) snapshot(fingerprint retrytype.Fingerprint) Snapshot {
	c := p.claim()
	if c != nil && c.Response != nil && c.GuardID == p.id && c.Fingerprint.Same(fingerprint) {
		return Snapshot{Key: c}
	}
	return Snapshot{Key: c, Guard: p.getGuard().out()}
}

// putClaim writes c, a [Claim] without a result. If its row already refers to a [Guard], that
// reference is kept. keep is how long an unfinished claim is retained after its lease ends.
func (p *pair) putClaim(c Claim, keep time.Duration) {
	row := &claimRow{scope: p.name, claim: c, prune: c.ExpiresAt}
	if c.State == InProgress {
		row.prune = c.Until.Add(keep)
	}
	if old := p.getRow(); old != nil && old.guarded {
		row.guarded, row.claim.GuardID = true, old.claim.GuardID
	}
	p.row = row
	claims.Put(p.tx, row)
}

var (
	errOtherID = store.Invalid("this idempotency key is recorded under another operation ID; Operation.ID must never change")
	errIDTaken = store.Invalid("another operation already has this ID; Operation.ID must be unique in the database")
)

// ensureGuard inserts the operation's [Guard] unless it exists. It fails if the guard's ID belongs
// to another service or operation name, or if the idempotency key is recorded under another
// operation ID.
func (p *pair) ensureGuard(b BeginParams) error {
	if existing := p.getGuard(); existing != nil {
		if !p.records.owns(existing) {
			return errIDTaken
		}
		return nil
	}

	switch row := p.getRow(); {
	case row == nil:
		p.row = &claimRow{scope: p.name, claim: Claim{Scope: b.Scope}}
	case row.guarded && row.claim.GuardID != p.id:
		return errOtherID
	}
	p.row.guarded, p.row.claim.GuardID = true, p.id
	claims.Put(p.tx, p.row)

	g := newGuard(b)
	g.Timeout, g.KeyFormat = p.records.Timeout, p.records.KeyFormat
	g.Installation, g.Service, g.Name = p.records.DB.ID(), p.records.Service, p.records.Name
	p.putGuard(&guardRow{guard: g})
	p.hooked = &p.guard.guard
	return nil
}

// putGuard writes a [Guard] and updates the index columns by which recovery finds it when it is
// due.
func (p *pair) putGuard(row *guardRow) {
	row.queue, row.due = nil, time.Time{}
	if g := &row.guard; !g.State.Final() {
		row.queue, row.due = []byte(p.records.queue()), g.Until
		if g.NextAt.After(g.Until) {
			row.due = g.NextAt
		}
	}
	p.guard = row
	guards.Put(p.tx, row)
}

// takeOver transfers the operation's [Guard] to a.Owner, or inserts it if it is absent and a.Insert
// is set. It reports whether the takeover was allowed, and does not transfer the [Claim].
func (p *pair) takeOver(a TakeOverParams) (allowed bool, err error) {
	row := p.getGuard()
	if row == nil {
		if !a.Insert {
			return false, nil
		}
		return true, p.ensureGuard(a.BeginParams)
	}

	next, allowed := takeOverGuard(row.guard, a)
	if next != nil {
		p.putGuard(&guardRow{guard: *next, noted: row.noted})
	}
	return allowed, nil
}

func (p *pair) transition(s TransitionParams) (out TransitionResult) {
	row := p.getGuard()
	if !p.records.owns(row) {
		// Do not record s.Inbox either, so that a redelivery of the message can still be applied.
		return out
	}

	out.Repeat = s.Inbox != nil && !inbox.Once(p.tx, *s.Inbox)
	out.Moved = !out.Repeat && s.Moves(&row.guard)
	if s.Note != nil {
		out.Note = s.Note(&row.guard)
		out.Noted = p.note(out.Note)
	}

	if out.Moved {
		p.note(s.Evidence)
		row.guard.move(s)
		if s.To.Final() && p.records.Retention > 0 {
			row.prune = p.now.Add(p.records.Retention)
			row.guard.ExpiresAt = row.prune
		}
		if len(row.guard.Result) > maxSmallResult {
			row.prune = s.Now.Add(s.Keep)
		}
		if s.Complete != nil {
			p.complete(s.Complete.from(&row.guard))
		}
	}
	row.guard.Halted = row.guard.Halted || s.Halt
	if saved := row.guard.saveReply(s); saved || s.Halt || out.Moved || out.Noted {
		p.putGuard(row)
	}

	out.Guard = row.out()
	return out
}

// note adds e to the operation's audit trail and reports whether it is new. A new entry that
// contradicts the operation's record also opens a [Conflict] in the same transaction, so a crash
// cannot hide it from operators.
func (p *pair) note(e *Evidence) bool {
	if !addEvidence(p.tx, p.id, e) {
		return false
	}

	p.guard.noted = true
	if e.Kind == EvidenceConflict {
		conflicts.Put(p.tx, &Conflict{
			Service:   p.records.Service,
			Operation: p.records.Name,
			ID:        p.id,
			Detail:    e.Detail,
			At:        e.At,
		})
	}
	return true
}

// complete marks the [Claim] of c.Owner COMPLETE and stores c.Response in it. It reports false if
// the claim is missing, belongs to another owner or already holds a different result.
func (p *pair) complete(c Completion) bool {
	row := p.getRow()
	if row == nil || row.claim.Owner != c.Owner || row.claim.State != InProgress && row.claim.State != Complete {
		return false
	}

	var next Response
	if c.Response != nil {
		next = *c.Response
	}
	if row.response.State != "" && row.response.State != next.State {
		// Under [Strong], an owner caches the state before its commit step runs, and reports an
		// unknown outcome if that step fails. That is accepted, but the cached state is kept.
		return next.State == "" && row.response.Body == nil
	}
	if row.response.Body != nil {
		// Already final, possibly by an earlier try of this call that was not acknowledged.
		return next.Body == nil || bytes.Equal(row.response.Body, next.Body)
	}

	row.claim.State, row.claim.ExpiresAt, row.response = Complete, c.ExpiresAt, next
	claims.Put(p.tx, row)
	return true
}

// releaseGuard deletes the [Guard] if it is PENDING, held by l.Owner and has an empty audit trail.
// It reports whether the guard is now absent.
func (p *pair) releaseGuard(l ReleaseParams) bool {
	g := p.getGuard()
	if g == nil || g.guard.State != Pending || g.guard.Owner != l.Owner || g.noted {
		return g == nil
	}
	guards.Delete(p.tx, store.S(p.id))
	p.hooked = &g.guard

	row := claims.Get(p.tx, store.S(p.records.claimID(g.guard.Scope)))
	if row != nil && row.guarded && row.claim.GuardID == p.id {
		row.guarded = false
		claims.Put(p.tx, row)
		if row.claim.State == "" {
			row.end(p.tx, claims)
		}
	}
	p.rowKnown = false
	return true
}

// releaseClaim removes the [Claim] if l.Owner holds it. If l.Until is set and no other request
// holds the idempotency key, it leaves a RELEASED tombstone, so that delayed writes of l.Owner have
// no effect.
func (p *pair) releaseClaim(l ReleaseParams) {
	row := p.getRow()
	own := row != nil && heldBy(&row.claim, l.Owner)
	if l.Until.IsZero() {
		if own {
			row.end(p.tx, claims)
		}
		return
	}

	if c := p.claim(); c == nil || c.State == Released || own {
		p.putClaim(Claim{
			Scope:     l.Scope,
			GuardID:   l.GuardID,
			State:     Released,
			Owner:     l.Owner,
			ExpiresAt: micro(l.Until),
		}, 0)
	}
}
