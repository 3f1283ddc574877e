package checkurl

import (
	"encoding/json"
	"fmt"
	"mime"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// field is a scalar value in a body or a query string, and its position in that text.
type field struct {
	path       string // where the value is in the document, such as items[0].sku
	name       string // the last JSON member name in path, such as sku
	value      string // the value with JSON or URL escaping removed
	literal    bool   // the value is a JSON number, boolean or null, not a string
	start, end int
	// encode escapes a replacement value for JSON or a form. It is nil if no escaping is needed.
	encode func(string) string
}

// set returns text with the field's value replaced.
func (f field) set(text, value string) string {
	if f.encode != nil {
		value = f.encode(value)
	}
	return text[:f.start] + value + text[f.end:]
}

// bodyFields returns the fields of a JSON, multipart, XML or form body in order. Any other body
// is a single field.
func bodyFields(body, contentType string) []field {
	mediaType, params, _ := mime.ParseMediaType(contentType)
	switch {
	case body == "":
		return nil
	case json.Valid([]byte(body)):
		return jsonFields(body)
	case params["boundary"] != "":
		return multipartFields(body, params["boundary"])
	case strings.HasPrefix(body, "<"):
		return xmlFields(body)
	case mediaType == "application/x-www-form-urlencoded" && strings.Contains(body, "="):
		return formFields(body, 0)
	}
	return []field{{path: "body", name: "body", value: body, end: len(body)}}
}

// jsonFields returns the scalars of a JSON text at any depth, or nil if it is not valid.
func jsonFields(text string) []field {
	if !json.Valid([]byte(text)) {
		return nil
	}

	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber() // IDs may exceed float64 precision

	var fields []field
	var walk func(path, name string)
	walk = func(path, name string) {
		from := int(d.InputOffset())
		token, _ := d.Token() // the text is valid
		if open, ok := token.(json.Delim); ok {
			for i := 0; d.More(); i++ {
				if open == '[' {
					walk(fmt.Sprintf("%s[%d]", path, i), name)
					continue
				}
				key, _ := d.Token()
				walk(strings.TrimPrefix(fmt.Sprint(path, ".", key), "."), fmt.Sprint(key))
			}
			_, _ = d.Token()
			return
		}

		end := int(d.InputOffset())
		raw := strings.TrimLeft(text[from:end], ":, \t\r\n")
		f := field{path: path, name: name, value: raw, literal: true, start: end - len(raw), end: end}
		if s, ok := token.(string); ok {
			f.value, f.literal, f.encode = s, false, quoteJSON
		}
		fields = append(fields, f)
	}

	walk("", "")
	return fields
}

func quoteJSON(s string) string {
	text, _ := json.Marshal(s) // a string always encodes
	return string(text)
}

// formFields parses the URL-encoded name=value pairs in text[offset:]. The fields' positions are
// relative to the whole text.
func formFields(text string, offset int) []field {
	var fields []field
	for pair := range strings.SplitSeq(text[offset:], "&") {
		rawName, rawValue, ok := strings.Cut(pair, "=")
		name, nameErr := url.QueryUnescape(rawName)
		value, valueErr := url.QueryUnescape(rawValue)
		if ok && nameErr == nil && valueErr == nil {
			fields = append(fields, field{
				path:   name,
				name:   name,
				value:  value,
				start:  offset + len(rawName) + 1,
				end:    offset + len(pair),
				encode: escapeForm,
			})
		}
		offset += len(pair) + 1
	}
	return fields
}

func queryFields(rawURL string) []field {
	if at := strings.IndexByte(rawURL, '?'); at >= 0 {
		return formFields(rawURL, at+1)
	}
	return nil
}

var partHeader = regexp.MustCompile(`(?is)^.*?\bname="([^"]*)".*?\r\n\r\n`)

func multipartFields(body, boundary string) []field {
	var fields []field
	offset, separator := 0, "\r\n--"+boundary
	for part := range strings.SplitSeq(body, separator) {
		if m := partHeader.FindStringSubmatch(part); m != nil {
			fields = append(fields, field{
				path:  m[1],
				name:  m[1],
				value: part[len(m[0]):],
				start: offset + len(m[0]),
				end:   offset + len(part),
			})
		}
		offset += len(part) + len(separator)
	}
	return fields
}

var xmlElement = regexp.MustCompile(`<(?:\w+:)?([\w.-]+)[^<>]*>([^<>]+)</`)

func xmlFields(body string) []field {
	var fields []field
	for _, at := range xmlElement.FindAllStringSubmatchIndex(body, -1) {
		name, value := body[at[2]:at[3]], body[at[4]:at[5]]
		if strings.TrimSpace(value) != "" {
			fields = append(fields, field{path: name, name: name, value: value, start: at[4], end: at[5]})
		}
	}
	return fields
}

// alternatives maps request values, such as "USD", to different valid ones, such as "EUR".
// field.changed uses it for values that would become invalid if one character were changed.
var alternatives = map[string]string{
	"true": "false", "false": "true",
	"USD": "EUR", "EUR": "USD", "GBP": "USD", "JPY": "USD", "CAD": "USD", "AUD": "USD", "INR": "USD",
	"usd": "eur", "eur": "usd", "gbp": "usd", "jpy": "usd", "cad": "usd", "aud": "usd", "inr": "usd",
	"US": "CA", "GB": "US", "DE": "FR", "FR": "DE",
	"": "x",
}

// changed returns a value that differs from f's and is likely to be valid too. It changes as little
// as possible, which also exposes servers that compare requests only by a length, a prefix or a
// rounded number.
func (f field) changed() string {
	if other, ok := alternatives[f.value]; ok {
		return other
	}

	b := []byte(f.value)
	at := strings.LastIndexAny(f.value, "0123456789")
	if at < 0 {
		at = strings.LastIndexFunc(f.value, func(r rune) bool {
			return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z'
		})
	}

	switch {
	case at < 0:
		return f.value + "x"
	case strings.IndexByte("9zZ", b[at]) >= 0:
		b[at]--
	default:
		b[at]++
	}

	return string(b)
}

var (
	wordBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	nonWord      = regexp.MustCompile(`[^a-z0-9]+`)
)

// snakeCase normalizes requestId, Request-ID and request.id to request_id.
func snakeCase(name string) string {
	name = strings.ToLower(wordBoundary.ReplaceAllString(name, "${1}_$2"))
	return strings.Trim(nonWord.ReplaceAllString(name, "_"), "_")
}

// Patterns that classify request and response fields by their conventional names. The checker needs
// them because a server's behaviour cannot show whether a field, such as a timestamp, may differ
// between attempts of one request. Users can name more such fields with --ignore-field.
var (
	// perAttempt matches the names of fields, such as request_id or timestamp, that may differ
	// between a request and its retry, or between their responses.
	perAttempt = regexp.MustCompile(`(^|_)(` +
		`(request|req|response|trace|span|correlation|debug|log)_?id|trace(parent)?|` +
		`(sent|requested|served|generated|responded|replayed|retrieved|updated|modified)_at|` +
		`(client|server|request|response)_(time|ts|version)|timestamp|ts|now|` +
		`attempts?|retry|retries|retry_count|nonce|signature|csrf\w*|authenticity_token|user_agent|` +
		`took|elapsed|latency|duration_ms|served_by|replay\w*|cached` +
		`)(_ms)?$`)

	// paymentData matches names that look like those of perAttempt but select what is paid, or with
	// which card, such as Braintree's payment_method_nonce.
	paymentData = regexp.MustCompile(`(^|_)(payment|method|card|invoice|refund|payout|transfer)_(nonce|request_?id)$`)

	// presentationParameter matches query parameters that only affect the response's format, such
	// as expand, or track where a visitor came from, such as utm_source.
	presentationParameter = regexp.MustCompile(`^(` +
		`(expand|include|embed|fields|select)(_.*)?|format|alt|pretty\w*|verbose|debug|callback|timeout|wait|` +
		`locale|lang(uage)?|hl|tz|time_?zone|v|(api.)?version|utm_\w+|gclid|fbclid|_?` +
		`)$`)

	// identifier matches the names of fields that can identify a record, such as order_id.
	identifier = regexp.MustCompile(`(^|_)(id|uuid|guid|pk|number|no|ref|reference)$`)
)

func (f field) perAttempt() bool {
	path := snakeCase(f.path)
	return perAttempt.MatchString(path) && !paymentData.MatchString(path)
}

func (f field) identifier() bool { return identifier.MatchString(snakeCase(f.name)) && !f.perAttempt() }

// ignores reports whether --ignore-field names the field, or an object or array that contains it.
func (r *recipe) ignores(f field) bool {
	return slices.ContainsFunc(r.IgnoreFields, func(name string) bool {
		name = strings.TrimPrefix(name, "$.")
		return name == f.name || name == f.path ||
			strings.HasPrefix(f.path, name+".") || strings.HasPrefix(f.path, name+"[")
	})
}

// fieldAt returns the field whose path equals path, or false if there is none.
func fieldAt(fields []field, path string) (field, bool) {
	if i := slices.IndexFunc(fields, func(f field) bool { return f.path == path }); i >= 0 {
		return fields[i], true
	}
	return field{}, false
}

// echoes reports whether the response field f repeats the request field sent. The value must match
// as well as the name: the quantity of a product in stock is not the quantity that was ordered.
func (f field) echoes(sent field) bool {
	generated := strings.Contains(sent.value, uniqueMark) || strings.Contains(sent.value, keyMark)
	return f.name == sent.name && (generated || equalValues(f, sent) || strings.EqualFold(f.value, sent.value))
}

var arrayIndex = regexp.MustCompile(`\[\d+\]`)

// countIn returns how many of fields have the value and path of f, ignoring array indexes.
func (f field) countIn(fields []field) (n int) {
	path := arrayIndex.ReplaceAllString(f.path, "[]")
	for _, other := range fields {
		if other.name == f.name && equalValues(f, other) && arrayIndex.ReplaceAllString(other.path, "[]") == path {
			n++
		}
	}
	return n
}
