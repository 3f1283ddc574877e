package payments_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// books are the payments and refunds of a database, as the system keeps them. Times are in seconds.
type books struct {
	*testing.T
	payments.Stores
}

func newBooks(t *testing.T) books {
	t.Parallel()
	return books{t, payments.In(memory.New())}
}

func second(n float64) time.Time {
	return start.Add(time.Duration(n * float64(time.Second)).Round(time.Microsecond)).UTC()
}

func (b books) is(got, want any) {
	b.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		b.Errorf("got  %v\nwant %v", got, want)
	}
}

// begins records a payment or a refund, with its row, and gives the code of a rejection. Its id is its key.
func (b books) begins(s effect.Store, id, caller string, now float64, row any, change ...func(*effect.BeginParams)) retryproof.Code {
	p := effect.BeginParams{Scope: retryproof.Scope{Endpoint: "e", Caller: caller, Key: retryproof.Key(id)}, GuardID: retryproof.ID(id), Fingerprint: "1=x",
		Owner: "A", Now: second(now), Until: second(now + 5), Row: row}
	for _, f := range change {
		f(&p)
	}
	_, err := s.Begin(b.Context(), p)
	return retryproof.CodeOf(err)
}

// settles moves one on evidence.
func (b books) settles(s effect.Store, id string, to retryproof.State, now float64, change ...func(*effect.TransitionParams)) string {
	p := effect.TransitionParams{ID: retryproof.ID(id), From: []retryproof.State{retryproof.StatePending, retryproof.StateUnknown}, To: to, By: "W", Now: second(now), NextAt: second(now)}
	for _, f := range change {
		f(&p)
	}
	out, err := s.Transition(b.Context(), p)
	if err != nil {
		return string(retryproof.CodeOf(err))
	}
	return fmt.Sprint(out.Moved)
}

func void(p *effect.BeginParams) { p.Void, p.Until = true, p.Now.Add(time.Hour) }

// pays leaves a payment of 3000 of u1 in a state.
func (b books) pays(id string, state retryproof.State) {
	b.Helper()
	if state == retryproof.StateVoid {
		b.is(b.begins(b.Effects, id, "u1", 0, nil, void), "")
		return
	}
	b.is(b.begins(b.Effects, id, "u1", 0, payments.Payment{OrderID: "42", MerchantID: "m1", Amount: 3000, Currency: "USD", Method: "pm_1"}), "")
	if state != retryproof.StatePending {
		b.is(b.settles(b.Effects, id, state, 1), true)
	}
}

func (b books) refunds(id, of string, amount int64) retryproof.Code {
	return b.begins(b.Refunds, id, "u1", 2, payments.Refund{PaymentID: retryproof.ID(of), Amount: amount, Currency: "USD"})
}

// refunded is how much of a payment is on its way back, or has gone.
func (b books) refunded(of string) int64 {
	b.Helper()
	p, err := b.Ledger.Payment(b.Context(), retryproof.ID(of), payments.AnyCaller)
	a, auditErr := b.Ledger.Audit(b.Context())
	if err != nil || auditErr != nil || a.WrongRefunded != 0 {
		b.Errorf("got %+v, %v, %+v, %v, want refunds that add up", p, err, a, auditErr)
	}
	return p.Refunded
}

// case 24: what is refunded is taken off what is left, in one decision.
func TestRefundsNeverExceedTheirPayment(t *testing.T) {
	b := newBooks(t)
	b.pays("p", retryproof.StateSucceeded)
	exceeds := retryproof.CodeLimitExceeded
	b.is(b.refunds("r0", "p", math.MaxInt64), exceeds)
	b.is(b.refunds("r1", "p", 1000), "")
	b.is(b.refunds("r1", "p", 1000), "") // its repeat
	b.is(b.refunds("r0", "p", 2001), exceeds)
	b.is(b.refunds("r0", "p", math.MaxInt64), exceeds)
	b.is(b.refunds("r0", "p", 2000), "")
	b.is(b.refunded("p"), 3000)
	for _, state := range []retryproof.State{retryproof.StatePending, retryproof.StateUnknown, retryproof.StateFailed, retryproof.StateVoid} {
		b.pays(string(state), state)
		b.is(b.refunds("of "+string(state), string(state), 1), exceeds)
	}
	b.is(b.refunds("r3", "missing", 1), exceeds)
	b.pays("q", retryproof.StateSucceeded)
	refund := payments.Refund{PaymentID: "q", Amount: 1, Currency: "EUR"}
	b.is(b.begins(b.Refunds, "r3", "u1", 2, refund), exceeds)
	b.is(b.refunded("q"), 0)
}

