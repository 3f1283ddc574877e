package emulator

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// Client sends notifications to an emulator over HTTP. It makes one attempt per call.
type Client struct {
	// BaseURL is where the emulator's Handler is served, without the "/send".
	// Required.
	BaseURL string
	// HTTP sends the requests. Redirects are not followed. Defaults to a shared, pooled client.
	HTTP *http.Client
	// Clock measures the timeout. Defaults to the machine's clock.
	Clock clock.Clock
	// Timeout bounds one send. Defaults to 5 s.
	Timeout time.Duration
}

// Send posts one notification to the emulator. The error has the outcome NotDone if the request
// definitely did not arrive or was rejected, and Unknown if the notification may have been
// accepted.
func (c *Client) Send(ctx context.Context, n push.Notification) error {
	if err := Validate(n); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return retrytype.Reject(retrytype.CodeUnavailable,
			"context done before the notification was sent", context.Cause(ctx))
	}

	timed, cancel := cmp.Or(c.Clock, clock.System()).WithTimeout(ctx, cmp.Or(c.Timeout, 5*time.Second))
	defer cancel()
	request, err := c.request(timed, n)
	if err != nil {
		return retrytype.Reject(retrytype.CodeUnavailable, "push emulator: invalid Client.BaseURL", err)
	}

	response, err := push.WithoutRedirects(c.HTTP).Do(request)
	if err != nil {
		return push.TransportError(err)
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode >= 200 && response.StatusCode < 300 {
		return nil
	}
	return responseError(response)
}

func (c *Client) request(ctx context.Context, n push.Notification) (*http.Request, error) {
	address, err := url.Parse(c.BaseURL)
	if err != nil {
		return nil, err
	}
	if (address.Scheme != "http" && address.Scheme != "https") || address.Host == "" {
		return nil, errors.New("the URL must have the form http://host or https://host")
	}

	body, err := json.Marshal(sendRequest{To: n.To, ReplaceID: n.ReplaceID, Title: n.Title, Body: n.Body})
	if err != nil {
		return nil, err
	}

	request, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		address.JoinPath("send").String(),
		bytes.NewReader(body),
	)
	if err != nil {
		return nil, err
	}

	request.Header.Set("Content-Type", "application/json")
	return request, nil
}

// responseError classifies an error response. The emulator returns 503 with the code "unavailable"
// only before accepting a notification, so that response has the outcome NotDone (not sent).
func responseError(response *http.Response) error {
	var problem struct {
		Code   retrytype.Code `json:"code"`
		Detail string         `json:"detail"`
	}

	data, err := io.ReadAll(io.LimitReader(response.Body, maxRequestBytes))
	if err == nil {
		_ = json.Unmarshal(data, &problem) // any other body leaves the code empty
	}

	out := push.StatusError(response.StatusCode, response.Header, problem.Detail)
	if response.StatusCode == http.StatusServiceUnavailable &&
		problem.Code == retrytype.CodeUnavailable {
		out.Outcome, out.Code = retrytype.NotDone, problem.Code
	}
	return out
}
