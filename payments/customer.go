package payments

import (
	"strings"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// customer ties one of the processor's customers, and so its saved cards, to the merchant that first
// named it. The merchants share one account at the processor, which therefore cannot tell them apart.
type customer struct {
	hash     retrytype.ID // of the processor's ID, which is not kept
	merchant string
}

var customers = store.NewTable("customers", func(r *customer, c *store.Columns) {
	store.Text(c, "hash", &r.hash)
	c.Key()
	store.Text(c, "merchant_id", &r.merchant)
})

// claimCustomer rejects a new payment that names another merchant's customer.
func claimCustomer(tx *store.Tx, t Transfer) error {
	if t.Customer == "" {
		return nil
	}

	hash := retrytype.Derive("cus", strings.TrimSpace(t.Customer)) // the processor may ignore padding
	switch owner := customers.Get(tx, store.S(hash)); {
	case owner == nil:
		customers.Put(tx, &customer{hash, t.MerchantID})
	case owner.merchant != t.MerchantID && !t.rebuilt():
		return retrytype.Reject(retrytype.CodeForbidden, "customer belongs to another merchant", nil)
	}
	return nil
}
