package sim

import (
	"context"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
)

// stores puts a seam around every interface of the stores. The driver below is
// called with a context that never ends: a call that was sent runs to its end.
func (x *seam) stores(in payments.Stores) payments.Stores {
	both := ledgerSeam{x, in.Ledger, in.RefundList}
	return payments.Stores{
		Effects: effectSeam{x, in.Effects, false}, Due: dueSeam{x, in.Due}, Refunds: effectSeam{x, in.Refunds, true}, DueRefunds: dueSeam{x, in.DueRefunds},
		Outbox: outboxSeam{x, in.Outbox}, Inbox: inboxSeam{x, in.Inbox}, ParkedMessages: parkedSeam{x, in.ParkedMessages}, Notify: notifySeam{x, in.Notify},
		Sequences: versionSeam{x, in.Sequences}, Ledger: both, RefundList: both, Hops: hopSeam{x, in.Hops}, Identity: in.Identity, Totals: in.Totals,
		Prune: func(ctx context.Context, now time.Time, keep map[string]time.Duration) (int, error) {
			return call(x, ctx, "store", "prune", "", func() (int, error) { return in.Prune(background, now, keep) })
		},
	}
}

var background = context.Background()

type effectSeam struct {
	x  *seam
	in effect.Store
	// refunds says that it is the store of refunds.
	refunds bool
}

func (e effectSeam) Begin(ctx context.Context, b effect.BeginParams) (effect.Seen, error) {
	return call(e.x, ctx, "store", "begin", string(b.GuardID), func() (effect.Seen, error) {
		seen, err := e.in.Begin(background, b)
		if e.saw(seen, err); err == nil && b.Void && seen.Guard != nil && seen.Guard.State == effect.Void {
			a := e.x.w.audit
			a.becomes(a.factsOf(seen.Guard, e.refunds), effect.Void)
		}
		return seen, err
	})
}

// saw notes what became of a guard.
func (e effectSeam) saw(seen effect.Seen, err error) {
	if a := e.x.w.audit; err == nil && seen.Guard != nil {
		a.guarded(a.factsOf(seen.Guard, e.refunds), seen.Guard)
	}
}

func (e effectSeam) TakeOver(ctx context.Context, a effect.TakeOverParams) (effect.Seen, error) {
	return call(e.x, ctx, "store", "adopt", string(a.GuardID), func() (effect.Seen, error) {
		seen, err := e.in.TakeOver(background, a)
		e.saw(seen, err)
		return seen, err
	})
}

func (e effectSeam) Transition(ctx context.Context, s effect.TransitionParams) (effect.TransitionResult, error) {
	return call(e.x, ctx, "store", "settle "+string(s.To), string(s.ID), func() (effect.TransitionResult, error) {
		out, err := e.in.Transition(background, s)
		if err == nil && out.Guard != nil {
			a := e.x.w.audit
			a.settled(a.factsOf(out.Guard, e.refunds), s, out)
		}
		return out, err
	})
}

func (e effectSeam) Complete(ctx context.Context, c effect.Completion) (bool, error) {
	return call(e.x, ctx, "store", "complete", "", func() (bool, error) { return e.in.Complete(background, c) })
}

func (e effectSeam) Release(ctx context.Context, r effect.ReleaseParams) (bool, error) {
	return call(e.x, ctx, "store", "release", string(r.GuardID), func() (bool, error) {
		gone, err := e.in.Release(background, r)
		if err == nil && gone {
			e.x.w.audit.released(string(r.GuardID))
		}
		return gone, err
	})
}

func (e effectSeam) Get(ctx context.Context, l effect.GetParams) (effect.Seen, error) {
	return call(e.x, ctx, "store", "look", string(l.GuardID), func() (effect.Seen, error) { return e.in.Get(background, l) })
}

type dueSeam struct {
	x  *seam
	in resolve.Store
}

func (d dueSeam) Due(ctx context.Context, q resolve.Due) ([]effect.Guard, error) {
	return call(d.x, ctx, "store", "due", "", func() ([]effect.Guard, error) { return d.in.Due(background, q) })
}

func (d dueSeam) Evidence(ctx context.Context, id retryproof.ID) ([]effect.Evidence, error) {
	return call(d.x, ctx, "store", "evidence", string(id), func() ([]effect.Evidence, error) { return d.in.Evidence(background, id) })
}

