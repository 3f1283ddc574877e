package payments

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// An operator decides on a refund from the amounts on its confirmation page. Two operators who see
// the same page have different idempotency keys, so keys cannot stop both from refunding. The
// refund's transaction therefore checks that the amounts are still as they were shown.

// snapshot holds the amounts that a refund's confirmation shows: those of the payment to refund, and
// of the other payments of its order.
type snapshot []shownPayment

type shownPayment struct {
	id         retrytype.ID
	refunded   int64 // includes pending refunds
	refundable int64
	kept       bool
}

// keptSuffix ends the item of a payment that an operator has kept.
const keptSuffix = ":kept"

func shownAs(p Payment, kept bool) shownPayment {
	return shownPayment{p.ID, p.Refunded, p.Refundable(), kept && p.Refundable() > 0}
}

// Snapshot returns the value of [Transfer.Shown] for a confirmation that shows s. An example is
// "pay_a:1000:2000,pay_b:0:3000".
func (s Standing) Snapshot() string {
	var items []string
	for _, h := range append([]History{s.History}, s.others...) {
		shown := shownAs(h.Payment, h.Kept)
		item := fmt.Sprintf("%s:%d:%d", shown.id, shown.refunded, shown.refundable)
		if shown.kept {
			item += keptSuffix
		}
		items = append(items, item)
	}
	return strings.Join(items, ",")
}

var errBadSnapshot = errs.Invalid("the amounts that the confirmation showed are malformed; " +
	"start from the payment's page")

// parseSnapshot reads the result of [Standing.Snapshot].
func parseSnapshot(text string) (snapshot, error) {
	var shown snapshot
	for item := range strings.SplitSeq(text, ",") {
		amounts, kept := strings.CutSuffix(item, keptSuffix)
		fields := strings.Split(amounts, ":")
		if len(fields) != 3 || len(shown) > maxHolders {
			return nil, errBadSnapshot
		}
		refunded, err := strconv.ParseInt(fields[1], 10, 64)
		if err != nil {
			return nil, errBadSnapshot
		}
		refundable, err := strconv.ParseInt(fields[2], 10, 64)
		if err != nil {
			return nil, errBadSnapshot
		}
		shown = append(shown, shownPayment{retrytype.ID(fields[0]), refunded, refundable, kept})
	}
	return shown, nil
}

func (s snapshot) has(id retrytype.ID) bool {
	return slices.ContainsFunc(s, func(p shownPayment) bool { return p.id == id })
}

// BookExternalRefunds records the refunds that were made at the processor for the payments of p's order,
// if it is paid several times. Call it before refunding one of them. If the merchant has just refunded
// the payment to keep, and that webhook is late, the order would otherwise end up unpaid.
func (s *System) BookExternalRefunds(ctx context.Context, p Payment, source string) error {
	standing, err := s.reader.Standings().Of(ctx, p)
	if err != nil {
		return err
	}
	if len(standing.others) == 0 {
		return nil
	}

	for _, payment := range append([]History{standing.History}, standing.others...) {
		refunds, err := s.deps.PSP.FindRefunds(ctx, "", payment.ChargeID)
		if err != nil {
			return err
		}
		for _, refund := range refunds {
			m, err := s.RefundMovement(ctx, refund)
			if err != nil {
				return err
			}
			if m.PaymentID == "" || len(m.Adjustments) == 0 {
				continue
			}
			if _, err := s.Book(ctx, m, source); err != nil {
				return err
			}
		}
	}
	return nil
}

// recheckConfirmation rejects the new refund t if it was confirmed with amounts that have changed.
func (s *System) recheckConfirmation(ctx context.Context, tx *store.Tx, t Transfer) error {
	// A refund that is stored again after a loss of commits may already have been made.
	attempt, _ := retryproof.AttemptFromContext(ctx)
	if t.Shown == "" || t.rebuilt() || attempt.Later {
		return nil
	}

	changes, err := s.changesSince(tx, t)
	if err != nil {
		return err
	}
	if len(changes) == 0 {
		return nil
	}

	// After a double click, the change may be this very refund, which the other request has committed
	// since this transaction began. The insert of the key then fails, and the refund is replayed.
	if RefundsTable.Get(tx, store.S(t.RefundID)) != nil {
		return nil
	}
	return orderChanged(changes)
}

func orderChanged(changes []string) error {
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeStateChanged,
		Message: "the order has changed since it was shown: " + strings.Join(changes, "; "),
		Hint:    "check whether the refund is still needed",
	}
}

// changesSince describes how the order of the refund t differs from t.Shown.
//
// Every store commits only if the rows that were read are unchanged. Of two concurrent refunds of an
// order, each reads the payment that the other writes, so the later one sees the earlier.
func (s *System) changesSince(tx *store.Tx, t Transfer) ([]string, error) {
	shown, err := parseSnapshot(t.Shown)
	if err != nil {
		return nil, err
	}
	if !shown.has(t.PaymentID) {
		return nil, errBadSnapshot
	}

	// Read the order first. Where reads take locks, two refunds then cannot deadlock on its payments.
	holders, err := holdersOf(liveOrders.Get(tx, store.S(t.orderKey())))
	if err != nil {
		return nil, err
	}

	var changes []string
	for _, before := range shown {
		i := holders.index(before.id)
		kept := i >= 0 && holders[i].Kept

		name := "another of its payments"
		if before.id == t.PaymentID {
			name = "this payment"
		}

		p := PaymentsTable.Get(tx, store.S(before.id))
		if p == nil {
			changes = append(changes, fmt.Sprintf("payment %s is not in the database", before.id))
		} else if now := shownAs(*p, kept); now.kept && !before.kept {
			changes = append(changes, "an operator has decided to keep "+name)
		} else if now != before {
			changes = append(changes, s.describeChange(name, before, now, p.Currency))
		}
	}

	for _, holder := range holders {
		if shown.has(holder.Payment) {
			continue
		}
		if p := PaymentsTable.Get(tx, store.S(holder.Payment)); p != nil && p.Refundable() > 0 {
			changes = append(changes, "it has a further payment, with "+s.deps.Currencies.Format(p.Refundable(), p.Currency)+" left")
		}
	}
	return changes, nil
}

// describeChange returns a clause on how the amounts of the named payment have changed.
func (s *System) describeChange(name string, before, now shownPayment, currency string) string {
	format := func(amount int64) string { return s.deps.Currencies.Format(amount, currency) }
	left := format(now.refundable) + " left"
	switch {
	case now.refunded > before.refunded:
		return fmt.Sprintf("%s has %s in new refunds and %s", name, format(now.refunded-before.refunded), left)
	case now.refunded < before.refunded:
		return fmt.Sprintf("a refund has failed, so %s has %s", name, left)
	}
	return fmt.Sprintf("%s has %s instead of %s", name, left, format(before.refundable))
}
