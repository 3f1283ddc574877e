package idempotency

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/retryproof/retryproof"
)

// readBody reads at most limit bytes, counted as they come (case 9). A body that an
// outer handler has read already is refused, since requests that differ in it would
// look alike.
func readBody(r *http.Request, limit int64) ([]byte, error) {
	if r.ContentLength > limit && r.Header.Get("Expect") != "" { // the client waits for a word before it sends all that
		return nil, tooLarge(limit)
	}
	body, err := readAll(r, limit)
	if err != nil {
		return nil, err
	}
	gone := int64(len(body)) < r.ContentLength
	if r.ContentLength < 0 { // nobody said how long it was: forms are what is left of it
		gone = r.MultipartForm != nil || len(body) == 0 && len(r.PostForm) > 0
	}
	if gone {
		return nil, retryproof.Reject(retryproof.CodePermanent, "the server read the body before the Idempotency-Key middleware could; this request did not run",
			errors.New("idempotency: an outer handler has read the body, or changed it and not Request.ContentLength: put what reads forms inside the middleware"))
	}
	return body, nil
}

func readAll(r *http.Request, limit int64) ([]byte, error) {
	if r.Body == nil || r.Body == http.NoBody {
		return nil, nil
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, limit))
	var over *http.MaxBytesError
	switch {
	case errors.As(err, &over): // ours, or an outer handler's smaller one
		return nil, tooLarge(over.Limit)
	case r.ContentLength > limit:
		return nil, tooLarge(limit)
	case err != nil:
		return nil, retryproof.Reject(retryproof.CodeInvalid, "the body could not be read to its end; this request did not run", err)
	}
	return body, nil
}

func tooLarge(limit int64) error {
	return retryproof.Reject(retryproof.CodeTooLarge, fmt.Sprintf("the body is larger than %d bytes; this request did not run", limit), nil)
}

// forHandler is the request with its body put back.
func (x *keyed) forHandler(ctx context.Context) *http.Request {
	r := x.withScope(ctx)
	r.Body, r.ContentLength, r.TransferEncoding = http.NoBody, int64(len(x.body)), nil
	if len(x.body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(x.body))
	}
	return r
}