type outboxSeam struct {
	x  *seam
	in outbox.Store
}

func (b outboxSeam) Claim(ctx context.Context, c outbox.ClaimParams) ([]outbox.Row, error) {
	return call(b.x, ctx, "store", "outbox claim", "", func() ([]outbox.Row, error) {
		got, err := b.in.Claim(background, c)
		b.x.w.claimed(c, got)
		return got, err
	})
}

func (b outboxSeam) Finish(ctx context.Context, f outbox.FinishParams) ([]outbox.Row, error) {
	return call(b.x, ctx, "store", "outbox finish", idsOf(f.Sent), func() ([]outbox.Row, error) {
		lost, err := b.in.Finish(background, f)
		if err == nil {
			b.x.w.finished(f, lost)
		}
		return lost, err
	})
}

func idsOf(sent []outbox.Row) string {
	ids := make([]string, len(sent))
	for i, r := range sent {
		ids[i] = r.ID
	}
	return strings.Join(ids, " ")
}

func (b outboxSeam) ListDeadLetters(ctx context.Context, l outbox.ListDeadLetters) ([]outbox.Parked, error) {
	return call(b.x, ctx, "store", "parked events", "", func() ([]outbox.Parked, error) { return b.in.ListDeadLetters(background, l) })
}

func (b outboxSeam) Redrive(ctx context.Context, r outbox.Redrive) (bool, error) {
	return call(b.x, ctx, "store", "outbox redrive", r.EventID, func() (bool, error) { return b.in.Redrive(background, r) })
}

func (b outboxSeam) Stats(ctx context.Context) (outbox.Stats, error) {
	return call(b.x, ctx, "store", "outbox stats", "", func() (outbox.Stats, error) { return b.in.Stats(background) })
}

type inboxSeam struct {
	x  *seam
	in inbox.Store
}

func (i inboxSeam) Apply(ctx context.Context, a inbox.Apply) (bool, error) {
	return call(i.x, ctx, "store", "inbox apply", a.Key.EventID, func() (bool, error) {
		first, err := i.in.Apply(background, a)
		if err == nil && first {
			i.x.w.audit.applied(a)
			i.x.w.intended(a.Notifications)
			i.x.w.uncounted()
		}
		return first, err
	})
}

type notifySeam struct {
	x  *seam
	in notify.Store
}

func (i notifySeam) Get(ctx context.Context, k notify.Key) (*notify.Record, error) {
	return call(i.x, ctx, "store", "intent", k.EventID, func() (*notify.Record, error) { return i.in.Get(background, k) })
}

func (i notifySeam) MarkSent(ctx context.Context, k notify.Key, now time.Time) (bool, error) {
	return call(i.x, ctx, "store", "mark sent", k.EventID, func() (bool, error) {
		moved, err := i.in.MarkSent(background, k, now)
		if err == nil {
			i.x.w.audit.marked(k)
			i.x.w.announced(k)
		}
		return moved, err
	})
}

func (i notifySeam) Claim(ctx context.Context, c notify.ClaimParams) ([]notify.Record, error) {
	return call(i.x, ctx, "store", "claim notifications", c.Channel, func() ([]notify.Record, error) {
		got, err := i.in.Claim(background, c)
		i.x.w.counts.LateNotices += len(got)
		for _, in := range got {
			i.x.w.postponed(in.Key, c.Until)
		}
		return got, err
	})
}

func (i notifySeam) Fail(ctx context.Context, f notify.Failure) (bool, error) {
	return call(i.x, ctx, "store", "note failed push", f.EventID, func() (bool, error) {
		noted, err := i.in.Fail(background, f)
		switch {
		case err != nil || !noted:
		case f.Rejected:
			i.x.w.announced(f.Key)
		default:
			i.x.w.postponed(f.Key, f.NextAt)
		}
		return noted, err
	})
}

type ledgerSeam struct {
	x    *seam
	in   payments.Ledger
	list payments.RefundList
}

func (b ledgerSeam) Payment(ctx context.Context, id retryproof.ID, caller string) (payments.Payment, error) {
	return call(b.x, ctx, "store", "payment", string(id), func() (payments.Payment, error) {
		return b.in.Payment(background, id, caller)
	})
}

func (b ledgerSeam) Balance(ctx context.Context, account, currency string) (int64, error) {
	return call(b.x, ctx, "store", "balance", account, func() (int64, error) { return b.in.Balance(background, account, currency) })
}

