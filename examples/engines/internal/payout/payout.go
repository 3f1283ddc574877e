// Package payout holds what the three programs share: the operation that pays, and their settings.
package payout

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// Payout is the operation's input.
type Payout struct {
	ID    string // the business ID, which is the idempotency key
	Payee string // the person's ID, as an operator would pass it to "retryproof admin erase"
	Cents int64
}

// Transfer is the bank's record of a payout.
type Transfer struct {
	ID        string
	Reference string
	Payout    string
	Cents     int64
}

// Runner pays, and returns the ID of the bank's transfer.
type Runner = retryproof.Runner[pgx.Tx, Payout, Transfer, string]

// The bank needs its own HTTP client, which must not resend a request; see newNoResendClient.
func define(client *retryproof.Client[pgx.Tx], bank bank) (*Runner, error) {
	return retryproof.Define(client, "payout", retryproof.Operation[pgx.Tx, Payout, Transfer, string]{
		Call:      bank.send,
		Repeat:    retryproof.Never(), // the bank takes no idempotency keys
		Lookup:    bank.find,
		SearchLag: 5 * time.Second, // for the emulator; a real provider needs far more
		Reference: func(t Transfer) string { return t.ID },
		Commit:    markPaid,
		Abort:     markUnpaid, // makes a failure final
	})
}

// Pay pays p once, however often it is called, and returns the ID of the bank's transfer.
func Pay(ctx context.Context, pay *Runner, p Payout) (string, error) {
	ctx = retryproof.OnBehalfOf(ctx, p.Payee) // so that erasing the payee finds this payout
	scope := retryproof.Scope{Key: retryproof.Key(p.ID)}
	transfer, err := pay.Ensure(ctx, scope, p)

	// A Failure from Prepare is not stored, so a retry could pay days later. Void makes it final.
	failure, declined := errors.AsType[*retryproof.Failure](err)
	if declined && retrytype.CodeOf(err) == retrytype.CodeStateChanged {
		log.Println("declined before the call:", p.ID, failure.Code)
		transfer, _, err = pay.Void(ctx, scope)
	}
	return transfer, err
}

func markPaid(ctx context.Context, tx pgx.Tx, p Payout, t Transfer) (string, error) {
	_, err := tx.Exec(ctx, "INSERT INTO paid (payout, transfer) VALUES ($1, $2)", p.ID, t.ID)
	return t.ID, err
}

func markUnpaid(ctx context.Context, tx pgx.Tx, p Payout, _ *retryproof.Failure) error {
	_, err := tx.Exec(ctx, "INSERT INTO unpaid (payout) VALUES ($1)", p.ID)
	return err
}

type bank struct {
	url  string
	http *http.Client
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

func (b bank) send(ctx context.Context, key string, p Payout) (t Transfer, _ error) {
	body, err := json.Marshal(Transfer{Reference: key, Payout: p.ID, Cents: p.Cents})
	if err != nil {
		return t, err
	}

	status, err := b.do(ctx, http.MethodPost, "/transfers", bytes.NewReader(body), &t)
	if status == http.StatusUnprocessableEntity {
		return t, &retryproof.Failure{Code: "declined", Conclusive: true} // the bank declines this amount every time
	}
	return t, err
}

func (b bank) find(ctx context.Context, key string, _ Payout) (Transfer, error) {
	var found []Transfer
	if _, err := b.do(ctx, http.MethodGet, "/transfers?reference="+key, nil, &found); err != nil {
		return Transfer{}, err
	}
	if len(found) == 0 {
		return Transfer{}, retryproof.ErrNotAtProvider
	}
	if len(found) > 1 {
		return Transfer{}, &retryproof.MismatchError{Reference: found[1].ID, Detail: "the bank has several transfers"}
	}
	return found[0], nil
}

func (b bank) do(ctx context.Context, method, path string, body io.Reader, reply any) (status int, _ error) {
	request, err := http.NewRequestWithContext(ctx, method, b.url+path, body)
	if err != nil {
		return 0, err
	}
	response, err := b.http.Do(request)
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode != http.StatusOK {
		return response.StatusCode, fmt.Errorf("the bank responded with %s", response.Status)
	}
	return response.StatusCode, json.NewDecoder(response.Body).Decode(reply)
}
