package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/retryproof/retryproof"
)

// carrier is the client of a parcel service that has no idempotency keys. Its parcels can be searched
// by our reference, and it sends a signed webhook when it has collected one.
type carrier struct {
	url    string
	secret string
	http   *http.Client
}

// newNoResendClient returns an HTTP client that sends each request at most once.
func newNoResendClient() *http.Client {
	var onlyHTTP1 http.Protocols
	onlyHTTP1.SetHTTP1(true)

	return &http.Client{
		// Do not clone http.DefaultTransport. The clone would still offer HTTP/2, and its calls would fail.
		Transport: &http.Transport{
			Protocols:           &onlyHTTP1, // over HTTP/2, net/http resends a refused request
			DisableKeepAlives:   true,       // it also resends when a reused connection breaks
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: 10 * time.Second}).DialContext,
			TLSHandshakeTimeout: 10 * time.Second,
		},
		// After a redirect, the status would be that of another request.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       time.Minute,
	}
}

type parcel struct {
	Reference string            `json:"reference"`
	Address   string            `json:"address"`
	Metadata  map[string]string `json:"metadata"`
	CreatedAt time.Time         `json:"created_at,omitzero"`
	Tracking  string            `json:"tracking,omitempty"` // set once it is collected
}

func (p parcel) outcome() (string, error) {
	if p.Tracking == "" {
		return "", &retryproof.WaitError{For: "the pickup", Until: p.CreatedAt.Add(24 * time.Hour)}
	}
	return p.Tracking, nil
}

// ship orders a parcel, with key as its reference. Until the carrier has collected it, the result is
// a WaitError instead of a tracking number.
func (c carrier) ship(ctx context.Context, key string, order Order) (string, error) {
	body, err := json.Marshal(parcel{Reference: key, Address: order.Address, Metadata: metadata(ctx, key, order)})
	if err != nil {
		return "", err
	}

	var created parcel
	status, err := c.send(ctx, http.MethodPost, "/parcels", body, &created)
	if status == http.StatusUnprocessableEntity {
		// This carrier responds with 422 only for an address, so it has rejected any earlier call too.
		return "", &retryproof.Failure{Code: "undeliverable", Message: "the carrier does not serve that address", Conclusive: true}
	}
	if err != nil {
		return "", err
	}
	return created.outcome()
}

// find looks up the outcome of the ship call that had the given key.
func (c carrier) find(ctx context.Context, key string, _ Order) (string, error) {
	var found []parcel
	if _, err := c.send(ctx, http.MethodGet, "/parcels?reference="+key, nil, &found); err != nil {
		return "", err
	}
	if len(found) == 0 {
		return "", retryproof.ErrNotAtProvider
	}
	if len(found) > 1 {
		return "", &retryproof.MismatchError{Detail: fmt.Sprintf("the carrier has %d parcels for this order", len(found))}
	}
	return found[0].outcome()
}

// receivedSince lists the carrier's recent parcels, for the check after a restore.
func (c carrier) receivedSince(ctx context.Context, since time.Time) ([]received, error) {
	var found []parcel
	if _, err := c.send(ctx, http.MethodGet, fmt.Sprint("/parcels?since=", since.Unix()), nil, &found); err != nil {
		return nil, err
	}

	var calls []received
	for _, p := range found {
		calls = append(calls, received{at: p.CreatedAt, metadata: p.Metadata})
	}
	return calls, nil
}

func (c carrier) send(ctx context.Context, method, path string, body []byte, reply any) (status int, err error) {
	request, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode != http.StatusOK {
		return response.StatusCode, fmt.Errorf("the carrier returned %s", response.Status)
	}
	return response.StatusCode, json.NewDecoder(response.Body).Decode(reply)
}

// verify checks the signature of a webhook, and returns its parcel.
func (c carrier) verify(r *http.Request) (parcel, error) {
	verifier, err := webhooks.NewWebhook(c.secret)
	if err != nil {
		return parcel{}, err
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, 1<<20))
	if err != nil {
		return parcel{}, err
	}
	if err := verifier.Verify(body, r.Header); err != nil {
		return parcel{}, err
	}

	var p parcel
	err = json.Unmarshal(body, &p)
	return p, err
}
