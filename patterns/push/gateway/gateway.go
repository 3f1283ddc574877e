// Package gateway hands notifications to an HTTP service that sends them on, as e-mail, SMS
// or whatever it does, and that can be asked by our id what became of one.
//
//	POST URL        {"id","to","title","body"}, Idempotency-Key: ID → 2xx {"id":"its own name"}
//	GET  URL/{id}   200 with the same when it has the message, 404 when it certainly has not
//
// Most providers' APIs are close to it: write their names into a copy of this file.
package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/push"
)

// Client sends through a gateway. Safe for concurrent use.
type Client struct {
	// URL is where messages are posted. Required.
	URL string
	// Token is the bearer token. Defaults to none.
	Token string
	// HTTP sends the requests; redirects are not followed. Defaults to one without settings.
	HTTP *http.Client
}

// Send hands a notification over. An answer that says success and names no message is no
// success, and nobody knows what it was.
func (c *Client) Send(ctx context.Context, n push.Notification) (push.Receipt, error) {
	body, err := json.Marshal(map[string]string{"id": n.ID, "to": n.To, "title": n.Title, "body": n.Body})
	if err != nil {
		return push.Receipt{}, retryproof.Reject(retryproof.CodeInvalid, "the notification cannot be encoded", err)
	}
	receipt, status, header, err := c.do(ctx, http.MethodPost, c.URL, n.ID, body)
	switch {
	case err != nil:
		return push.Receipt{}, err
	case status/100 == 2 && receipt.MessageID != "":
		return receipt, nil
	}
	return push.Receipt{}, push.StatusError(status, header, "")
}

// Find asks what became of the message with our id.
func (c *Client) Find(ctx context.Context, id string) (push.Receipt, bool, error) {
	receipt, status, header, err := c.do(ctx, http.MethodGet, strings.TrimSuffix(c.URL, "/")+"/"+url.PathEscape(id), id, nil)
	switch {
	case err != nil:
	case status == http.StatusNotFound:
		return push.Receipt{}, false, nil
	case status == http.StatusOK && receipt.MessageID != "":
		return receipt, true, nil
	default:
		err = push.StatusError(status, header, "")
	}
	// A question that was refused says nothing of the message.
	return push.Receipt{}, false, &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: "the gateway does not say what became of the message", Err: err}
}

func (c *Client) do(ctx context.Context, method, address, id string, body []byte) (push.Receipt, int, http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return push.Receipt{}, 0, nil, retryproof.Reject(retryproof.CodeUnavailable, "the gateway's address is invalid", nil)
	}
	if method == http.MethodPost {
		request.GetBody = nil // else net/http sends a POST with such a key again by itself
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
