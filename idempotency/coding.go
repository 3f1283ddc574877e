package idempotency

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

	"github.com/retryproof/retryproof/internal/effect"
)

// codings are the content codings of an answer in the order in which they were
// applied, in lower case and without "identity" (RFC 9110 §8.4).
func codings(h http.Header) []string {
	var out []string
	for _, coding := range fieldsOf(h, "Content-Encoding") {
		if coding = strings.ToLower(coding); coding != "identity" {
			out = append(out, strings.TrimPrefix(coding, "x-")) // x-gzip, x-compress
		}
	}
	return out
}

// acceptsAll reports whether the client asked for all of the codings (RFC 9110
// §12.5.3). Without the header a client may not be able to unpack, so that counts
// as no.
func acceptsAll(request http.Header, codings []string) bool {
	return !slices.ContainsFunc(codings, func(coding string) bool { return !accepts(request, coding) })
}

func accepts(request http.Header, want string) bool {
	rest := false // what "*" says of those that are not named
	for coding := range strings.SplitSeq(strings.ToLower(strings.Join(request.Values("Accept-Encoding"), ",")), ",") {
		name, params, _ := strings.Cut(coding, ";")
		_, q, weighted := strings.Cut(params, "q=")
		weight, err := strconv.ParseFloat(trimOWS(q), 64)
		ok := !weighted || err == nil && weight > 0
		switch name = trimOWS(name); {
		case strings.TrimPrefix(name, "x-") == want:
			return ok
		case name == "*":
			rest = ok
		}
	}
	return rest
}

// forClient is an answer in a form that the client takes: as it was recorded or, when the
// client did not ask for its codings, unpacked to limit bytes at most. It reports false, and gives it as it was, when there is no such form. A
// body that is not what its coding says stays as it was.
func forClient(request http.Header, a effect.Response, limit int) (effect.Response, bool) {
	packed := codings(a.Header)
	if len(a.Body) == 0 || acceptsAll(request, packed) {
		return a, true
	}
	plain := a.Body
	for _, coding := range slices.Backward(packed) { // the last one first
		out, err := unpack(plain, coding, int64(limit))
		switch {
		case errors.Is(err, errNotUnpacked):
			return a, false
		case out == nil:
			return a, true
		}
		plain = out // a broken end shows as a short body, as it did before
	}
	a.Header, a.Body = unpackedHeader(a.Header), plain
	return a, true
}

// unpackedHeader is the header of the unpacked form. It is another representation, so a
// strong validator becomes weak, digests of the packed one go, and caches are told what it
// depends on.
func unpackedHeader(packed http.Header) http.Header {
	h := without(packed, "Content-Digest", "Content-Encoding", "Content-Md5", "Digest", "Repr-Digest")
	if tag := h.Get("Etag"); tag != "" && !strings.HasPrefix(tag, "W/") {
		h.Set("Etag", "W/"+tag)
	}
	if !strings.Contains(strings.ToLower(strings.Join(h.Values("Vary"), ",")), "accept-encoding") {
		h.Add("Vary", "Accept-Encoding")
	}
	return h
}

// errNotUnpacked: the standard library does not know the coding, or there is too much in it.
var errNotUnpacked = errors.New("idempotency: the body cannot be unpacked")

// unpack undoes one coding, to limit bytes at most, since a small body may hold a huge one.
// Of a body with a broken end it returns the part before that, with the error, and nil for
// one that is not what its coding says.
func unpack(body []byte, coding string, limit int64) (plain []byte, err error) {
	var from io.Reader
	switch coding {
	case "gzip":
		from, err = gzip.NewReader(bytes.NewReader(body))
	case "deflate":
		from, err = inflate(body)
	default:
		err = errNotUnpacked
	}
	if err != nil {
		return nil, err
	}
	if plain, err = io.ReadAll(io.LimitReader(from, limit+1)); int64(len(plain)) > limit {
		return nil, errNotUnpacked
	}
	return plain, err
}

// inflate reads "deflate", which is the zlib format; some send it without its frame
// (RFC 9110 §8.4.1.2).
func inflate(packed []byte) (io.Reader, error) {
	in := bytes.NewReader(packed)
	if len(packed) >= 2 && packed[0]&0x0f == 8 && (int(packed[0])<<8|int(packed[1]))%31 == 0 {
		return zlib.NewReader(in)
	}
	return flate.NewReader(in), nil
}
