// Package fingerprint decides when two HTTP requests are the same. It normalizes the path, query
// and body, so that a retry matches even if a client or proxy encodes it differently.
package fingerprint

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/internal/strictjson"
	"github.com/retryproof/retryproof/retrytype"
)

// A request body is hashed once for each of these formats that it can be parsed as. The constants
// are the version numbers of those hashes in the fingerprint; two bodies are compared by the
// highest version that both have. Version 1 is left to the fingerprint of a Go value.
const (
	asBytes = 2 + iota
	asForm
	asJSON
)

// Format returns how the request body was parsed to compute f, for error messages: "JSON", "form
// fields" or "raw bytes".
func Format(f retrytype.Fingerprint) string {
	switch f.Version() {
	case asJSON:
		return "JSON"
	case asForm:
		return "form fields"
	}
	return "raw bytes"
}

// Request returns the fingerprint of the query and body of r. limit caps the decompressed size of
// the body, and ignore lists the fields to leave out; see [Body].
//
// endpoint is the route's custom endpoint, or "" if it has none. With a custom endpoint, the
// fingerprint also covers the path parameters that the endpoint omits. Without one, it covers the
// rewritten path, if middleware has rewritten it.
func Request(r *http.Request, body []byte, limit int64, ignore []string, endpoint string) (retrytype.Fingerprint, error) {
	fields, err := Body(r.Header, body, limit, ignore)
	if err != nil {
		return "", err
	}
	if endpoint != "" {
		fields = appendParameters(fields, r, endpoint)
	} else {
		fields = appendRewrite(fields, r)
	}
	return retrytype.FingerprintOf(AppendQuery(fields, r.URL)...), nil
}

// Body returns one fingerprint field for each way that body can be parsed:
//
//   - As JSON, in the form of [strictjson.Canonical] and without the members in ignore. Any object or
//     array qualifies, because clients and proxies often send a wrong or missing Content-Type.
//   - As a URL-encoded or multipart form: field names, file names and contents, without those in
//     ignore. The order of values with the same name matters; the multipart boundary does not.
//   - As raw bytes, always.
//
// A gzip or deflate body is decompressed first, unless the result exceeds limit bytes.
//
// Body returns an error if a non-empty body is declared as JSON but is not valid. The raw bytes
// field is returned even then.
func Body(h http.Header, body []byte, limit int64, ignore []string) ([]retrytype.Field, error) {
	plain, ok := httpx.Content(h, body, limit)
	fields := make([]retrytype.Field, 0, 2)
	fields = append(fields, digestField("bytes", plain).Only(asBytes))
	if !ok || len(plain) == 0 {
		return fields, nil
	}

	media, params, _ := mime.ParseMediaType(h.Get("Content-Type")) // malformed means no type
	start := bytes.TrimLeft(plain, " \t\r\n")
	if httpx.IsJSON(media) || bytes.HasPrefix(start, []byte("{")) || bytes.HasPrefix(start, []byte("[")) {
		canonical, err := strictjson.Canonical(plain, ignore...)
		if err == nil {
			return append(fields, digestField("json", canonical).Only(asJSON)), nil
		}
		if httpx.IsJSON(media) {
			return fields, err
		}
	}

	if form, err := canonicalForm(media, params["boundary"], plain, ignore); err == nil {
		fields = append(fields, digestField("form", []byte(form)).Only(asForm))
	}
	return fields, nil
}

// digestField returns a fingerprint field that holds the SHA-256 of text, which avoids copying a
// large body into a string.
func digestField(name string, text []byte) retrytype.Field {
	sum := sha256.Sum256(text)
	return retrytype.Text(name, string(sum[:]))
}

// maxParts limits the parts that are parsed in a multipart form, as net/http does. A body with this
// many parts or more is compared as raw bytes, because parsing many tiny parts costs far more than
// their size suggests.
const maxParts = 1000

// maxPairs is the same limit for a URL-encoded form, and is that of [url.ParseQuery].
const maxPairs = 10000

// canonicalForm returns one text for all encodings of a URL-encoded or multipart form, without the
// fields in ignore.
func canonicalForm(media, boundary string, body []byte, ignore []string) (string, error) {
	if media == "application/x-www-form-urlencoded" {
		return canonicalPairs(string(body), ignore)
	}

	form, err := parseMultipart(media, boundary, body)
	if err != nil {
		return "", err
	}
	for _, name := range ignore {
		form.Del(name)
		form.Del(url.Values{name: {""}}.Encode())
	}
	return form.Encode(), nil
}

// canonicalPairs is canonicalForm for a URL-encoded form. As in a query, a pair that cannot be parsed is
// kept verbatim, unless it is ignored.
func canonicalPairs(body string, ignore []string) (string, error) {
	if strings.Count(body, "&") >= maxPairs {
		return "", errors.New("the form has too many fields")
	}

	pairs := slices.DeleteFunc(strings.Split(body, "&"), func(pair string) bool {
		escaped, _, _ := strings.Cut(pair, "=")
		name, err := url.QueryUnescape(escaped)
		return err == nil && slices.Contains(ignore, name)
	})
	body = strings.Join(pairs, "&")

	// Stored fingerprints have the order of Encode, which differs from a query's if a name is escaped.
	if form, err := url.ParseQuery(body); err == nil {
		return form.Encode(), nil
	}
	return normalizeQuery(body), nil
}

// parseMultipart parses a multipart form. A field is keyed by its name and file name, and its value is
// the SHA-256 of its content.
func parseMultipart(media, boundary string, body []byte) (url.Values, error) {
	if !strings.HasPrefix(media, "multipart/") || boundary == "" {
		return nil, errors.New("the body is not a URL-encoded or multipart form")
	}

	form, parts := url.Values{}, multipart.NewReader(bytes.NewReader(body), boundary)
	digest, buffer := sha256.New(), make([]byte, 4<<10)
	for range maxParts {
		part, err := parts.NextPart()
		if errors.Is(err, io.EOF) {
			return form, nil
		}
		if err != nil {
			return nil, err
		}

		digest.Reset()
		if _, err := io.CopyBuffer(digest, part, buffer); err != nil {
			return nil, err
		}
		name := url.Values{part.FormName(): {part.FileName()}}
		form.Add(name.Encode(), string(digest.Sum(nil)))
	}
	return nil, errors.New("the multipart form has too many parts")
}
