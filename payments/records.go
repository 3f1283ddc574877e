package payments

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/notify/delivery"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

// paymentEffects are effects whose guard is a payment.
var paymentEffects = effect.NewKind("payments", effect.Rules{
	Fixed: func(g *effect.Guard, c *store.Columns) {
		p, _ := g.Row.(Payment)
		store.Text(c, "order_id", &p.OrderID)
		store.Text(c, "merchant_id", &p.MerchantID)
		store.Int(c, "amount", &p.Amount)
		store.Text(c, "currency", &p.Currency)
		store.Text(c, "payment_method", &p.Method)
		store.Text(c, "trace", &p.Trace)
		g.Row = p
	},
	Changing: func(g *effect.Guard, c *store.Columns) {
		p, _ := g.Row.(Payment)
		store.Text(c, "psp_charge", &p.ChargeID)
		store.Text(c, "decline_code", &p.DeclineCode)
		store.Int(c, "refunded", &p.Refunded)
		p.ID, p.Installation, p.Caller, p.State, p.CreatedAt, p.UpdatedAt = g.ID, g.Installation, g.Scope.Caller, g.State, g.CreatedAt, g.UpdatedAt
		g.Row = p
	},
	Merge: mergePayment,
	Indexes: []store.Index{{Name: "created", By: []string{"created_at"}}, {Name: "orders", By: []string{"order_id", "merchant_id", "caller", "created_at"}},
		{Name: "buyers", By: []string{"caller", "created_at"}}, {Name: "keys", By: []string{"client_key", "created_at"}}},
})

func mergePayment(g *effect.Guard, row any) error {
	p, _ := g.Row.(Payment)
	switch r := row.(type) {
	case Payment:
		p = r
		p.Refunded = 0
	case Outcome:
		p.ChargeID, p.DeclineCode = r.ChargeID, r.DeclineCode
	case nil:
		if g.State == effect.Pending {
			return store.Invalid("a payment is recorded with its Payment")
		}
	default:
		return store.Invalid("a payment takes a Payment when it is recorded and an Outcome when it is settled")
	}
	g.Row = p
	return nil
}

// refundEffects are effects whose guard is a refund of a payment. As long as it may happen, or
// has, its amount is taken off what is left of the payment.
var refundEffects = effect.NewKind("refunds", effect.Rules{
	Fixed: func(g *effect.Guard, c *store.Columns) {
		r, _ := g.Row.(Refund)
		store.Text(c, "payment_id", &r.PaymentID)
		store.Int(c, "amount", &r.Amount)
		store.Text(c, "currency", &r.Currency)
		store.Text(c, "trace", &r.Trace)
		g.Row = r
	},
	Changing: func(g *effect.Guard, c *store.Columns) {
		r, _ := g.Row.(Refund)
		store.Text(c, "psp_refund", &r.RefundID)
		store.Text(c, "failure_code", &r.FailureCode)
		r.ID, r.Installation, r.Caller, r.State, r.CreatedAt, r.UpdatedAt = g.ID, g.Installation, g.Scope.Caller, g.State, g.CreatedAt, g.UpdatedAt
		g.Row = r
	},
	Merge:   mergeRefund,
	Changed: reserve,
	Indexes: []store.Index{{Name: "created", By: []string{"created_at"}}, {Name: "payments", By: []string{"payment_id", "created_at"}}},
})

func mergeRefund(g *effect.Guard, row any) error {
	r, _ := g.Row.(Refund)
	switch given := row.(type) {
	case Refund:
		if r = given; r.Amount <= 0 || r.PaymentID == "" {
			return store.Invalid("a refund is of a payment and has an amount")
		}
	case RefundOutcome:
		r.RefundID, r.FailureCode = given.RefundID, given.FailureCode
	case nil:
		if g.State == effect.Pending {
			return store.Invalid("a refund is recorded with its Refund")
		}
	default:
		return store.Invalid("a refund takes a Refund when it is recorded and a RefundOutcome when it is settled")
	}
	g.Row = r
	return nil
}

// reserved is how much of its payment a refund holds.
func reserved(g *effect.Guard) int64 {
	if g == nil || g.State == effect.Failed || g.State == effect.Void {
		return 0
	}
	return g.Row.(Refund).Amount
}

// reserve joins the decision that changes a refund: its payment has the sum of what refunds hold.
func reserve(tx *store.Tx, before, after *effect.Guard) error {
	more := reserved(after) - reserved(before)
	if more == 0 {
		return nil
	}
	refund := cmp.Or(after, before).Row.(Refund)
	var exceeds error
	there := paymentEffects.Update(tx, refund.PaymentID, func(of *effect.Guard) {
		p := of.Row.(Payment)
		if more > 0 && (p.State != effect.Succeeded || p.Currency != refund.Currency || more > p.Amount-p.Refunded) {
			exceeds = errExceeds
			return
		}
		p.Refunded += more
		of.Row = p
	})
	if !there && more > 0 {
		return errExceeds
	}
	return exceeds
}

