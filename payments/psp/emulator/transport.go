package emulator

import (
	"bytes"
	"io"
	"net/http"

	"github.com/retryproof/retryproof/payments/psp/stripe"
)

// Client returns the production Stripe adapter, connected to the emulator in process. It uses no
// network, goroutines or timers, so a simulator can run it.
func (c *Core) Client() *stripe.Client {
	client, err := stripe.New(stripe.Config{
		APIKey:        DefaultAPIKey,
		WebhookSecret: c.cfg.WebhookSecret,
		HTTPClient:    &http.Client{Transport: c},
	})
	if err != nil {
		panic(err) // only the fixed API key is validated
	}
	return client
}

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
