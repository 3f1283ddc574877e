package payments

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/payments/psp"
)

// Order is the meaning of a POST /payments body.
type Order struct {
	OrderID    string
	MerchantID string
	Amount     int64
	Currency   string
	Method     string
}

// MaxFieldBytes bounds the text fields of an order.
const MaxFieldBytes = 200

// Fingerprint hashes what the order means, in a fixed order. Fields
// that join later carry Since, so that a rolling release changes no retry.
func (o Order) Fingerprint() retryproof.Fingerprint {
	return retryproof.FingerprintOf(
		retryproof.Text("order_id", o.OrderID),
		retryproof.Int("amount", o.Amount),
		retryproof.Text("currency", o.Currency),
		retryproof.Text("payment_method", o.Method),
		retryproof.Text("merchant_id", o.MerchantID),
	)
}

// check reports the first field that cannot be right.
func (o Order) check(merchants []string, currencies psp.Currencies) error {
	if err := checkField("order_id", o.OrderID); err != nil {
		return err
	}
	for part := range strings.SplitSeq(o.OrderID, "/") { // a shop's URLs may have an order in several segments
		if part == "" || !isSegment(part) {
			return invalid("order_id cannot stand in a URL: it must not have an empty part, a . or .. between slashes, a backslash or a %")
		}
	}
	if err := checkMerchant(o.MerchantID, merchants); err != nil {
		return err
	}
	if err := checkField("payment_method", o.Method); err != nil {
		return err
	}
	return currencies.CheckCharge(o.Amount, o.Currency)
}

// checkField refuses a text that is missing, too long or unprintable.
func checkField(name, value string) error {
	switch {
	case value == "":
		return invalid(name + " is missing")
	case len(value) > MaxFieldBytes:
		return invalid(fmt.Sprintf("%s is longer than %d bytes", name, MaxFieldBytes))
	case strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return invalid(name + " has a control character")
	}
	return nil
}

// checkMerchant refuses whom nobody can pay, also when anybody is a merchant.
func checkMerchant(id string, merchants []string) error {
	if err := checkField("merchant_id", id); err != nil {
		return err
	}
	if !isSegment(id) {
		return invalid("merchant_id cannot stand in a URL, so its balance could not be read: it must not be . or .., or have a slash, a backslash or a %")
	}
	if len(merchants) > 0 && !slices.Contains(merchants, id) {
		return invalid("merchant_id is not a merchant here")
	}
	return nil
}

// isSegment reports whether a URL reaches a name as one segment of its path, whatever is in
// between: clients and proxies resolve dot segments (RFC 3986, 5.2.4), also escaped ones,
// decode %2F, some twice, and take a backslash for a slash.
func isSegment(name string) bool {
	return name != "." && name != ".." && !strings.ContainsAny(name, `/\%`)
}

// payment is the row that is recorded before the card is charged.
func (o Order) payment(id retryproof.ID, caller string) Payment {
	return Payment{ID: id, Caller: caller, OrderID: o.OrderID, MerchantID: o.MerchantID, Amount: o.Amount,
		Currency: o.Currency, Method: o.Method, State: effect.Pending}
}

// ParseOrder reads the body of POST /payments. Members that are not part of the
// meaning, such as a client's timestamp, are ignored; what is part of it must be
// there once, in its own type.
//
// The amount is a JSON integer written with digits only: 3000.0, 3e3, "3000" and
// -0 are refused, so that the amount that is compared is the amount that is sent.
func ParseOrder(body []byte, merchants []string, currencies psp.Currencies) (Order, error) {
	members, err := idempotency.ObjectMembers(body) // strict: UTF-8, surrogates, repeated members
	if err != nil {
		return Order{}, err
	}
	var o Order
	for _, f := range []struct {
		name string
		to   *string
	}{{"order_id", &o.OrderID}, {"merchant_id", &o.MerchantID}, {"currency", &o.Currency}, {"payment_method", &o.Method}} {
		m, ok := memberNamed(members, f.name)
		if !ok {
			return Order{}, invalid(f.name + " is missing")
		}
		if *f.to, ok = m.Text(); !ok {
			return Order{}, invalid(f.name + " must be a string")
		}
	}
	if o.Amount, err = readAmount(members, "amount is missing"); err != nil {
		return Order{}, err
	}
	return o, o.check(merchants, currencies)
}

func memberNamed(members []idempotency.Member, name string) (idempotency.Member, bool) {
	for _, m := range members {
		if m.Name == name {
			return m, true
		}
	}
	return idempotency.Member{}, false
}

// readAmount reads the member "amount"; missing is what to say when there is none.
func readAmount(members []idempotency.Member, missing string) (int64, error) {
	m, ok := memberNamed(members, "amount")
	if !ok {
		return 0, invalid(missing)
	}
	literal := string(m.Value)
	if strings.Trim(literal, "0123456789") != "" {
		return 0, invalid("amount must be an integer in the currency's smallest unit, written with digits only")
	}
	n, err := strconv.ParseInt(literal, 10, 64)
	if err != nil {
		return 0, invalid("amount is too large")
	}
	return n, nil
}
