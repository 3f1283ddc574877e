package payments

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/psp"
)

// Order holds the fields of a POST /payments body. Amount is in minor units of Currency.
type Order struct {
	OrderID    string
	MerchantID string
	Amount     int64
	Currency   string
	Method     string
}

// MaxFieldBytes is the maximum length of an order's string fields.
const MaxFieldBytes = 200

// Fingerprint hashes the order's fields. A field added in a later release must be marked with
// Since, so that retries still match during a rolling deployment.
func (o Order) Fingerprint() retryproof.Fingerprint {
	return retryproof.FingerprintOf(
		retryproof.Text("order_id", o.OrderID),
		retryproof.Int("amount", o.Amount),
		retryproof.Text("currency", o.Currency),
		retryproof.Text("payment_method", o.Method),
		retryproof.Text("merchant_id", o.MerchantID),
	)
}

// check returns an error for the first invalid field.
func (o Order) check(merchants []string, currencies psp.Currencies) error {
	if err := checkField("order_id", o.OrderID); err != nil {
		return err
	}
	for part := range strings.SplitSeq(o.OrderID, "/") { // an order ID may span several URL segments
		if part == "" || !isSegment(part) {
			return invalid(`order_id must be usable in a URL path: no empty, "." or ".." segment, backslash or %`)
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

// checkField rejects a value that is empty, too long or contains control characters.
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

// checkMerchant validates the ID's syntax and, if merchants is not empty, that it is listed.
func checkMerchant(id string, merchants []string) error {
	if err := checkField("merchant_id", id); err != nil {
		return err
	}
	if !isSegment(id) {
		return invalid(`merchant_id must be usable as a URL segment: not "." or "..", and no slash, backslash or %`)
	}
	if len(merchants) > 0 && !slices.Contains(merchants, id) {
		return invalid("merchant_id is not a known merchant")
	}
	return nil
}

// isSegment reports whether name survives as one URL path segment. Clients and proxies resolve
// dot segments even if escaped (RFC 3986 §5.2.4), decode %2F, sometimes twice, and treat a
// backslash as a slash.
func isSegment(name string) bool {
	return name != "." && name != ".." && !strings.ContainsAny(name, `/\%`)
}

// ParseOrder parses and validates the body of POST /payments. Unknown members, such as a client
// timestamp, are ignored. Each known member must appear once and have the right type. An empty
// merchants list allows any merchant. Errors have CodeInvalid.
//
// The amount must consist of digits only. 3000.0, 3e3, "3000" and -0 are rejected, so that the
// fingerprinted amount is exactly the amount sent to the processor.
func ParseOrder(body []byte, merchants []string, currencies psp.Currencies) (Order, error) {
	members, err := idempotency.ObjectMembers(body) // strict: UTF-8, surrogates, repeated members
	if err != nil {
		return Order{}, err
	}

	var o Order
	for _, f := range []struct {
		name string
		to   *string
	}{
		{"order_id", &o.OrderID},
		{"merchant_id", &o.MerchantID},
		{"currency", &o.Currency},
		{"payment_method", &o.Method},
	} {
		m, ok := memberNamed(members, f.name)
		if !ok {
			return Order{}, invalid(f.name + " is missing")
		}
		if *f.to, ok = m.Text(); !ok {
			return Order{}, invalid(f.name + " must be a string")
		}
	}

	if o.Amount, err = readAmount(members); err != nil {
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

// readAmount parses the "amount" member.
func readAmount(members []idempotency.Member) (int64, error) {
	m, ok := memberNamed(members, "amount")
	if !ok {
		return 0, invalid("amount is missing")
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
