package payments

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Reader queries payments, refunds and balances. It needs only the database and never writes.
type Reader struct {
	db     store.DB
	client *retryproof.Client[*store.Tx]
}

// NewReader returns a Reader for a database with the service's [Tables].
func NewReader(db store.DB) Reader {
	client, err := retryproof.New(store.Portable(db), retryproof.Config{Service: ServiceName})
	if err != nil {
		panic(err) // unreachable: the configuration is constant
	}
	return Reader{db, client}
}

// AnyCaller is the caller to pass to [Reader.Payment] to get a payment regardless of who created
// it.
const AnyCaller = ""

// ErrPaymentNotFound is the error for a payment that does not exist or that the caller may not see.
var ErrPaymentNotFound = errs.NotFound("payment not found")

// Payment returns a payment that caller created, or CodeNotFound. Another caller's payment takes
// the same reads as a missing one, so that timing does not reveal that it exists. For an
// idempotency key that was voided before its payment request arrived, it returns a VOID payment
// without order fields.
func (r Reader) Payment(ctx context.Context, id retrytype.ID, caller string) (Payment, error) {
	p, err := PaymentsTable.Find(ctx, r.db, store.S(id))
	if err != nil {
		return Payment{}, err
	}
	if p == nil || !visibleTo(caller, p.Caller) {
		return r.voidedPayment(ctx, id, caller)
	}

	p.State, err = r.currentState(ctx, id, p.State)
	return *p, err
}

// visibleTo reports whether caller may see a payment that creator made.
func visibleTo(caller, creator string) bool { return caller == AnyCaller || caller == creator }

// voidedPayment returns a VOID payment for an idempotency key that was voided before its request
// arrived. Such a key has an operation record but no payments row. Any other ID is not found.
func (r Reader) voidedPayment(ctx context.Context, id retrytype.ID, caller string) (Payment, error) {
	op, err := extend.Record(ctx, r.client, id)
	if err != nil && !errs.IsNotFound(err) {
		return Payment{}, err
	}

	voidedCharge := op.Name == OperationCharge && op.State == retrytype.StateVoid
	if !voidedCharge || !visibleTo(caller, op.Scope.Caller) {
		return Payment{}, ErrPaymentNotFound
	}
	return Payment{
		ID:             id,
		Installation:   r.db.ID(),
		Caller:         op.Scope.Caller,
		IdempotencyKey: op.Scope.Key,
		State:          op.State,
		CreatedAt:      op.CreatedAt,
		UpdatedAt:      op.UpdatedAt,
	}, nil
}

// currentState returns the state to report for a payment or refund, given the state stored in its
// row. Rows store an unknown outcome as PENDING, so it returns UNKNOWN if the retryproof library's
// record of the request is UNKNOWN. Otherwise it returns stored, even if the request has finished
// since the row was read, so that the state matches the row's other fields.
func (r Reader) currentState(
	ctx context.Context,
	id retrytype.ID,
	stored retrytype.State,
) (retrytype.State, error) {
	if stored.Final() {
		return stored, nil
	}

	op, err := extend.Record(ctx, r.client, id)
	if err != nil && !errs.IsNotFound(err) {
		return stored, err
	}
	if op.State == retrytype.StateUnknown {
		return op.State, nil
	}
	return stored, nil
}

// Query selects payments. Zero fields do not filter.
type Query struct {
	// From and To select payments created in [From, To).
	From, To time.Time
	// Caller selects the payments that one caller created, and with both MerchantID and OrderID,
	// those for one order. OrderID without Caller selects that order's payments by any caller, as a
	// single page that ignores From and To and is not in time order. MerchantID requires OrderID.
	Caller, MerchantID, OrderID string
	// Key selects by idempotency key. It cannot be combined with Caller, MerchantID or OrderID.
	Key string
	// After is the last payment of the previous page, or zero for the first page.
	After Payment
	// Limit is the page size. Required.
	Limit int
}