func TestRefundThatDoesNotHappenGivesBackOnce(t *testing.T) {
	b := newBooks(t)
	b.pays("p", retryproof.StateSucceeded)
	b.refunds("other", "p", 1000)
	for _, to := range []retryproof.State{retryproof.StateFailed, retryproof.StateVoid, retryproof.StateSucceeded} {
		id := "r " + string(to)
		b.is(b.refunds(id, "p", 2000), "")
		b.is(b.settles(b.Refunds, id, retryproof.StateUnknown, 3), true)
		b.is(b.refunded("p"), 3000)
		b.is(b.settles(b.Refunds, id, to, 4), true)
		b.is(b.settles(b.Refunds, id, retryproof.StateFailed, 5), false)
		if to != retryproof.StateSucceeded {
			b.is(b.refunded("p"), 1000)
		}
	}
	b.is(b.refunded("p"), 3000)
	b.pays("q", retryproof.StateSucceeded)
	b.is(b.begins(b.Refunds, "void", "u1", 2, nil, void), "") // before it began: it is of no payment
	b.is(b.refunds("void", "q", 2000), "")
	b.is(b.refunded("q"), 0)
	b.refunds("r", "q", 2000)
	release := effect.ReleaseParams{Scope: retryproof.Scope{Endpoint: "e", Caller: "u1", Key: "r"}, GuardID: "r", Owner: "A", Now: second(3)}
	for range 2 {
		if gone, err := b.Refunds.Release(t.Context(), release); !gone || err != nil {
			t.Errorf("got %v, %v, want it released", gone, err)
		}
		b.is(b.refunded("q"), 0)
	}
	takeover := effect.TakeOverParams{Scope: release.Scope, GuardID: "r", Owner: "B", Now: second(4), Until: second(9), To: retryproof.StatePending, Insert: true,
		Row: payments.Refund{PaymentID: "q", Amount: 3001, Currency: "USD"}}
	_, err := b.Refunds.TakeOver(t.Context(), takeover)
	b.is(retryproof.CodeOf(err), retryproof.CodeLimitExceeded)
	takeover.Row = payments.Refund{PaymentID: "q", Amount: 500, Currency: "USD"}
	_, err = b.Refunds.TakeOver(t.Context(), takeover)
	b.is(fmt.Sprint(b.refunded("q"), err), "500 <nil>")
}

