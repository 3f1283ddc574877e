package idempotency

import (
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/retryproof/retryproof/retrytype"
)

// readBody reads r's body, and fails if it exceeds limit bytes, regardless of Content-Length. It
// also fails if outer middleware has consumed the body, because different requests would then look
// like duplicates.
func readBody(r *http.Request, limit int64) ([]byte, error) {
	if r.ContentLength > limit && r.Header.Get("Expect") != "" {
		return nil, tooLarge(limit) // reading would send 100 Continue and start the upload
	}

	body, err := readAll(r, limit)
	if err != nil {
		return nil, err
	}

	consumed := int64(len(body)) < r.ContentLength
	if r.ContentLength < 0 { // without a length, a parsed form is the only evidence
		consumed = r.MultipartForm != nil || len(body) == 0 && len(r.PostForm) > 0
	}
	if consumed {
		return nil, misconfigured("the request body was already consumed or does not match ContentLength; " +
			"restore r.Body after reading it, or move the middleware that reads it inside the idempotent route")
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
	case errors.As(err, &over): // this limit, or a smaller one set by outer middleware
		return nil, tooLarge(over.Limit)
	case r.ContentLength > limit:
		return nil, tooLarge(limit)
	case err != nil:
		return nil, retrytype.Reject(retrytype.CodeInvalid, "the body is incomplete; this request did not run", err)
	}
	return body, nil
}

func tooLarge(limit int64) error {
	message := fmt.Sprintf("the body is larger than %d bytes; this request did not run", limit)
	return retrytype.Reject(retrytype.CodeTooLarge, message, nil)
}
