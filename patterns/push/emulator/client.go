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

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/push"
)

// Client sends notifications to an emulator over HTTP. It sends once per call and
// never retries by itself.
type Client struct {
	// BaseURL is where the emulator's Handler is served, without the "/send".
	// Required.
	BaseURL string
	// HTTP is the client that sends; redirects are not followed. Defaults to one
	// without settings.
	HTTP *http.Client
	// Clock measures the timeout. Defaults to the machine's clock.
	Clock clock.Clock
	// Timeout bounds one send. Defaults to 5 s.
	Timeout time.Duration
}

// Send sends one notification. The error is NotDone when the request certainly
// never reached the provider or was refused by it, otherwise Unknown.
func (c *Client) Send(ctx context.Context, n push.Notification) error {
	if err := Validate(n); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "the context had ended before the send", context.Cause(ctx))
	}
	timed, cancel := cmp.Or(c.Clock, clock.System()).WithTimeout(ctx, cmp.Or(c.Timeout, 5*time.Second))
	defer cancel()
	request, err := c.request(timed, n)
	if err != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "the push provider's address is invalid", err)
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
		return nil, errors.New("the base URL is not http://host or https://host")
	}
	body, err := json.Marshal(sendRequest{To: n.To, ReplaceID: n.ReplaceID, Title: n.Title, Body: n.Body})
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address.JoinPath("send").String(), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	return request, nil
}

// responseError reads the problem document of a refusal. One that says that the provider was
// not there comes from before the effect.
func responseError(response *http.Response) error {
	var problem struct {
		Code   retryproof.Code `json:"code"`
		Detail string          `json:"detail"`
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, maxRequestBytes))
	if err == nil {
		_ = json.Unmarshal(data, &problem) // an answer that is no problem document has no code
	}
	out := push.StatusError(response.StatusCode, response.Header, problem.Detail)
	if response.StatusCode == http.StatusServiceUnavailable && problem.Code == retryproof.CodeUnavailable {
		out.Outcome, out.Code = retryproof.NotDone, problem.Code
	}
	return out
}
