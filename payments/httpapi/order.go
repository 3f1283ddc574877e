package httpapi

import (
	"cmp"
	"fmt"
	"net/mail"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// maxFieldBytes is the maximum length of an order's string fields other than the description.
const maxFieldBytes = 200

// maxDescriptionBytes is the maximum length of an order's description. It is within Stripe's limit
// of 1,000 characters.
const maxDescriptionBytes = 1000

// orderField is a string member of an order's JSON form.
type orderField struct {
	name  string
	value *string
}

func optionalFields(o *payments.Order) []orderField {
	return []orderField{
		{"buyer", &o.Buyer},
		{"customer", &o.Customer},
		{"description", &o.Description},
		{"receipt_email", &o.ReceiptEmail},
	}
}

// checkOrder returns an error for the order's first invalid field.
func checkOrder(o payments.Order, merchants []string, currencies psp.Currencies) error {
	if err := checkField("order_id", o.OrderID); err != nil {
		return err
	}
	for part := range strings.SplitSeq(o.OrderID, "/") { // an order ID may span several URL segments
		if part == "" || !isSegment(part) {
			return errs.Invalid(`order_id must be usable in a URL path: no empty, "." or ".." segment, backslash or %`)
		}
	}
	return cmp.Or(
		checkMerchant(o.MerchantID, merchants),
		currencies.CheckCharge(o.Amount, o.Currency),
		checkOptional(o),
	)
}

// publicDomain matches an address whose domain could exist on the internet. Package mail also
// accepts local names, as in ann@example, for which the processor would reject the whole charge.
var publicDomain = regexp.MustCompile(`@([\pL\pN]([\pL\pM\pN-]*[\pL\pM\pN])?\.)+([\pL\pM]{2,}|xn--[a-z0-9-]+)$`)

// checkOptional returns an error if one of the order's optional fields is too long or has a control
// character, or if its receipt email is not a plain, public address.
func checkOptional(o payments.Order) error {
	for _, f := range optionalFields(&o) {
		limit := maxFieldBytes
		if f.value == &o.Description {
			limit = maxDescriptionBytes
		}
		if err := checkText(f.name, *f.value, limit); err != nil {
			return err
		}
	}

	if o.ReceiptEmail != "" {
		if address, err := mail.ParseAddress(o.ReceiptEmail); err != nil || address.Address != o.ReceiptEmail {
			return errs.Invalid("receipt_email must be an address such as ann@example.com, without a name")
		}
		if !publicDomain.MatchString(o.ReceiptEmail) {
			return errs.Invalid("receipt_email must end in a complete domain name, such as example.com")
		}
	}
	return nil
}

// checkSender checks the fields whose rules depend on who sent the order. merchant is the
// authenticated merchant, or "" if a buyer sent it.
func checkSender(o payments.Order, merchant string) error {
	switch {
	case merchant == "" && (o.Buyer != "" || o.Customer != ""):
		return errs.Invalid("the buyer and customer fields require a merchant's bearer token")
	case merchant == "":
		return nil
	case o.MerchantID != merchant:
		return retrytype.Reject(retrytype.CodeForbidden,
			"merchant_id does not match the merchant that the bearer token belongs to; omit merchant_id", nil)
	case o.Buyer == "":
		return errs.Invalid("buyer is missing; set it to the customer's ID in your system, or to a guest's session ID")
	}
	return nil
}

// checkField returns an error if value, a string field of an order, is empty, too long or contains
// control characters.
func checkField(name, value string) error {
	if value == "" {
		return errs.Invalid(name + " is missing")
	}
	return checkText(name, value, maxFieldBytes)
}

func checkText(name, value string, limit int) error {
	switch {
	case len(value) > limit:
		return errs.Invalid(fmt.Sprintf("%s is longer than %d bytes", name, limit))
	case strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return errs.Invalid(name + " has a control character")
	}
	return nil
}

// checkMerchant returns an error if id is not a valid merchant ID, or if merchants is not empty and
// does not contain it.
func checkMerchant(id string, merchants []string) error {
	if err := checkField("merchant_id", id); err != nil {
		return err
	}
	if !isSegment(id) {
		return errs.Invalid(`merchant_id must be usable as a URL segment: not "." or "..", and no slash, backslash or %`)
	}
	if len(merchants) > 0 && !slices.Contains(merchants, id) {
		return payments.ErrUnknownMerchant
	}
	return nil
}

// isSegment reports whether name can be used as one URL path segment without being altered on the
// way. Clients and proxies resolve dot segments even if escaped (RFC 3986 §5.2.4), decode %2F,
// sometimes twice, and treat a backslash as a slash.
func isSegment(name string) bool {
	return name != "." && name != ".." && !strings.ContainsAny(name, `/\%`)
}

// ParseOrder parses and validates the body of POST /payments. merchant is the authenticated merchant
// that sent it, or "" for a buyer. Unknown members, such as a client timestamp, are ignored, except for
// processor options such as capture_method. Each known member must appear once and have the right type.
// An empty merchants list allows any merchant. Errors have CodeInvalid, or CodeForbidden if a
// merchant's order names another merchant.
//
// The amount must consist of digits only. 3000.0, 3e3, "3000" and -0 are rejected, so that the
// fingerprinted amount is exactly the amount sent to the processor.
func ParseOrder(body []byte, merchant string, merchants []string, currencies psp.Currencies) (payments.Order, error) {
	return Config{Merchants: merchants}.parseOrder(body, merchant, currencies)
}

// parseOrder implements [ParseOrder]. If a buyer's order has no merchant_id, it uses
// c.DefaultMerchant.
func (c Config) parseOrder(body []byte, merchant string, currencies psp.Currencies) (payments.Order, error) {
	members, err := idempotency.ObjectMembers(body) // strict: UTF-8, surrogates, repeated members
	if err != nil {
		return payments.Order{}, err
	}
	if err := rejectOptions(members); err != nil {
		return payments.Order{}, err
	}

	method, err := methodField(members)
	if err != nil {
		return payments.Order{}, err
	}

	o := payments.Order{MerchantID: cmp.Or(merchant, c.DefaultMerchant)}
	required := []orderField{
		{"order_id", &o.OrderID},
		{"merchant_id", &o.MerchantID},
		{"currency", &o.Currency},
		{method, &o.Method},
	}
	for i, f := range append(required, optionalFields(&o)...) {
		// A required field may be left out if it already has a default, as merchant_id can.
		optional := i >= len(required) || *f.value != ""
		m, ok := memberNamed(members, f.name)
		switch {
		case optional && (!ok || string(m.Value) == "null"):
			continue
		case !ok:
			return payments.Order{}, errs.Invalid(f.name + " is missing")
		}
		if *f.value, ok = m.Text(); !ok {
			return payments.Order{}, errs.Invalid(f.name + " must be a string")
		}
	}

	if o.Amount, err = readAmount(members); err != nil {
		return payments.Order{}, err
	}
	return o, cmp.Or(checkSender(o, merchant), checkOrder(o, c.Merchants, currencies), checkMethod(method, o.Method))
}

// The two members that can name an order's card.
const (
	fieldMethod = "payment_method"
	fieldToken  = "confirmation_token"
)

// methodField returns which JSON member identifies the order's card: confirmation_token if the request
// has one, and otherwise payment_method. It rejects a request that has both.
func methodField(members []idempotency.Member) (string, error) {
	hasToken := slices.ContainsFunc(members, func(m idempotency.Member) bool {
		return foldName(m.Name) == foldName(fieldToken) && string(m.Value) != "null"
	})
	if !hasToken {
		return fieldMethod, nil
	}
	if m, ok := memberNamed(members, fieldMethod); ok && string(m.Value) != "null" {
		return "", errs.Invalid("send only one of payment_method and confirmation_token")
	}
	return fieldToken, nil
}

// checkMethod checks the value of the member that names the order's card.
func checkMethod(field, value string) error {
	// A token must be in the token's member, and a payment method in the other.
	if psp.IsConfirmationToken(value) != (field == fieldToken) {
		return errs.Invalid("an ID that starts with ctoken_ belongs in confirmation_token, and any other in payment_method")
	}
	return checkField(field, value)
}

// unsupportedOptions are the parameters of Stripe's PaymentIntents and Charges that change when,
// how or for whom a card is charged (docs.stripe.com/api/payment_intents/create). Ignoring one
// would move money in a way that the caller did not intend.
var unsupportedOptions = []string{
	"amount_details", "application_fee", "application_fee_amount", "automatic_payment_methods",
	"capture", "capture_method", "confirm", "confirmation_method",
	"destination", "error_on_requires_action", "excluded_payment_method_types", "mandate",
	"mandate_data", "off_session", "on_behalf_of", "payment_method_configuration",
	"payment_method_data", "payment_method_options", "payment_method_types", "radar_options",
	"return_url", "setup_future_usage", "shipping", "statement_descriptor",
	"statement_descriptor_suffix", "transfer_data", "transfer_group", "use_stripe_sdk",
}

// rejectOptions returns an error if the request sets a Stripe option that this service does not
// support, in any spelling, such as capture_method or captureMethod.
func rejectOptions(members []idempotency.Member) error {
	for _, m := range members {
		if option, ok := optionsBySpelling[foldName(m.Name)]; ok && string(m.Value) != "null" {
			return errs.Invalid(option + " is not supported; remove it. Every payment is a card charge " +
				"that is captured immediately")
		}
	}
	return nil
}

var optionsBySpelling = func() map[string]string {
	options := map[string]string{}
	for _, name := range unsupportedOptions {
		options[foldName(name)] = name
	}
	return options
}()

func foldName(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", "")) }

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
		return 0, errs.Invalid("amount is missing")
	}

	literal := string(m.Value)
	if strings.Trim(literal, "0123456789") != "" {
		return 0, errs.Invalid("amount must be an integer in the currency's smallest unit, written with digits only")
	}
	n, err := strconv.ParseInt(literal, 10, 64)
	if err != nil {
		return 0, errs.Invalid("amount is too large")
	}
	return n, nil
}
