package payments

import (
	"context"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// CustomerPSP is a [PSP] that knows which merchant owns each of its customers. The merchants share
// one account, so without it a payment that names a customer is rejected.
type CustomerPSP interface {
	// CustomerOwner returns the merchant that may charge the customer's saved cards, or "" if there
	// is no such merchant or customer.
	CustomerOwner(ctx context.Context, id string) (string, error)
}

// customer is a customer's owner as the processor last reported it. The transaction that records a
// payment reads this copy, because it cannot call the processor.
type customer struct {
	hash     retrytype.ID // of the processor's ID, which is not kept
	merchant string
}

var customers = store.NewTable("customers", func(r *customer, c *store.Columns) {
	store.Text(c, "hash", &r.hash)
	c.Key()
	c.ChangesRarely()
	store.Text(c, "merchant_id", &r.merchant)
})

// customerHash returns the key of a customer's row. It ignores whitespace around the ID, because the
// processor may ignore it too.
func customerHash(id string) retrytype.ID { return retrytype.Derive("cus", strings.TrimSpace(id)) }

// refreshCustomer looks up at the processor which merchant owns t's customer, and stores the result for
// checkCustomer. It does nothing if the payment already exists, so that a retry gets its result even
// while the processor is down.
func (s *System) refreshCustomer(ctx context.Context, t Transfer) error {
	processor, ok := s.deps.PSP.(CustomerPSP)
	if t.Customer == "" || !ok {
		return nil
	}
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.config.Deadline)
	defer cancel()

	existing, err := PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID))
	if err != nil {
		return err
	}
	if existing != nil {
		return nil
	}

	owner, err := processor.CustomerOwner(ctx, t.Customer)
	if err != nil {
		s.logProcessorError(ctx, t.PaymentID, err)
		return err
	}

	hash := customerHash(t.Customer)
	return s.deps.DB.Update(ctx, store.Op{Name: "payments.customer", Decide: func(tx *store.Tx) error {
		if ownerOf(tx, hash) != owner {
			customers.Put(tx, &customer{hash, owner})
		}
		return nil
	}})
}

func ownerOf(tx *store.Tx, hash retrytype.ID) string {
	if c := customers.Get(tx, store.S(hash)); c != nil {
		return c.merchant
	}
	return ""
}

// checkCustomer rejects a new payment that names a customer whom its merchant does not own.
func checkCustomer(tx *store.Tx, t Transfer) error {
	if t.Customer == "" || t.rebuilt() {
		return nil
	}
	if ownerOf(tx, customerHash(t.Customer)) == t.MerchantID {
		return nil
	}
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeForbidden,
		Message: "customer does not exist or does not belong to this merchant",
		Hint:    "set merchant_id in the customer's metadata at the card processor",
	}
}
