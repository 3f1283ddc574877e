package checkurl

import (
	"cmp"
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
	shape      string // the same without JSON array indexes, such as items.sku
	value      string // the value with JSON or URL escaping removed
	start, end int
	// encode escapes a replacement value for JSON or a form. It is nil if no escaping is needed.
	encode func(string) string
}

// wholeBody is the name of the only field of a body that has no structure.
const wholeBody = "body"

// null reports whether the field has no value.
func (f field) null() bool { return f.value == "null" && f.encode == nil }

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
	return []field{{path: wholeBody, shape: wholeBody, value: body, end: len(body)}}
}

// jsonFields returns the scalars of a JSON text at any depth, or nil if it is not valid.
func jsonFields(text string) []field {
	if !json.Valid([]byte(text)) {
		return nil
	}

	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber() // IDs may exceed float64 precision

	var fields []field
	var walk func(path, shape string)
	walk = func(path, shape string) {
		from := int(d.InputOffset())
		token, _ := d.Token() // the text is valid
		if open, ok := token.(json.Delim); ok {
			for i := 0; d.More(); i++ {
				if open == '[' {
					walk(fmt.Sprintf("%s[%d]", path, i), shape)
					continue
				}
				key, _ := d.Token()
				walk(fmt.Sprint(path, ".", key), fmt.Sprint(shape, ".", key))
			}
			_, _ = d.Token() // the closing bracket or brace
			return
		}

		end := int(d.InputOffset())
		// The text since the previous token begins with separators, which are not part of the value.
		raw := strings.TrimLeft(text[from:end], ":, \t\r\n")
		f := field{path: strings.TrimPrefix(path, "."), shape: strings.TrimPrefix(shape, "."), value: raw, start: end - len(raw), end: end}
		f.path, f.shape = cmp.Or(f.path, wholeBody), cmp.Or(f.shape, wholeBody)
		if s, ok := token.(string); ok {
			f.value, f.encode = s, quoteJSON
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
				shape:  name,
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

// multipartFields returns the named parts of a multipart body, with the position of each part's
// content.
func multipartFields(body, boundary string) []field {
	var fields []field
	offset, separator := 0, "\r\n--"+boundary
	for part := range strings.SplitSeq(body, separator) {
		if m := partHeader.FindStringSubmatch(part); m != nil {
			header, name := m[0], m[1]
			fields = append(fields, field{
				path:  name,
				shape: name,
				value: part[len(header):],
				start: offset + len(header),
				end:   offset + len(part),
			})
		}
		offset += len(part) + len(separator)
	}
	return fields
}

var xmlElement = regexp.MustCompile(`<(?:\w+:)?([\w.-]+)[^<>]*>([^<>]+)</`)

// xmlFields returns the XML elements that contain only text, with the position of that text.
func xmlFields(body string) []field {
	var fields []field
	for _, at := range xmlElement.FindAllStringSubmatchIndex(body, -1) {
		// at[2:4] delimits the element's name, and at[4:6] its text.
		name, value := body[at[2]:at[3]], body[at[4]:at[5]]
		if strings.TrimSpace(value) != "" {
			fields = append(fields, field{path: name, shape: name, value: value, start: at[4], end: at[5]})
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

	// Change the last digit, or else the last letter, to its neighbor.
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
	case strings.IndexByte("9zZ", b[at]) >= 0: // the next character would not be a digit or letter
		b[at]--
	default:
		b[at]++
	}

	return string(b)
}

// ignores reports whether --ignore-field names the field, or an object or array that contains it. A name
// matches at any depth, unless it begins with "$.".
func (r *recipe) ignores(f field) bool {
	return slices.ContainsFunc(r.IgnoreFields, func(name string) bool {
		return strings.Contains(".$."+f.shape+".", "."+name+".") || plainPath(name) == f.path
	})
}

// plainPath removes the root from a JSONPath such as $.order.id.
func plainPath(path string) string {
	return strings.TrimPrefix(strings.Replace(path, "$[", "[", 1), "$.")
}

// ignoreFlag returns the flag that makes the checker accept differences in the given fields.
func ignoreFlag(shapes []string) string {
	if len(shapes) == 0 {
		return ""
	}
	return "--ignore-field " + shellQuote("$."+strings.Join(shapes, ",$."))
}

// shellQuote makes text, which may come from the server, safe to paste into a shell.
func shellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// valueAt returns the value of the field with the given path, or false if there is none or it is null.
func valueAt(fields []field, path string) (string, bool) {
	if i := slices.IndexFunc(fields, func(f field) bool { return f.path == path }); i >= 0 {
		return fields[i].value, !fields[i].null()
	}
	return "", false
}