var errExceeds = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeLimitExceeded, Message: "the refund exceeds the remaining amount",
	Hint: "a cancel is the whole payment; what is left after a part was refunded goes back as another part"}

// Tables are all that the payments system keeps.
func Tables() []*store.Schema {
	return slices.Concat([]*store.Schema{paymentEffects.Table(), refundEffects.Table(), hopCounts.Schema, recounts.Schema, zones.Schema},
		effect.Tables(), ledger.Tables(), outbox.Tables(), inbox.Tables(), notify.Tables(), delivery.Tables(), sequence.Tables(), totals.Schemas())
}

// In keeps everything in one database.
func In(db store.DB) Stores {
	charges, refunds := paymentEffects.In(db), refundEffects.In(db)
	books := books{db, charges, refunds}
	return Stores{
		Effects: charges, Due: resolve.Records{Records: charges}, Refunds: refunds, DueRefunds: resolve.Records{Records: refunds},
		Outbox: outbox.In(db), Inbox: inbox.In(db), ParkedMessages: inbox.In(db), Notify: notify.In(db),
		Sequences: sequence.In(db), Ledger: books, RefundList: books, Hops: hops{db}, Identity: identity{db}, Totals: db,
		Prune: func(ctx context.Context, now time.Time, keep map[string]time.Duration) (int, error) {
			return store.Pruner{DB: db, Tables: Tables(), Keep: keep}.Prune(ctx, now)
		},
	}
}

// identity is Identity.
type identity struct{ db store.DB }

func (i identity) InstallationID(context.Context) (retryproof.InstallationID, error) {
	return i.db.ID(), nil
}

func (i identity) Processor(ctx context.Context, name string) (string, error) {
	return store.Identify(ctx, i.db, "card processor", name)
}

// Charges are the records of payments alone, for a transaction of yours or a key store apart;
// RefundRecords are those of refunds.
func Charges(db store.DB) effect.Records { return paymentEffects.In(db) }

// RefundRecords are the records of refunds; see Charges.
func RefundRecords(db store.DB) effect.Records { return refundEffects.In(db) }

// history is what the hops saw of a payment: one row, since all of it is read together.
type history struct {
	id    retryproof.ID
	began time.Time
	seen  []byte // counts as JSON
}

// counts are what was seen, by hop and name: how often, and when last, in microseconds since 1970.
type counts map[string]map[string][2]int64

var hopCounts = store.NewTable("hop_counts", func(h *history, c *store.Columns) {
	store.Text(c, "payment_id", &h.id)
	c.Key()
	c.Time("created_at", &h.began)
	c.Changes()
	c.Bytes("seen", &h.seen)
}, store.Index{Name: "created", By: []string{"created_at"}}).Expires(store.Expiry{Index: "created", After: 90 * 24 * time.Hour})

// hops is Hops.
type hops struct{ db store.DB }

func (h hops) AddHopCounts(ctx context.Context, list []HopCount) error {
	return store.InParts(list, func(part []HopCount) error { return h.add(ctx, part) })
}

func (h hops) add(ctx context.Context, list []HopCount) error {
	of, now := map[retryproof.ID][]HopCount{}, time.Time{}
	for _, s := range list {
		of[s.PaymentID] = append(of[s.PaymentID], s)
		if s.At.After(now) {
			now = s.At
		}
	}
	return h.db.Update(ctx, store.Op{Now: now, Wait: store.ShortWait, Decide: func(tx *store.Tx) error {
		for _, id := range slices.Sorted(maps.Keys(of)) {
			row := hopCounts.GetFresh(tx, store.S(id))
			if row == nil {
				row = &history{id: id, began: now}
			}
			if err := row.add(of[id]); err != nil {
				return err
			}
			hopCounts.Put(tx, row)
		}
		return nil
	}})
}

func (h *history) read() (all counts, err error) {
	if h != nil && h.seen != nil {
		err = json.Unmarshal(h.seen, &all)
	}
	return all, err
}

func (h *history) add(list []HopCount) error {
	all, err := h.read()
	if err != nil {
		return err
	}
	if all == nil {
		all = counts{}
	}
	for _, s := range list {
		if all[s.Hop] == nil {
			all[s.Hop] = map[string][2]int64{}
		}
		c := all[s.Hop][s.What]
		all[s.Hop][s.What] = [2]int64{c[0] + s.N, max(c[1], s.At.UnixMicro())}
	}
	h.seen, err = json.Marshal(all)
	return err
}

func (h hops) HopCounts(ctx context.Context, id retryproof.ID) ([]HopCount, error) {
	row, err := hopCounts.Find(ctx, h.db, store.S(id))
	if err != nil {
		return nil, err
	}
	all, err := row.read()
	var out []HopCount
	for _, hop := range slices.Sorted(maps.Keys(all)) {
		for _, what := range slices.Sorted(maps.Keys(all[hop])) {
			c := all[hop][what]
			out = append(out, HopCount{PaymentID: id, Hop: hop, What: what, N: c[0], At: time.UnixMicro(c[1]).UTC()})
		}
	}
	return out, err
}