func TestRowsHoldWhatWasAskedAndWhatBecameOfIt(t *testing.T) {
	b := newBooks(t)
	b.pays("p", retryproof.StateSucceeded)
	b.pays("other", retryproof.StateSucceeded)
	b.refunds("another's", "other", 1)
	b.refunds("r", "p", 1000)
	outcome := func(row any) func(*effect.TransitionParams) {
		return func(p *effect.TransitionParams) { p.Row = row }
	}
	charged, rejected := payments.Outcome{ChargeID: "ch_1", DeclineCode: "none"}, payments.RefundOutcome{RefundID: "re_1", FailureCode: "expired_card"}
	b.is(b.begins(b.Effects, "q", "u1", 1, payments.Payment{Amount: 7, Refunded: 7}), "")
	b.is(b.settles(b.Effects, "q", retryproof.StateUnknown, 2, outcome(charged)), true)
	b.is(b.settles(b.Effects, "q", retryproof.StateFailed, 3), true) // an outcome that brings nothing leaves what is there
	note := func(p *effect.TransitionParams) { p.Note = &retryproof.Evidence{Name: "n", Kind: effect.EvidenceAlert} }
	b.is(b.settles(b.Effects, "q", retryproof.StateSucceeded, 4, note, outcome(payments.Outcome{ChargeID: "ch_2"})), false)
	b.is(b.settles(b.Refunds, "r", retryproof.StateFailed, 3, outcome(rejected)), true)
	id, err := b.Identity.InstallationID(t.Context())
	payment, paymentErr := b.Ledger.Payment(t.Context(), "q", "u1")
	refunds, refundsErr := b.Ledger.Refunds(t.Context(), "p")
	b.is(fmt.Sprint(payment, refunds, err, paymentErr, refundsErr), fmt.Sprint(
		payments.Payment{ID: "q", Installation: id, Caller: "u1", Amount: 7, State: retryproof.StateFailed, ChargeID: "ch_1", DeclineCode: "none", CreatedAt: second(1), UpdatedAt: second(3)},
		[]payments.Refund{{ID: "r", Installation: id, PaymentID: "p", Caller: "u1", Amount: 1000, Currency: "USD", State: retryproof.StateFailed, RefundID: "re_1",
			FailureCode: "expired_card", CreatedAt: second(2), UpdatedAt: second(3)}}, nil, nil, nil))

	for _, row := range []any{nil, payments.Refund{PaymentID: "p", Amount: 1}, payments.Payment{Method: strings.Repeat("m", 600)}} {
		b.is(b.begins(b.Effects, "bad", "u1", 1, row), retryproof.CodeInvalid)
	}
	for _, row := range []any{nil, payments.Payment{Amount: 1}, payments.Refund{PaymentID: "p"}, payments.Refund{Amount: 1}} {
		b.is(b.begins(b.Refunds, "bad", "u1", 1, row), retryproof.CodeInvalid)
	}
	b.is(b.settles(b.Effects, "p", retryproof.StateFailed, 1, outcome(rejected)), retryproof.CodeInvalid)
	b.is(b.settles(b.Refunds, "r", retryproof.StateFailed, 1, outcome(charged)), retryproof.CodeInvalid)
}

// pages joins the ids of all pages.
func pages(next func() []retryproof.ID) string {
	out := ""
	for page := next(); len(page) > 0 && len(out) < 99; page = next() {
		for _, id := range page {
			out += " " + string(id)
		}
	}
	return strings.TrimPrefix(out, " ")
}

// The lists go by when each began, then by id, with their beginning and without their end.
func TestPaymentsAndRefundsAreListedByTheirBeginning(t *testing.T) {
	b := newBooks(t)
	b.pays("paid", retryproof.StateSucceeded)
	order := func(caller, merchant, id string) payments.Query {
		return payments.Query{Caller: caller, MerchantID: merchant, OrderID: id}
	}
	for id, now := range map[string]float64{"z": 1, "10": 2, "9": 2, "B": 2, "a": 2, "y": 2.000001, "c": 3, "x": 4} {
		b.begins(b.Effects, id, "u1", now, payments.Payment{OrderID: "7", MerchantID: "m1", Amount: 1})
		b.begins(b.Refunds, id, "u1", now, payments.Refund{PaymentID: "paid", Amount: 1, Currency: "USD"})
	}
	b.begins(b.Refunds, "void", "u1", 2, nil, void)
	b.settles(b.Effects, "z", retryproof.StateSucceeded, 9) // which moves it, and not its place
	for _, other := range []payments.Query{order("u2", "m1", "7"), order("u1", "m2", "7"), order("u1", "m1", "8")} {
		b.begins(b.Effects, other.Caller+other.MerchantID+other.OrderID, other.Caller, 5, payments.Payment{OrderID: other.OrderID, MerchantID: other.MerchantID, Amount: 1})
	}
	for _, c := range []struct {
		from, to float64
		want     string
	}{
		{1, 5, "z 10 9 B a y c x"}, {1.000001, 4, "10 9 B a y c"}, {2, 2.000001, "10 9 B a"}, {2.000001, 2.000002, "y"}, {2, 2, ""}, {3, 1, ""}, {2.5, 3, ""},
	} {
		for limit := 1; limit < 10; limit++ {
			for _, q := range []payments.Query{{}, order("u1", "m1", "7")} {
				q.From, q.To, q.Limit = second(c.from), second(c.to), limit
				b.is(pages(func() (out []retryproof.ID) {
					page, _ := b.Ledger.Payments(t.Context(), q)
					for _, q.After = range page {
						out = append(out, q.After.ID)
					}
					return out
				}), c.want)
			}
			var after payments.Refund
			b.is(pages(func() (out []retryproof.ID) {
				page, _ := b.RefundList.RefundsBetween(t.Context(), second(c.from), second(c.to), after, limit)
				for _, after = range page {
					out = append(out, after.ID)
				}
				return out
			}), c.want)
		}
	}
	after, err := b.Ledger.Payments(t.Context(), payments.Query{From: second(3), After: payments.Payment{ID: "z", CreatedAt: second(1)}, Limit: 1})
	b.is(fmt.Sprint(after[0].ID, err), "c<nil>")
	_, err = b.Ledger.Payments(t.Context(), payments.Query{})
	_, refundsErr := b.RefundList.RefundsBetween(t.Context(), start, start, payments.Refund{}, 0)
	b.is(fmt.Sprint(retryproof.CodeOf(err), retryproof.CodeOf(refundsErr)), "invalidinvalid")
}

