package payments

import (
	"context"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// books reads payments, refunds and the journal: Ledger and RefundList.
type books struct {
	db               store.DB
	charges, refunds effect.Records
}

func (b books) Payment(ctx context.Context, id retryproof.ID, caller string) (Payment, error) {
	g, err := b.charges.LookGuard(ctx, effect.GetParams{GuardID: id})
	if err != nil {
		return Payment{}, err
	}
	if g == nil || caller != AnyCaller && g.Scope.Caller != caller {
		return Payment{}, notFound("there is no such payment")
	}
	return g.Row.(Payment), nil
}

// created is a list along an index that ends with created_at, from a time on or behind a row.
func created(index string, prefix []store.Value, from, after time.Time, id retryproof.ID, limit int) (store.List, error) {
	if limit <= 0 {
		return store.List{}, store.Invalid("a list needs a limit")
	}
	l := store.List{Index: index, Prefix: prefix, Limit: limit}
	if !from.IsZero() {
		l.After = append(prefix[:len(prefix):len(prefix)], store.N(from.UnixMicro()-1))
	}
	if id != "" && !after.Before(from) {
		l.After = append(prefix[:len(prefix):len(prefix)], store.N(after.UnixMicro()), store.S(id))
	}
	return l, nil
}

func (b books) Payments(ctx context.Context, q Query) ([]Payment, error) {
	index, prefix := "created", []store.Value(nil)
	switch {
	case q.OrderID != "" && q.Caller != "":
		index, prefix = "orders", []store.Value{store.S(q.OrderID), store.S(q.MerchantID), store.S(q.Caller)}
	case q.OrderID != "":
		return b.ofOrder(ctx, q)
	case q.Key != "":
		index, prefix = "keys", []store.Value{store.S(q.Key)}
	case q.Caller != "":
		index, prefix = "buyers", []store.Value{store.S(q.Caller)}
	}
	l, err := created(index, prefix, q.From, q.After.CreatedAt, q.After.ID, q.Limit)
	if err != nil {
		return nil, err
	}
	guards, err := b.charges.List(ctx, l)
	var out []Payment
	for _, g := range guards {
		if q.To.IsZero() || g.CreatedAt.Before(q.To) {
			out = append(out, g.Row.(Payment))
		}
	}
	return out, err
}

// ofOrder lists the payments of an order whose buyer is not known, nor perhaps the merchant.
func (b books) ofOrder(ctx context.Context, q Query) (out []Payment, err error) {
	l := store.List{Index: "orders", Prefix: []store.Value{store.S(q.OrderID)}, Limit: q.Limit}
	if q.MerchantID != "" {
		l.Prefix = append(l.Prefix, store.S(q.MerchantID))
	}
	guards, err := b.charges.List(ctx, l)
	for _, g := range guards {
		out = append(out, g.Row.(Payment))
	}
	return out, err
}

func (b books) Refunds(ctx context.Context, paymentID retryproof.ID) ([]Refund, error) {
	guards, err := b.refunds.List(ctx, store.List{Index: "payments", Prefix: []store.Value{store.S(paymentID)}, Limit: 10_000})
	return refundsIn(guards, time.Time{}), err
}

func (b books) RefundsBetween(ctx context.Context, from, to time.Time, after Refund, limit int) ([]Refund, error) {
	l, err := created("created", nil, from, after.CreatedAt, after.ID, limit)
	var out []Refund
	for err == nil {
		var guards []effect.Guard
		guards, err = b.refunds.List(ctx, l)
		out = append(out, refundsIn(guards, to)...)
		if len(guards) < limit || len(out) >= limit {
			break // a page is only short at the end, however many were left out
		}
		last := guards[limit-1]
		if !to.IsZero() && !last.CreatedAt.Before(to) {
			break
		}
		l.After = []store.Value{store.N(last.CreatedAt.UnixMicro()), store.S(last.ID)}
	}
	return out[:min(len(out), limit)], err
}

// refundsIn leaves out those that were voided before they began, and what is not before to.
func refundsIn(guards []effect.Guard, to time.Time) (out []Refund) {
	for _, g := range guards {
		if r := g.Row.(Refund); r.Amount > 0 && (to.IsZero() || r.CreatedAt.Before(to)) {
			out = append(out, r)
		}
	}
	return out
}

func (b books) Balance(ctx context.Context, account, currency string) (int64, error) {
	return ledger.Balance(ctx, b.db, account, currency)
}

func (b books) Post(ctx context.Context, postings []ledger.Posting, now time.Time) error {
	if err := ledger.Check(postings); err != nil {
		return err
	}
	return b.db.Update(ctx, store.Op{Now: now, Decide: func(tx *store.Tx) error { return ledger.Post(tx, postings, now) }})
}

// Audit implements Ledger.
func (b books) Audit(ctx context.Context) (a Audit, err error) {
	a.ByState, a.RefundsByState = map[effect.State]int64{}, map[effect.State]int64{}
	steps := []func(context.Context, *Audit) error{b.auditRefunds, b.auditJournal, b.auditQueues}
	for _, step := range steps {
		if err := step(ctx, &a); err != nil {
			return Audit{}, err
		}
	}
	return a, nil
}

// auditRefunds counts payments and refunds, and adds their reservations up again.
func (b books) auditRefunds(ctx context.Context, a *Audit) error {
	held := map[retryproof.ID]int64{}
	err := b.refunds.Each(ctx, func(g effect.Guard) {
		a.RefundsByState[g.State]++
		r := g.Row.(Refund)
		held[r.PaymentID] += reserved(&g)
		if g.State == effect.Succeeded {
			a.RefundedSum += r.Amount
		}
	})
	if err != nil {
		return err
	}
	return b.charges.Each(ctx, func(g effect.Guard) {
		a.ByState[g.State]++
		p := g.Row.(Payment)
		if g.State == effect.Succeeded {
			a.SucceededSum += p.Amount
		}
		if p.Refunded != held[p.ID] || p.Refunded > p.Amount {
			a.WrongRefunded++
		}
	})
}

// auditJournal adds the journal up again.
func (b books) auditJournal(ctx context.Context, a *Audit) error {
	type account struct{ name, currency string }
	sums := map[account]int64{}
	entry, entries := "", map[string]int64{}
	end := func() {
		for _, sum := range entries { // order: one that is not 0 is enough
			if sum != 0 {
				a.Unbalanced++
				break
			}
		}
		clear(entries)
	}
	err := ledger.Each(ctx, b.db, func(p ledger.Posting) {
		if p.Ref != entry {
			end()
			entry = p.Ref
		}
		entries[p.Currency] += p.Amount
		if !strings.HasPrefix(p.Account, accountMerchant) {
			return
		}
		sums[account{p.Account, p.Currency}] += p.Amount
		if p.Amount < 0 {
			a.Debits++
			a.DebitSum -= p.Amount
		} else if strings.HasPrefix(p.Ref, "pay_") {
			a.Credits++
			a.CreditSum += p.Amount
		}
	})
	end()
	if err != nil {
		return err
	}
	return ledger.EachBalance(ctx, b.db, func(p ledger.Posting) {
		if sums[account{p.Account, p.Currency}] != p.Amount {
			a.WrongBalance++
		}
	})
}

// auditQueues counts what waits for somebody.
func (b books) auditQueues(ctx context.Context, a *Audit) error {
	events, err := outbox.In(b.db).Stats(ctx)
	if err != nil {
		return err
	}
	a.OutboxWaiting, a.OutboxDeadLetters = events.Waiting, events.Parked
	for _, consumer := range []string{consumerCredit, consumerLost} { // a conflict is no message
		n, err := inbox.In(b.db).CountDeadLetters(ctx, consumer)
		if a.InboxDeadLetters += n; err != nil {
			return err
		}
	}
	if a.ClaimsInProgress, err = b.charges.CountInProgress(ctx); err != nil {
		return err
	}
	counts, err := notify.In(b.db).Count(ctx)
	a.NotificationsPending, a.NotificationsSent, a.NotificationsRejected = counts[notify.Pending], counts[notify.Sent], counts[notify.Rejected]
	return err
}
