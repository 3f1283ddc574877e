package emulator

import (
	"maps"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/retryproof/retryproof/payments/psp"
)

// Stripe's limits on metadata: the number of keys, and the length of a key and of a value.
const (
	maxMetadataKeys  = 50
	maxMetadataKey   = 40
	maxMetadataValue = 500
)

// param is a form parameter name split at its brackets. "metadata[payment_id]" has the base
// "metadata" and the key "payment_id"; "payment_method_types[]" has an empty key.
type param struct {
	base, key string
	nested    bool
}

// parseParam splits a parameter name. It supports only one level of nesting.
func parseParam(name string) (param, bool) {
	base, rest, nested := strings.Cut(name, "[")
	if !nested {
		return param{base: name}, name != "" && !strings.Contains(name, "]")
	}
	key, ok := strings.CutSuffix(rest, "]")
	if !ok || base == "" || strings.ContainsAny(key, "[]") || strings.Contains(base, "]") {
		return param{}, false
	}
	return param{base, key, true}, true
}

// form holds a request's syntactically valid parameters.
type form struct {
	values   map[string]string
	metadata map[string]string
	from, to int64 // created[gte] and created[lt], in Unix seconds

	explicitTypes bool // payment_method_types was given
	automatic     bool // automatic_payment_methods was given
	noRedirects   bool // automatic_payment_methods[allow_redirects] is "never"
}

// parseForm parses in, rejecting unknown parameters, duplicates and invalid UTF-8.
func parseForm(in url.Values, allowed ...string) (*form, *failure) {
	f := &form{values: map[string]string{}, metadata: map[string]string{}, from: math.MinInt64, to: math.MaxInt64}
	for _, name := range slices.Sorted(maps.Keys(in)) {
		p, ok := parseParam(name)
		if !ok || !slices.Contains(allowed, p.base) {
			return nil, invalid("parameter_unknown", name, "Received unknown parameter: "+strconv.QuoteToASCII(name))
		}
		list := in[name]
		if len(list) != 1 && !strings.HasSuffix(name, "[]") {
			return nil, invalid("", name, "The parameter is given more than once.")
		}
		for _, v := range list {
			if fail := f.set(name, p, v); fail != nil {
				return nil, fail
			}
		}
	}
	return f, nil
}

// set validates the value v of one parameter and stores it in f. name is the full name, such as
// "metadata[payment_id]", and p is its parsed form.
func (f *form) set(name string, p param, v string) *failure {
	if !utf8.ValidString(v) || !utf8.ValidString(name) {
		return invalid("", name, "The parameter is not UTF-8.")
	}
	switch p.base {
	case "metadata":
		return f.setMetadata(name, p, v)
	case "payment_method_types":
		if v != "card" {
			return invalid("", "payment_method_types", "This emulator supports only the card payment method type.")
		}
		f.explicitTypes = true
	case "created":
		bound, err := strconv.ParseInt(v, 10, 64)
		switch {
		case err == nil && p.key == "gte":
			f.from = bound
		case err == nil && p.key == "lt":
			f.to = bound
		default:
			return invalid("parameter_invalid_integer", name, "This emulator supports only integers in created[gte] and created[lt].")
		}
	case "automatic_payment_methods":
		if !slices.Contains([]string{"enabled", "allow_redirects"}, p.key) {
			return invalid("parameter_unknown", name, "Received unknown parameter: "+name)
		}
		f.automatic = true
		f.noRedirects = f.noRedirects || p.key == "allow_redirects" && v == "never"
	default:
		if p.nested {
			return invalid("parameter_unknown", name, "Received unknown parameter: "+strconv.QuoteToASCII(name))
		}
		f.values[p.base] = v
	}
	return nil
}

func (f *form) setMetadata(name string, p param, v string) *failure {
	switch {
	case !p.nested || p.key == "":
		return invalid("", name, "Metadata must be given as metadata[name]=value.")
	case len(p.key) > maxMetadataKey:
		return invalid("", name, "A metadata key can have at most 40 characters.")
	case utf8.RuneCountInString(v) > maxMetadataValue:
		return invalid("", name, "A metadata value can have at most 500 characters.")
	}
	if v != "" { // an empty value unsets
		f.metadata[p.key] = v
	}
	if len(f.metadata) > maxMetadataKeys {
		return invalid("", "metadata", "Metadata can have at most 50 keys.")
	}
	return nil
}

// flag parses a boolean parameter, which defaults to false.
func (f *form) flag(name string) (bool, *failure) {
	switch f.values[name] {
	case "", "false":
		return false, nil
	case "true":
		return true, nil
	}
	return false, invalid("", name, "Invalid boolean: must be true or false.")
}

// amount parses a positive amount in minor units. It returns 0 if the parameter is absent.
func (f *form) amount() (int64, *failure) {
	s, given := f.values["amount"]
	if !given {
		return 0, nil
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || strconv.FormatInt(n, 10) != s {
		return 0, invalid("parameter_invalid_integer", "amount", "Invalid integer: "+strconv.QuoteToASCII(s))
	}
	if n < 1 {
		return 0, invalid("parameter_invalid_integer", "amount", "This value must be greater than or equal to 1.")
	}
	return n, nil
}

// currencies lists the supported currencies.
var currencies = psp.StripeCurrencies()

// price validates and returns the amount and lower-case currency of a charge.
func (f *form) price() (amount int64, currency string, fail *failure) {
	if amount, fail = f.amount(); fail != nil {
		return 0, "", fail
	}
	given := f.values["currency"]
	c, supported := currencies[strings.ToUpper(given)]
	switch {
	case amount == 0:
		return 0, "", invalid("parameter_missing", "amount", "Missing required param: amount.")
	case given == "":
		return 0, "", invalid("parameter_missing", "currency", "Missing required param: currency.")
	case !supported:
		return 0, "", invalid("", "currency",
			"Invalid currency: "+strconv.QuoteToASCII(given)+". Use one that is supported, for example usd.")
	case amount < c.Min:
		return 0, "", invalid("amount_too_small", "amount", "Amount must be at least "+strconv.FormatInt(c.Min, 10)+".")
	case amount > c.Max:
		return 0, "", invalid("amount_too_large", "amount", "Amount must be no more than "+strconv.FormatInt(c.Max, 10)+".")
	}
	return amount, strings.ToLower(given), checkStep(amount, c)
}

// checkStep rejects an amount that is not a multiple of the currency's increment.
func checkStep(amount int64, c psp.Currency) *failure {
	if c.Step > 1 && amount%c.Step != 0 {
		return invalid("", "amount", "Amount must be divisible by "+strconv.FormatInt(c.Step, 10)+" in this currency.")
	}
	return nil
}

// limit reads the page size, 1 to 100, 10 when absent.
func (f *form) limit() (int, *failure) {
	s, given := f.values["limit"]
	if !given {
		return 10, nil
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > 100 {
		return 0, invalid("parameter_invalid_integer", "limit", "Limit must be an integer from 1 to 100.")
	}
	return n, nil
}
