package emulator

import (
	"bytes"
	"io"
	"net/http"
)

// RoundTrip implements [http.RoundTripper], so that a Stripe client can call the emulator in
// process. It serves the request on the caller's goroutine and accepts any API key. Its errors are
// those of [Core.Do], which runs with the request's context.
func (c *Core) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		defer func() { _ = r.Body.Close() }()
	}

	header := http.Header{}
	resp, err := c.serveAPI(r.Context(), r, header)
	if err != nil {
		return nil, err
	}
	return &http.Response{
		StatusCode: resp.Status,
		Header:     header,
		Body:       io.NopCloser(bytes.NewReader(resp.Body)),
		Request:    r,
	}, nil
}
