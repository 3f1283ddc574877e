package effect

import (
	"bytes"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// Records keep the claims and guards of one kind of effects in a database, or in a transaction
// of yours. They are the Store of effects, and its two halves, Keys and Guards.
type Records struct {
	db   store.DB
	kind *Kind
}

var (
	_ Store  = Records{}
	_ Keys   = Records{}
	_ Guards = Records{}
)

// In gives the records of Generic effects in a database, or in a transaction of yours.
func In(db store.DB) Records { return Generic.In(db) }

// In gives the records of a kind.
func (k *Kind) In(db store.DB) Records { return Records{db, k} }

// Finish ends an attempt's effect in the transaction that the records are of; see
// Attempt.FinishWith.
func (r Records) Finish(ctx context.Context, a *Attempt, f Finish) error {
	return a.FinishWith(ctx, f, r.Transition)
}

// pair is what one operation sees of an effect: each record is read when it is asked for.
type pair struct {
	tx    *store.Tx
	kind  *Kind
	scope core.Scope
	name  string // the scope's
	id    core.ID
	now   time.Time
	// row is the scope's and guard the effect's, once they were asked for.
	row        *claimRow
	guard      *guardRow
	rowKnown   bool
	guardKnown bool
}

func (r Records) pair(tx *store.Tx, s core.Scope, name string, id core.ID, now time.Time) *pair {
	return &pair{tx: tx, kind: r.kind, scope: s, name: name, id: id, now: micro(now)}
}

func (r Records) guardKey(id core.ID) store.Key { return r.kind.guards.At(store.S(id)) }

func claimKey(name string) store.Key { return claims.At(store.S(name)) }

// getRow is the scope's row, of which most are new.
func (p *pair) getRow() *claimRow {
	if !p.rowKnown {
		p.row, p.rowKnown = claims.GetFresh(p.tx, store.S(p.name)), true
	}
	return p.row
}

// getGuard does not look for the guard of a scope that nobody has named: it is most likely absent.
func (p *pair) getGuard() *guardRow {
	if !p.guardKnown {
		if p.name != "" && p.getRow() == nil {
			p.guard = p.kind.guards.GetFresh(p.tx, store.S(p.id))
		} else {
			p.guard = p.kind.guards.Get(p.tx, store.S(p.id))
		}
		p.guardKnown = true
	}
	return p.guard
}

// claim is nil when it is absent or has expired.
func (p *pair) claim() (*KeyRecord, error) { return p.getRow().live(p.now) }

func (r *claimRow) live(now time.Time) (*KeyRecord, error) {
	if r == nil || r.claim.State == "" || r.claim.Expired(now) {
		return nil, nil
	}
	if r.claim.Response == nil && r.answer != nil {
		var err error
		if r.claim.Response, err = decodeAnswer(r.answer); err != nil {
			return nil, err
		}
	}
	c := r.claim
	return &c, nil
}

func (g *guardRow) out() *Guard {
	if g == nil {
		return nil
	}
	out := g.guard
	return &out
}

// seen leaves the guard out when the claim has the final answer to what is asked.
func (p *pair) seen(asked core.Fingerprint) (Seen, error) {
	c, err := p.claim()
	if c != nil && c.Response != nil && c.Response.State != "" && c.GuardID == p.id && c.Fingerprint.Same(asked) {
		return Seen{Key: c}, err
	}
	return Seen{Key: c, Guard: p.getGuard().out()}, err
}

// put writes the claim into its scope's row. The guard that the scope has stays named there.
func (p *pair) put(c KeyRecord, keep time.Duration) error {
	answer, err := encodeAnswer(c.Response)
	row := &claimRow{scope: p.name, claim: c, answer: answer}
	if row.prune = c.ExpiresAt; c.State == InProgress {
		row.prune = c.Until.Add(keep)
	}
	if old := p.getRow(); old != nil && old.guarded {
		row.guarded, row.claim.GuardID = true, old.claim.GuardID
	}
	p.row = row
	claims.Put(p.tx, row)
	return err
}

// end ends the claim. Its row stays for the guard's name, or goes.
func (r *claimRow) end(tx *store.Tx, t *store.Table[claimRow]) {
	if !r.guarded {
		t.Delete(tx, store.S(r.scope))
		return
	}
	r.claim = KeyRecord{Scope: r.claim.Scope, GuardID: r.claim.GuardID}
	r.answer, r.prune = nil, time.Time{}
	t.Put(tx, r)
}

var errOtherID = store.Invalid("this scope is recorded under another id")

// record inserts the guard that b asks for, unless its scope has one with another id.
func (p *pair) record(b BeginParams) error {
	row := p.getRow()
	switch {
	case row == nil:
		row = &claimRow{scope: p.name, claim: KeyRecord{Scope: p.scope}}
	case row.guarded && row.claim.GuardID != p.id:
		return errOtherID
	}
	row.guarded, row.claim.GuardID = true, p.id
	p.row = row
	claims.Put(p.tx, row)
	g := newGuard(b)
	g.Installation = p.tx.Installation()
	if b.Void {
		b.Row = nil
	}
	if err := p.kind.merge(&g, b.Row); err != nil {
		return err
	}
	return p.write(&guardRow{guard: g})
}

func (k *Kind) merge(g *Guard, row any) error {
	if k.rules.Merge != nil {
		return k.rules.Merge(g, row)
	}
	if row != nil {
		return store.Invalid("effects of this kind keep no business row")
	}
	return nil
}

// write puts a guard, with what its application does then.
func (p *pair) write(after *guardRow) error {
	after.due = time.Time{}
	if g := after.guard; !g.State.Final() {
		if after.due = g.Until; g.NextAt.After(g.Until) {
			after.due = g.NextAt
		}
	}
	before := p.getGuard()
	p.guard = after
	p.kind.guards.Put(p.tx, after)
	return p.kind.rules.Changed(p.tx, before.out(), after.out())
}

// Begin implements Store.
func (r Records) Begin(ctx context.Context, b BeginParams) (Seen, error) {
	if err := b.Check(); err != nil {
		return Seen{}, err
	}
	name := string(b.Scope.ID())
	return store.UpdateResult(ctx, r.db, b.Now, func(tx *store.Tx) (Seen, error) {
		p := r.pair(tx, b.Scope, name, b.GuardID, b.Now)
		c, err := p.claim()
		if err != nil {
			return Seen{}, err
		}
		if c != nil && !b.Void && !mine(c, b.Owner) {
			return p.seen(b.Fingerprint)
		}
		if c != nil && c.State == Complete && !p.row.guarded { // it was done without a guard, see Whole, and cannot be voided
			if c.GuardID != b.GuardID {
				return Seen{}, errOtherID
			}
			return Seen{Key: c}, nil
		}
		if p.getGuard() == nil {
			if err := p.record(b); err != nil {
				return Seen{}, err
			}
		}
		if c == nil && (!b.Void || p.guard.guard.State == Void) {
			if err := p.put(newClaim(b), b.Keep); err != nil {
				return Seen{}, err
			}
		}
		return p.seen(b.Fingerprint)
	}, claimKey(name))
}

// TakeOver implements Store.
func (r Records) TakeOver(ctx context.Context, a TakeOverParams) (Seen, error) {
	if err := a.Check(); err != nil {
		return Seen{}, err
	}
	name := string(a.Scope.ID())
	return store.UpdateResult(ctx, r.db, a.Now, func(tx *store.Tx) (Seen, error) {
		p := r.pair(tx, a.Scope, name, a.GuardID, a.Now)
		var claim *KeyRecord
		if !a.GuardOnly {
			c, err := p.claim()
			if err != nil {
				return Seen{}, err
			}
			var allowed bool
			if claim, allowed = takeOverClaim(c, a); !allowed {
				return p.seen(a.Fingerprint)
			}
		}
		allowed, err := p.takeOver(a)
		if err == nil && allowed && claim != nil {
			err = p.put(*claim, a.Keep)
		}
		if err != nil {
			return Seen{}, err
		}
		return p.seen(a.Fingerprint)
	}, claimKey(name), r.guardKey(a.GuardID))
}

// takeOver is the guard's part of a takeover.
func (p *pair) takeOver(a TakeOverParams) (allowed bool, err error) {
	g := p.getGuard()
	if g == nil {
		if !a.Insert {
			return false, nil
		}
		return true, p.record(a.begin())
	}
	next, allowed := takeOverGuard(g.guard, a)
	if next == nil {
		return allowed, nil
	}
	return true, p.write(&guardRow{guard: *next, noted: g.noted})
}

// Transition implements Store.
func (r Records) Transition(ctx context.Context, s TransitionParams) (TransitionResult, error) {
	if err := s.Check(); err != nil {
		return TransitionResult{}, err
	}
	s.Result = bytes.Clone(s.Result)
	reads := []store.Key{r.guardKey(s.ID)}
	name := ""
	if s.Complete != nil {
		name = string(s.Complete.Scope.ID())
		reads = append(reads, claimKey(name))
	}
	return store.UpdateResult(ctx, r.db, s.Now, func(tx *store.Tx) (TransitionResult, error) { return r.transition(tx, s, name) }, reads...)
}

func (r Records) transition(tx *store.Tx, s TransitionParams, name string) (out TransitionResult, err error) {
	p := r.pair(tx, core.Scope{}, "", s.ID, s.Now)
	g := p.getGuard()
	out.Guard = g.out()
	if s.Inbox != nil && !inbox.Once(tx, *s.Inbox, s.Now) {
		out.Repeat = true
		return out, nil
	}
	if g == nil {
		return out, nil
	}
	next := *g
	if s.Row != nil {
		if err := r.kind.merge(&next.guard, s.Row); err != nil {
			return out, err // also when it would not move
		}
	}
	out.Noted = next.keep(p, s.Note)
	if out.Moved = s.Moves(&g.guard); !out.Moved {
		if next.guard = g.guard; next.noted != g.noted {
			r.kind.guards.Put(tx, &next)
		}
		return out, nil
	}
	next.keep(p, s.Evidence)
	next.guard.move(s)
	if err := p.write(&next); err != nil {
		return out, err
	}
	out.Guard = next.out()
	if err := ledger.Post(tx, s.Postings, s.Now); err != nil {
		return out, err
	}
	outbox.Publish(tx, s.Events...)
	if s.Complete != nil {
		out.Completed, err = complete(tx, *s.Complete, name)
	}
	return out, err
}

// keep notes evidence about the guard, and reports whether it is new.
func (g *guardRow) keep(p *pair, e *Evidence) bool {
	if e == nil || evidences.GetFresh(p.tx, store.S(p.kind.guards.Name), store.S(p.id), store.S(e.Name)) != nil {
		return false
	}
	kept := *e
	kept.GuardID = p.id
	evidences.Put(p.tx, &evidenceRow{p.kind.guards.Name, kept})
	g.noted = true
	return true
}

// Complete implements Store.
func (r Records) Complete(ctx context.Context, c Completion) (bool, error) {
	name := string(c.Scope.ID())
	return store.UpdateResult(ctx, r.db, time.Time{}, func(tx *store.Tx) (bool, error) { return complete(tx, c, name) }, claimKey(name))
}

func complete(tx *store.Tx, done Completion, name string) (bool, error) {
	row := claims.Get(tx, store.S(name))
	if row == nil || row.claim.State == "" || row.claim.Owner != done.Owner {
		return false, nil
	}
	answer, err := encodeAnswer(done.Response)
	if err != nil {
		return false, err
	}
	if row.claim.State != InProgress && (row.claim.State != Complete || row.answer != nil) { // final; perhaps by this very call, whose answer was lost
		return row.claim.State == Complete && answer != nil && bytes.Equal(row.answer, answer), nil
	}
	row.claim.State, row.answer, row.claim.ExpiresAt = Complete, answer, done.ExpiresAt
	claims.Put(tx, row)
	return true, nil
}

// Release implements Store.
func (r Records) Release(ctx context.Context, l ReleaseParams) (bool, error) {
	name := string(l.Scope.ID())
	return store.UpdateResult(ctx, r.db, l.Now, func(tx *store.Tx) (bool, error) {
		p := r.pair(tx, l.Scope, name, l.GuardID, l.Now)
		gone, err := p.release(l)
		if err != nil {
			return false, err
		}
		if !gone {
			l.Until = time.Time{}
		}
		return gone, p.releaseClaim(l)
	}, claimKey(name), r.guardKey(l.GuardID))
}

// release deletes the guard if it is the owner's, and reports whether there is none.
func (p *pair) release(l ReleaseParams) (bool, error) {
	g := p.getGuard()
	if g == nil || g.guard.State != Pending || g.guard.Owner != l.Owner || g.noted {
		return g == nil, nil
	}
	p.kind.guards.Delete(p.tx, store.S(p.id))
	if row := claims.Get(p.tx, store.S(g.guard.Scope.ID())); row != nil && row.guarded && row.claim.GuardID == p.id {
		row.guarded = false
		if claims.Put(p.tx, row); row.claim.State == "" {
			row.end(p.tx, claims)
		}
	}
	p.rowKnown = false
	return true, p.kind.rules.Changed(p.tx, g.out(), nil)
}

// releaseClaim ends the claim if it is the owner's. With l.Until it leaves a mark that fences the
// owner, when nobody else has the key.
func (p *pair) releaseClaim(l ReleaseParams) error {
	row := p.getRow()
	own := row != nil && mine(&row.claim, l.Owner)
	if l.Until.IsZero() {
		if own {
			row.end(p.tx, claims)
		}
		return nil
	}
	if c, err := p.claim(); err != nil || c != nil && c.State != Released && !own {
		return err
	}
	return p.put(KeyRecord{Scope: l.Scope, GuardID: l.GuardID, State: Released, Owner: l.Owner, ExpiresAt: micro(l.Until)}, 0)
}

// Get implements Store.
func (r Records) Get(ctx context.Context, l GetParams) (Seen, error) {
	got, err := r.db.Read(ctx, claimKey(string(l.Scope.ID())), r.guardKey(l.GuardID))
	if err != nil {
		return Seen{}, err
	}
	c, err := claims.Decode(r.db.ID(), got[0]).live(micro(l.Now))
	return Seen{Key: c, Guard: r.kind.guards.Decode(r.db.ID(), got[1]).out()}, err
}
