// Package gateway sends notifications through a generic HTTP email or SMS gateway that supports
// status lookups by notification ID:
//
//	POST URL        {"id","to","title","body"}, Idempotency-Key: ID → 2xx {"id":"MESSAGE_ID"}
//	GET  URL/{id}   200 {"id":"MESSAGE_ID"}, or 404 if the message was definitely not accepted
//
// Status 410 to a POST must mean that the recipient does not exist. That message is not listed as failed.
//
// Most provider APIs are similar. To support one, copy this file and adjust the field names.
//
// This package is experimental: a minor release may redesign or remove it.
package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// Client sends notifications through the HTTP API of an email or SMS gateway. It is safe for
// concurrent use.
type Client struct {
	// URL is where messages are posted. Required.
	URL string
	// Token is the bearer token that authenticates requests to the email or SMS gateway. Defaults
	// to none.
	Token string
	// HTTP sends the requests. Redirects are not followed. Defaults to a shared, pooled client.
	HTTP *http.Client
}

// Send posts a notification to the email or SMS gateway. A 2xx response without a message ID is
// returned as an error with the outcome Unknown.
func (c *Client) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	body, _ := json.Marshal(map[string]string{"id": n.ID, "to": n.To, "title": n.Title, "body": n.Body}) // only strings
	receipt, status, header, err := c.do(ctx, http.MethodPost, c.URL, n.ID, body)
	switch {
	case err != nil:
		return push.Receipt{}, err
	case status/100 == 2 && receipt.MessageID != "":
		return receipt, nil
	}
	return push.Receipt{}, push.StatusError(status, header, "")
}

// Find asks the email or SMS gateway whether it accepted the message with the given
// Notification.ID. It implements notify.Finder.
func (c *Client) Find(ctx context.Context, id string) (push.Receipt, bool, error) {
	receipt, status, header, err := c.do(
		ctx,
		http.MethodGet,
		strings.TrimSuffix(c.URL, "/")+"/"+url.PathEscape(id),
		id,
		nil,
	)

	switch {
	case err != nil:
	case status == http.StatusNotFound:
		return push.Receipt{}, false, nil
	case status == http.StatusOK && receipt.MessageID != "":
		return receipt, true, nil
	default:
		err = push.StatusError(status, header, "")
	}

	// A failed lookup is not evidence about the message.
	return push.Receipt{}, false, &retrytype.Error{
		Outcome: retrytype.Unknown,
		Code:    retrytype.CodeUnknown,
		Message: "gateway: cannot look up whether the provider accepted the message",
		Err:     err,
	}
}

// do sends one request to the gateway, with id as its idempotency key, and returns the response's
// receipt, status and header. The receipt is empty if the body has no message ID. The error is nil
// whenever there was a response, whatever its status.
func (c *Client) do(
	ctx context.Context,
	method, address, id string,
	body []byte,
) (push.Receipt, int, http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return push.Receipt{}, 0, nil, retrytype.Reject(retrytype.CodeUnavailable,
			"gateway: invalid Client.URL", nil)
	}
	if method == http.MethodPost {
		request.GetBody = nil // otherwise net/http retries requests that have an Idempotency-Key
	}

	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", id)
	if c.Token != "" {
		request.Header.Set("Authorization", "Bearer "+c.Token)
	}

	resp, err := push.WithoutRedirects(c.HTTP).Do(request)
	if err != nil {
		return push.Receipt{}, 0, nil, push.TransportError(err)
	}
	defer func() { _ = resp.Body.Close() }()

	var decoded struct{ ID string }
	data, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil || json.Unmarshal(data, &decoded) != nil {
		decoded.ID = ""
	}
	return push.Receipt{MessageID: decoded.ID}, resp.StatusCode, resp.Header, nil
}
