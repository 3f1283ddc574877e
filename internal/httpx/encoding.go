package httpx

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Codings returns the content codings of a message in the order they were applied, in lowercase
// and without "identity" (RFC 9110 §8.4).
func Codings(h http.Header) []string {
	var out []string
	for _, coding := range List(h, "Content-Encoding") {
		coding = strings.ToLower(coding)
		if coding != "identity" {
			out = append(out, strings.TrimPrefix(coding, "x-")) // x-gzip, x-compress
		}
	}
	return out
}

// AcceptsAll reports whether the request's Accept-Encoding allows all codings (RFC 9110 §12.5.3).
// A client that omits the header may be unable to decompress, so it accepts none.
func AcceptsAll(request http.Header, codings []string) bool {
	return !slices.ContainsFunc(codings, func(coding string) bool { return !accepts(request, coding) })
}

// accepts reports whether the request's Accept-Encoding allows the coding want, by name or through
// "*". A weight of q=0, or a malformed one, rejects it.
func accepts(request http.Header, want string) bool {
	rest := false // whether "*" allows codings that are not listed
	for _, coding := range SplitList(request.Values("Accept-Encoding")...) {
		coding = strings.ToLower(coding)
		name, params, _ := strings.Cut(coding, ";")
		_, q, weighted := strings.Cut(params, "q=")
		weight, err := strconv.ParseFloat(trimOWS(q), 64)
		ok := !weighted || err == nil && weight > 0
		name = trimOWS(name)
		switch {
		case strings.TrimPrefix(name, "x-") == want:
			return ok
		case name == "*":
			rest = ok
		}
	}
	return rest
}

// ErrCannotDecompress reports an unsupported content coding, or a body whose decompressed size
// exceeds the limit passed to [Decompress].
var ErrCannotDecompress = errors.New("idempotency: cannot decompress the body: " +
	"its Content-Encoding is unsupported or the decompressed body is too large")

// Decompress removes one content coding, gzip or deflate. It fails if the result exceeds limit
// bytes, to defend against decompression bombs. For a truncated body it returns the readable prefix
// and an error. For a body that is not in the given coding it returns nil and an error.
func Decompress(body []byte, coding string, limit int64) (plain []byte, err error) {
	var from io.Reader
	switch coding {
	case "gzip":
		from, err = gzip.NewReader(bytes.NewReader(body))
	case "deflate":
		from, err = inflate(body)
	default:
		err = ErrCannotDecompress
	}
	if err != nil {
		return nil, err
	}
	plain, err = io.ReadAll(io.LimitReader(from, limit+1))
	if int64(len(plain)) > limit {
		return nil, ErrCannotDecompress
	}
	return plain, err
}

// Content returns a message's body without its content coding, decompressing at most limit bytes.
// If that fails, it returns the body unchanged and false. Nested codings are not removed, because
// they can cost unbounded work while producing no output.
func Content(h http.Header, body []byte, limit int64) ([]byte, bool) {
	codings := Codings(h)
	if len(codings) != 1 {
		return body, len(codings) == 0
	}

	plain, err := Decompress(body, codings[0], limit)
	if err != nil {
		return body, false
	}
	return plain, true
}

// inflate returns a reader that decompresses the "deflate" content coding. That coding is defined
// as zlib, but some servers omit the zlib header (RFC 9110 §8.4.1.2), so both forms are accepted.
func inflate(compressed []byte) (io.Reader, error) {
	in := bytes.NewReader(compressed)
	if hasZlibHeader(compressed) {
		return zlib.NewReader(in)
	}
	return flate.NewReader(in), nil
}

// hasZlibHeader reports whether data begins with the two bytes that RFC 1950 §2.2 defines.
func hasZlibHeader(data []byte) bool {
	if len(data) < 2 {
		return false
	}
	isDeflate := data[0]&0x0f == 8
	header := int(data[0])<<8 | int(data[1])
	return isDeflate && header%31 == 0
}
