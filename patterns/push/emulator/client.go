package emulator

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

const sendTimeout = 5 * time.Second

// Client sends notifications to an emulator over HTTP. It makes one attempt per call, of at most 5 s.
type Client struct {
	// BaseURL is where the emulator's Handler is served, without the "/send".
	// Required.
	BaseURL string
	// HTTP sends the requests. Redirects are not followed. Defaults to a shared, pooled client.
	HTTP *http.Client
}

// Send posts one notification to the emulator. The error has the outcome NotDone if the request
// definitely did not arrive or was rejected, and Unknown if the notification may have been
// accepted.
func (c *Client) Send(ctx context.Context, n push.Notification) error {
	m := messageOf(n)
	if err := m.sendable(ctx); err != nil {
		return err
	}
	ctx, cancel := clock.System().WithTimeout(ctx, sendTimeout)
	defer cancel()

	body, _ := json.Marshal(m) // only strings
	address := strings.TrimSuffix(c.BaseURL, "/") + "/send"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil || request.Host == "" || request.URL.Scheme != "http" && request.URL.Scheme != "https" {
		return notSent("push emulator: Client.BaseURL must have the form http://host or https://host", err)
	}
	request.Header.Set("Content-Type", "application/json")

	response, err := push.WithoutRedirects(c.HTTP).Do(request)
	if err != nil {
		return push.TransportError(err)
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode/100 == 2 {
		return nil
	}
	return responseError(response)
}

// responseError classifies an error response. The emulator returns 503 with the code "unavailable"
// only before accepting a notification, so that response has the outcome NotDone (not sent).
func responseError(response *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(response.Body, maxRequestBytes))
	problem, _ := idempotency.ParseProblem(body) // any other body leaves the code empty

	out := push.StatusError(response.StatusCode, response.Header, problem.Detail)
	if response.StatusCode == http.StatusServiceUnavailable && problem.Code == retrytype.CodeUnavailable {
		out.Outcome, out.Code = retrytype.NotDone, problem.Code
	}
	return out
}