// Payments returns one page of payments, ordered by CreatedAt and ID. Idempotency keys that were
// voided before their payment request arrived are not listed.
func (r Reader) Payments(ctx context.Context, q Query) ([]Payment, error) {
	if q.Limit <= 0 {
		return nil, errs.Invalid("payments: Query.Limit must be positive")
	}
	if q.MerchantID != "" && q.OrderID == "" {
		return nil, errs.Invalid("payments: Query.MerchantID requires Query.OrderID")
	}
	byCallerOrOrder := q.Caller != "" || q.OrderID != ""
	if q.Key != "" && byCallerOrOrder {
		return nil, errs.Invalid("payments: Query.Key cannot be combined with Caller or OrderID")
	}

	list := store.List{Index: "created", Limit: q.Limit}
	switch {
	case q.OrderID != "" && q.Caller != "":
		list.Index = "orders"
		list.Prefix = []store.Value{store.S(q.OrderID), store.S(q.MerchantID), store.S(q.Caller)}
	case q.OrderID != "":
		list.Index = "orders"
		list.Prefix = []store.Value{store.S(q.OrderID)}
		if q.MerchantID != "" {
			list.Prefix = append(list.Prefix, store.S(q.MerchantID))
		}
		// With this prefix, the index is sorted by merchant or caller before time. So clear the query:
		// its time range and cursor cannot be applied.
		q = Query{}
	case q.Key != "":
		list.Index = "keys"
		list.Prefix = []store.Value{store.S(q.Key)}
	case q.Caller != "":
		list.Index = "buyers"
		list.Prefix = []store.Value{store.S(q.Caller)}
	}
	list.After = position(list.Prefix, q.From, q.After.CreatedAt, q.After.ID)

	rows, err := PaymentsTable.Rows(ctx, r.db, list)
	if err != nil {
		return nil, err
	}

	var page []Payment
	for _, p := range rows {
		if !q.To.IsZero() && !p.CreatedAt.Before(q.To) {
			continue
		}
		if p.State, err = r.currentState(ctx, p.ID, p.State); err != nil {
			return nil, err
		}
		page = append(page, *p)
	}
	return page, nil
}

// position returns the key after which a page starts, in an index of the prefix columns followed by
// created_at. The page starts at the time from, or after the row (afterTime, afterID) if that is
// later.
func position(prefix []store.Value, from, afterTime time.Time, afterID retrytype.ID) []store.Value {
	switch {
	case afterID != "" && !afterTime.Before(from):
		return append(slices.Clip(prefix), store.N(afterTime.UnixMicro()), store.S(afterID))
	case !from.IsZero():
		// The start key is exclusive, so begin one microsecond earlier.
		return append(slices.Clip(prefix), store.N(from.UnixMicro()-1))
	}
	return nil
}

// Refund returns the stored row of a refund, or CodeNotFound.
func (r Reader) Refund(ctx context.Context, id retrytype.ID) (Refund, error) {
	row, err := RefundsTable.Find(ctx, r.db, store.S(id))
	if err != nil {
		return Refund{}, err
	}
	if row == nil {
		return Refund{}, errs.NotFound("refund not found")
	}
	return *row, nil
}

// Refunds returns up to 10,000 refunds of a payment, ordered by CreatedAt and ID.
func (r Reader) Refunds(ctx context.Context, paymentID retrytype.ID) ([]Refund, error) {
	list := store.List{Index: "payments", Prefix: []store.Value{store.S(paymentID)}, Limit: 10_000}
	return r.listRefunds(ctx, list, time.Time{})
}

// RefundsBetween returns up to limit refunds created in [from, to), ordered by CreatedAt and ID.
// after is the last refund of the previous page, or zero for the first page.
func (r Reader) RefundsBetween(
	ctx context.Context,
	from, to time.Time,
	after Refund,
	limit int,
) ([]Refund, error) {
	if limit <= 0 {
		return nil, errs.Invalid("payments: RefundsBetween: limit must be positive")
	}
	list := store.List{Index: "created", After: position(nil, from, after.CreatedAt, after.ID), Limit: limit}
	return r.listRefunds(ctx, list, to)
}

// listRefunds returns the refunds that list selects, each with its current state. It stops at the
// first one created at or after to, unless to is zero.
func (r Reader) listRefunds(ctx context.Context, list store.List, to time.Time) ([]Refund, error) {
	rows, err := RefundsTable.Rows(ctx, r.db, list)
	if err != nil {
		return nil, err
	}

	var page []Refund
	for _, row := range rows {
		if !to.IsZero() && !row.CreatedAt.Before(to) {
			break
		}
		if row.State, err = r.currentState(ctx, row.ID, row.State); err != nil {
			return nil, err
		}
		page = append(page, *row)
	}
	return page, nil
}

// Balance returns the balance of a [MerchantAccount] in minor units.
func (r Reader) Balance(ctx context.Context, account, currency string) (int64, error) {
	return ledger.Balance(ctx, r.db, account, currency)
}
