package sim

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments"
)

// meaningless shows every record as if it had the asker's meaning.
type meaningless struct{ effect.Store }

func (m meaningless) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	seen, err := m.Store.Begin(ctx, b)
	return sameMeaning(seen, b.Fingerprint), err
}

func (m meaningless) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	seen, err := m.Store.TakeOver(ctx, a)
	return sameMeaning(seen, a.Fingerprint), err
}

func sameMeaning(seen effect.Seen, f retryproof.Fingerprint) effect.Seen {
	if seen.Key != nil {
		seen.Key.Fingerprint = f
	}
	if seen.Guard != nil {
		seen.Guard.Fingerprint = f
	}
	return seen
}

// randomIDs names a payment when its key record is written. An attempt remembers
// the id that it was told.
type randomIDs struct {
	*plainStore
	drawn map[string]retryproof.ID
}

func (r *randomIDs) id(owner string, asked retryproof.ID) retryproof.ID {
	if id, ok := r.drawn[owner]; ok {
		return id
	}
	return asked
}

func (r *randomIDs) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	if b.Void {
		return r.plainStore.Begin(ctx, b)
	}
	b.GuardID = retryproof.Derive("pay", "random", b.Owner) // the token is random
	if c := r.live(b.Scope, b.Now); c != nil {
		b.GuardID = c.GuardID
	}
	r.drawn[b.Owner] = b.GuardID
	return r.plainStore.Begin(ctx, b)
}

func (r *randomIDs) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	a.GuardID = r.id(a.Owner, a.GuardID)
	return r.plainStore.TakeOver(ctx, a)
}

func (r *randomIDs) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	s.ID = r.id(s.By, s.ID)
	return r.plainStore.Transition(ctx, s)
}

func (r *randomIDs) Release(ctx context.Context, in effect.ReleaseParams) (bool, error) {
	in.GuardID = r.id(in.Owner, in.GuardID)
	return r.plainStore.Release(ctx, in)
}

func (r *randomIDs) Get(ctx context.Context, l effect.GetParams) (effect.Seen, error) {
	if c := r.live(l.Scope, l.Now); r.guards[l.GuardID] == nil && c != nil {
		l.GuardID = c.GuardID
	}
	return r.plainStore.Get(ctx, l)
}

// bytesForBytes stores a 202 as it was sent.
type bytesForBytes struct{ effect.Store }

func (b bytesForBytes) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	if s.Complete != nil && s.Complete.Response == nil {
		done := *s.Complete
		done.Response = b.processing(ctx, done.Scope, s.ID, s.Now)
		s.Complete = &done
	}
	return b.Store.Transition(ctx, s)
}

// processing is the 202 that the attempt sends.
func (b bytesForBytes) processing(ctx context.Context, scope retryproof.Scope, id retryproof.ID, now time.Time) *effect.Response {
	seen, err := b.Get(ctx, effect.GetParams{Scope: scope, GuardID: id, Now: now})
	if err != nil || seen.Guard == nil {
		return nil
	}
	p := seen.Guard.Row.(payments.Payment)
	body, err := json.Marshal(map[string]any{"id": p.ID, "state": "PROCESSING", "amount": p.Amount, "currency": p.Currency,
		"order_id": p.OrderID, "merchant_id": p.MerchantID, "payment_method": p.Method})
	must(err) // strings and an integer
	return &effect.Response{Status: http.StatusAccepted, Body: body, Header: map[string][]string{"Content-Type": {"application/json"}}}
}

// replicaLag is how far the replica is behind.
const replicaLag = 3 * time.Second

// replica remembers what the records were. Reads see what they were a while ago.
type replica struct {
	effect.Store
	was map[retryproof.Scope][]snapshot
}

type snapshot struct {
	at   time.Time
	seen effect.Seen
}

// note copies what the primary now has.
func (r *replica) note(ctx context.Context, scope retryproof.Scope, id retryproof.ID, now time.Time) {
	if seen, err := r.Store.Get(ctx, effect.GetParams{Scope: scope, GuardID: id, Now: now}); err == nil {
		r.was[scope] = append(r.was[scope], snapshot{now, seen})
	}
}

// old is what a read on the replica gives.
func (r *replica) old(scope retryproof.Scope, now time.Time) effect.Seen {
	var seen effect.Seen
	for _, s := range r.was[scope] {
		if !s.at.After(now.Add(-replicaLag)) {
			seen = s.seen
		}
	}
	if seen.Key.Expired(now) {
		return effect.Seen{}
	}
	return seen
}

func (r *replica) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	if seen := r.old(b.Scope, b.Now); seen.Key != nil {
		return seen, nil
	}
	seen, err := r.Store.Begin(ctx, b)
	r.note(ctx, b.Scope, b.GuardID, b.Now)
	return seen, err
}

func (r *replica) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	seen, err := r.Store.TakeOver(ctx, a)
	r.note(ctx, a.Scope, a.GuardID, a.Now)
	return seen, err
}

func (r *replica) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	out, err := r.Store.Transition(ctx, s)
	if out.Guard != nil {
		r.note(ctx, out.Guard.Scope, s.ID, s.Now)
	}
	return out, err
}

func (r *replica) Get(_ context.Context, l effect.GetParams) (effect.Seen, error) {
	return r.old(l.Scope, l.Now), nil
}