func (b ledgerSeam) Payments(ctx context.Context, q payments.Query) ([]payments.Payment, error) {
	return call(b.x, ctx, "store", "payments", q.OrderID, func() ([]payments.Payment, error) { return b.in.Payments(background, q) })
}

func (b ledgerSeam) Refunds(ctx context.Context, id retryproof.ID) ([]payments.Refund, error) {
	return call(b.x, ctx, "store", "refunds", string(id), func() ([]payments.Refund, error) { return b.in.Refunds(background, id) })
}

func (b ledgerSeam) RefundsBetween(ctx context.Context, from, to time.Time, after payments.Refund, limit int) ([]payments.Refund, error) {
	return call(b.x, ctx, "store", "refunds between", "", func() ([]payments.Refund, error) {
		return b.list.RefundsBetween(background, from, to, after, limit)
	})
}

func (b ledgerSeam) Post(ctx context.Context, p []ledger.Posting, now time.Time) error {
	return b.x.do(ctx, "store", "post", "", func() error { return b.in.Post(background, p, now) })
}

func (b ledgerSeam) Audit(ctx context.Context) (payments.Audit, error) {
	return call(b.x, ctx, "store", "audit", "", func() (payments.Audit, error) { return b.in.Audit(background) })
}

type hopSeam struct {
	x  *seam
	in payments.Hops
}

func (h hopSeam) AddHopCounts(ctx context.Context, s []payments.HopCount) error {
	return h.x.do(ctx, "store", "sightings", "", func() error { return h.in.AddHopCounts(background, s) })
}

func (h hopSeam) HopCounts(ctx context.Context, id retryproof.ID) ([]payments.HopCount, error) {
	return call(h.x, ctx, "store", "sightings", string(id), func() ([]payments.HopCount, error) { return h.in.HopCounts(background, id) })
}

type versionSeam struct {
	x  *seam
	in sequence.Store
}

func (v versionSeam) Apply(ctx context.Context, w sequence.Write) (sequence.Result, error) {
	return call(v.x, ctx, "store", "version", w.Action, func() (sequence.Result, error) { return v.in.Apply(background, w) })
}

func (v versionSeam) Last(ctx context.Context, l sequence.CounterID) (*sequence.Mark, error) {
	return call(v.x, ctx, "store", "last version", l.Device, func() (*sequence.Mark, error) { return v.in.Last(background, l) })
}

func (v versionSeam) Recent(ctx context.Context, l sequence.CounterID, after sequence.Mark, limit int) ([]sequence.Mark, error) {
	return call(v.x, ctx, "store", "recent versions", l.Device, func() ([]sequence.Mark, error) { return v.in.Recent(background, l, after, limit) })
}

func (v versionSeam) Get(ctx context.Context, l sequence.CounterID, subject string) (*sequence.Mark, error) {
	return call(v.x, ctx, "store", "look version", subject, func() (*sequence.Mark, error) { return v.in.Get(background, l, subject) })
}

type parkedSeam struct {
	x  *seam
	in inbox.DeadLetterStore
}

func (p parkedSeam) Park(ctx context.Context, m inbox.Parked) (bool, error) {
	return call(p.x, ctx, "store", "inbox park", m.ID, func() (bool, error) { return p.in.Park(background, m) })
}

func (p parkedSeam) Parked(ctx context.Context, k inbox.DeadLetterKey) (*inbox.Parked, error) {
	return call(p.x, ctx, "store", "inbox parked", k.ID, func() (*inbox.Parked, error) { return p.in.Parked(background, k) })
}

func (p parkedSeam) ListDeadLetters(ctx context.Context, l inbox.ListDeadLetters) ([]inbox.Parked, error) {
	return call(p.x, ctx, "store", "parked messages", "", func() ([]inbox.Parked, error) { return p.in.ListDeadLetters(background, l) })
}

func (p parkedSeam) CountDeadLetters(ctx context.Context, consumer string) (int64, error) {
	return call(p.x, ctx, "store", "count parked", consumer, func() (int64, error) { return p.in.CountDeadLetters(background, consumer) })
}

func (p parkedSeam) Unpark(ctx context.Context, k inbox.DeadLetterKey) (bool, error) {
	return call(p.x, ctx, "store", "inbox unpark", k.ID, func() (bool, error) { return p.in.Unpark(background, k) })
}