func TestHopCountsAddUpAndKeepTheLatestTime(t *testing.T) {
	b := newBooks(t)
	for _, list := range [][]payments.HopCount{
		{{PaymentID: "p", Hop: "queue", What: "sent", N: 1, At: second(14)}, {PaymentID: "p", Hop: "API", What: "replays", N: 2, At: second(3)}, {PaymentID: "q", Hop: "API", What: "replays", N: 9, At: second(1)}},
		{}, {{PaymentID: "p", Hop: "API", What: "replays", N: 3, At: second(99)}, {PaymentID: "p", Hop: "API", What: "replays", N: 1, At: second(2)}},
	} {
		if err := b.Hops.AddHopCounts(t.Context(), list); err != nil {
			t.Fatal(err)
		}
	}
	got, err := b.Hops.HopCounts(t.Context(), "p")
	b.is(fmt.Sprint(got, err), fmt.Sprint([]payments.HopCount{{PaymentID: "p", Hop: "API", What: "replays", N: 6, At: second(99)}, {PaymentID: "p", Hop: "queue", What: "sent", N: 1, At: second(14)}}, nil))
}

// crooked is a database in which one column of a table is one more than it was.
type crooked struct {
	store.DB
	table, column string
}

func (c crooked) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := c.DB.List(ctx, l)
	for i, column := range l.Table.Columns {
		for n := range rows {
			if l.Table.Name == c.table && column.Name == c.column {
				rows[n] = slices.Clone(rows[n])
				rows[n][i].Int++
			}
		}
	}
	return rows, err
}

func TestAuditCountsWhatMustAgree(t *testing.T) {
	b := newBooks(t)
	db := memory.New()
	b.Stores = payments.In(db)
	b.pays("p", retryproof.StateSucceeded)
	b.pays("q", retryproof.StateUnknown)
	b.refunds("r", "p", 1000)
	b.refunds("s", "p", 500)
	b.settles(b.Refunds, "r", retryproof.StateSucceeded, 3)
	for ref, amount := range map[string]int64{"pay_p": 3000, "opening": 7, "re_r": -1000} {
		line := ledger.Posting{Account: "merchant:m1", Currency: "USD", Amount: amount, Ref: ref}
		other := line
		other.Account, other.Amount = "transit", -amount
		if err := b.Ledger.Post(t.Context(), []ledger.Posting{line, other}, start); err != nil {
			t.Fatal(err)
		}
	}
	want := payments.Audit{ByState: map[retryproof.State]int64{retryproof.StateSucceeded: 1, retryproof.StateUnknown: 1}, RefundsByState: map[retryproof.State]int64{retryproof.StateSucceeded: 1, retryproof.StatePending: 1},
		Credits: 1, CreditSum: 3000, Debits: 1, DebitSum: 1000, SucceededSum: 3000, RefundedSum: 1000, ClaimsInProgress: 4}
	for _, c := range []struct {
		table, column string
		wrong         *int64
		n             int64
	}{{"", "", new(int64), 0}, {"payments", "refunded", &want.WrongRefunded, 2}, {"balances", "amount", &want.WrongBalance, 1}} {
		*c.wrong = c.n
		got, err := payments.In(crooked{db, c.table, c.column}).Ledger.Audit(t.Context())
		b.is(fmt.Sprintf("%+v %v", got, err), fmt.Sprintf("%+v <nil>", want))
		*c.wrong = 0
	}
	got, err := payments.In(crooked{db, "postings", "amount"}).Ledger.Audit(t.Context())
	b.is(fmt.Sprint(got.Unbalanced, err), "3 <nil>")
}
