package idempotency

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"strings"

	"github.com/retryproof/retryproof"
)

// Meaning is what a request asks for, as read from it before anything runs.
type Meaning struct {
	// Fingerprint is compared with that of earlier requests with the same key.
	Fingerprint retryproof.Fingerprint
	// ReadAs says how the request with a fingerprint was read, as in "JSON". A client whose
	// key was used for something else hears it of the first request. Defaults to nothing.
	ReadAs func(retryproof.Fingerprint) string
	// GuardID names the effect. Defaults to retryproof.DeriveScoped("effect", scope).
	GuardID retryproof.ID
	// Row is the business row to record before anything runs; nil for the generic
	// guard table.
	Row any
	// Value is handed to the handler, which gets it with ValueFrom: what was
	// fingerprinted and what is done then cannot differ.
	Value any
}

// The ways to read a body are versions of its fingerprint: two bodies are compared by the
// last of these in which both could be read.
const (
	asBytes = 1 + iota
	asForm
	asJSON
)

func readAs(f retryproof.Fingerprint) string {
	return map[int]string{asBytes: "bytes, which all count", asForm: "a form, field by field", asJSON: "JSON"}[f.Version()]
}

// ReadBody returns the default reader of a request's meaning, which is its query, whatever the
// order of the names, and what the body says, whatever carries it. Method and path are not part
// of it, since they are in the endpoint.
//
//   - JSON counts by its canonical form, see [CanonicalJSON]: what Content-Type calls
//     JSON, and any object or array, since many clients and proxies name the type wrongly
//     or not at all. Members named in ignore do not count.
//   - A form, urlencoded or multipart, counts by the names, file names and contents of its
//     fields. The order of the fields of one name counts, the boundary does not. One with
//     more fields than net/http reads into a form counts byte for byte.
//   - Anything else counts byte for byte, and so does a form or JSON whose repeat cannot
//     be read as the first was.
//
// A body that came packed with gzip or deflate is unpacked first, up to 1 MiB, or
// Config.MaxBody in the default reader; a larger one, and other codings, count as they
// were sent. An empty body is a meaning too, also where JSON is announced; other text that
// is announced as JSON and is none is refused.
func ReadBody(ignore ...string) func(r *http.Request, body []byte) (Meaning, error) {
	return readBodies(defaultMaxBody, ignore)
}

func readBodies(limit int64, ignore []string) func(r *http.Request, body []byte) (Meaning, error) {
	return func(r *http.Request, body []byte) (Meaning, error) {
		fields, err := contentOf(r.Header, body, limit, ignore)
		if err != nil {
			return Meaning{}, err
		}
		return Meaning{Fingerprint: retryproof.FingerprintOf(withQuery(fields, r.URL)...), ReadAs: readAs}, nil
	}
}

// withQuery adds the query of a URL that has one to the fields of a meaning.
func withQuery(fields []retryproof.Field, u *url.URL) []retryproof.Field {
	if query := spelledQuery(u.RawQuery); query != "" {
		return append(fields, digestField("query", []byte(query)))
	}
	return fields
}

// contentOf is what a body says, read in every way that it allows. The error is about what is
// announced as JSON; the fields are right all the same.
func contentOf(h http.Header, body []byte, limit int64, ignore []string) ([]retryproof.Field, error) {
	plain, ok := unpackBody(h, body, limit)
	fields := []retryproof.Field{digestField("bytes", plain).Only(asBytes)}
	if !ok || len(plain) == 0 {
		return fields, nil
	}
	media, params, _ := mime.ParseMediaType(h.Get("Content-Type")) // a broken one names no type
	start := bytes.TrimLeft(plain, " \t\r\n")
	if isJSON(media) || bytes.HasPrefix(start, []byte("{")) || bytes.HasPrefix(start, []byte("[")) {
		canonical, err := CanonicalJSON(plain, ignore...)
		if err == nil {
			return append(fields, digestField("json", canonical).Only(asJSON)), nil
		}
		if isJSON(media) {
			return fields, err
		}
	}
	if form, err := formOf(media, params["boundary"], plain); err == nil {
		fields = append(fields, digestField("form", []byte(form.Encode())).Only(asForm))
	}
	return fields, nil
}

// digestField spares a copy of a large text.
func digestField(name string, text []byte) retryproof.Field {
	sum := sha256.Sum256(text)
	return retryproof.Text(name, string(sum[:]))
}

// unpackBody undoes the content coding of a body, and reports false for one that it has to
// leave as it was sent. It undoes one coding only: what is packed twice may unpack to
// nothing for ever.
func unpackBody(h http.Header, body []byte, limit int64) ([]byte, bool) {
	packed := codings(h)
	if len(packed) != 1 {
		return body, len(packed) == 0
	}
	plain, err := unpack(body, packed[0], limit)
	if err != nil {
		return body, false
	}
	return plain, true
}

// maxParts is how many parts of a multipart body are told apart, as many as net/http reads
// into a form. More would cost far more than their length.
const maxParts = 1000

// formOf reads the fields of a form; those of a multipart body by name and file name, with
// digests of their contents.
func formOf(media, boundary string, body []byte) (url.Values, error) {
	if media == "application/x-www-form-urlencoded" {
		return url.ParseQuery(string(body))
	}
	if !strings.HasPrefix(media, "multipart/") || boundary == "" {
		return nil, errors.New("not a form")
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
	return nil, errors.New("too many parts")
}

// mediaType is the media type without parameters, in lower case; a broken header
// counts as it is.
func mediaType(h http.Header) string {
	value := h.Get("Content-Type")
	media, _, err := mime.ParseMediaType(value)
	if err != nil && media == "" {
		return value
	}
	return media
}

// isJSON reports JSON and the types that are built on it (RFC 6839).
func isJSON(media string) bool {
	return media == "application/json" || media == "text/json" || strings.HasSuffix(media, "+json")
}
