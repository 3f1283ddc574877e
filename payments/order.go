package payments

import (
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// Order holds the fields of a POST /payments body. Amount is in minor units of Currency.
type Order struct {
	OrderID    string
	MerchantID string
	Amount     int64
	Currency   string
	Method     string

	// Buyer is the merchant's own ID for its customer. Only a merchant sends it.
	Buyer string

	// Customer, Description and ReceiptEmail are optional and are passed to the processor; see
	// [psp.ChargeRequest]. Only a merchant may send Customer.
	Customer     string
	Description  string
	ReceiptEmail string
}

// Fingerprint hashes the order's fields, omitting optional ones that are empty. A field added in a
// later release must be marked with the Since method of [retrytype.Field], so that a retry still
// matches when old and new releases run together during a deployment.
func (o Order) Fingerprint() retrytype.Fingerprint {
	fields := []retrytype.Field{
		retrytype.Text("order_id", o.OrderID),
		retrytype.Int("amount", o.Amount),
		retrytype.Text("currency", o.Currency),
		retrytype.Text("payment_method", o.Method),
		retrytype.Text("merchant_id", o.MerchantID),
	}
	optional := func(name, value string) {
		if value != "" {
			fields = append(fields, retrytype.Text(name, value))
		}
	}
	optional("buyer", o.Buyer)
	optional("customer", o.Customer)
	optional("description", o.Description)
	optional("receipt_email", o.ReceiptEmail)
	return retrytype.FingerprintOf(fields...)
}

// ErrUnknownMerchant rejects an order for a merchant that does not accept payments.
var ErrUnknownMerchant = errs.Invalid("merchant_id is not a known merchant")
