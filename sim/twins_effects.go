package sim

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
)

// lateRows keeps the rows of running attempts where the attempts are: in memory.
type lateRows struct {
	*plainStore
	begun map[string]effect.BeginParams
}

// unwritten is the row as only its attempt knows it.
func (l *lateRows) unwritten(b effect.BeginParams) *effect.Guard {
	l.begun[b.Owner] = b
	l.record(b)
	g := l.guard(b.GuardID)
	delete(l.guards, b.GuardID)
	return g
}

func (l *lateRows) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	if b.Void {
		return l.plainStore.Begin(ctx, b)
	}
	c := l.live(b.Scope, b.Now)
	if c == nil {
		c = l.claim(b)
	}
	seen := l.seen(b.Scope, b.GuardID, b.Now)
	if c.Owner == b.Owner && c.State == effect.InProgress && seen.Guard == nil {
		seen.Guard = l.unwritten(b)
	}
	return seen, nil
}

func (l *lateRows) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	if !a.Insert || l.guards[a.GuardID] != nil || !l.adoptableClaim(a) {
		return l.plainStore.TakeOver(ctx, a)
	}
	l.adoptClaim(a)
	seen := l.seen(a.Scope, a.GuardID, a.Now)
	seen.Guard = l.unwritten(beginOf(a))
	return seen, nil
}

func (l *lateRows) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	if b, ok := l.begun[s.By]; ok && l.guards[s.ID] == nil {
		l.record(b)
	}
	return l.plainStore.Transition(ctx, s)
}

// anyOwnerCompletes has no fence.
func anyOwnerCompletes(stores *payments.Stores) {
	d := plain(stores)
	d.mayComplete = func(*effect.KeyRecord, effect.Completion) bool { return true }
	d.maySettle = func(g *effect.Guard, s effect.TransitionParams) bool { return s.Complete != nil || s.Moves(g) }
}

// blindly does not look at the row of a key that is somebody else's.
type blindly struct{ *plainStore }

func (b blindly) Begin(ctx context.Context, in effect.BeginParams) (effect.Seen, error) {
	seen, err := b.plainStore.Begin(ctx, in)
	if seen.Key != nil && seen.Key.State == effect.InProgress && seen.Key.Owner != in.Owner {
		seen.Guard = nil // not looked at
	}
	return seen, err
}

func (b blindly) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	if !a.Insert || !b.adoptableClaim(a) {
		return b.plainStore.TakeOver(ctx, a)
	}
	b.adoptClaim(a)
	b.record(beginOf(a))
	return b.seen(a.Scope, a.GuardID, a.Now), nil
}

// rolledBack records a failure when the commit of a success has no answer.
type rolledBack struct{ effect.Store }

func (r rolledBack) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	out, err := r.Store.Transition(ctx, s)
	if s.Complete == nil || s.To != effect.Succeeded || err == nil || retryproof.OutcomeOf(err) == retryproof.NotDone {
		return out, err
	}
	var text map[string]any
	if json.Unmarshal(s.Complete.Response.Body, &text) != nil {
		return out, err
	}
	text["state"] = "FAILED"
	body, _ := json.Marshal(text)
	done := *s.Complete
	done.Response = &effect.Response{Status: http.StatusPaymentRequired, Header: s.Complete.Response.Header, Body: body}
	s.To, s.Postings, s.Events, s.Row, s.Complete = effect.Failed, nil, nil, payments.Outcome{DeclineCode: "database_error"}, &done
	return r.Store.Transition(ctx, s)
}

// keyOfCharge names the charges of a process in its own way.
type keyOfCharge struct {
	payments.PSP
	key func(psp.ChargeRequest) string
}

func (k keyOfCharge) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	r.Key = k.key(r)
	return k.PSP.Charge(ctx, r)
}

// timedOut takes a charge without an answer for a declined one.
type timedOut struct{ payments.PSP }

func (t timedOut) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	c, err := t.PSP.Charge(ctx, r)
	if err != nil && retryproof.OutcomeOf(err) == retryproof.Unknown {
		return psp.Charge{Reference: r.Reference, Amount: r.Amount, Currency: r.Currency, State: psp.Declined, DeclineCode: "timeout"}, nil
	}
	return c, err
}

// freshRefunds gives every call of a refund a key of its own.
type freshRefunds struct {
	payments.PSP
	fresh entropy.Source
}

func (f freshRefunds) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	r.Key = entropy.Token(f.fresh)
	return f.PSP.Refund(ctx, r)
}
