// Package operator implements the operator command, a client of a running server's operator API.
package operator

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/payments/psp"
)

// Command is "retryproof operator". Its subcommands inspect a running server's payments and dead
// letters, and resolve them manually.
type Command struct {
	API         string             `name:"api" help:"Base URL of the payment service. The operator's bearer token is read from RETRYPROOF_OPERATOR_TOKEN." default:"http://127.0.0.1:8080"`
	List        listCommand        `cmd:"" help:"List payments and refunds that have no final outcome yet, except those waiting for the buyer (3-D Secure)."`
	Find        findCommand        `cmd:"" help:"Find payments by payment, refund, charge or order ID, idempotency key or buyer."`
	Show        showCommand        `cmd:"" help:"Show a payment, its refunds, and the provider responses, webhooks and operator decisions behind their states."`
	Recheck     recheckCommand     `cmd:"" help:"Schedule an immediate attempt to resolve an UNKNOWN payment or refund. It may be resent to the provider with the same idempotency key."`
	Resolve     resolveCommand     `cmd:"" help:"Manually record the outcome of an UNKNOWN payment or refund, after checking with the provider."`
	Reconcile   reconcileCommand   `cmd:"" help:"Compare the payments and refunds of a day or period with the provider's records. Exits 1 if differences remain."`
	Replay      replayCommand      `cmd:"" help:"After the queue has lost data, rebuild the events of a day or period from the payment records and apply those that are missing."`
	DeadLetters deadLettersCommand `cmd:"" help:"List dead letters (failed events, messages and webhooks) and conflicts with the provider's records, each with its cause."`
	Redrive     redriveCommand     `cmd:"" help:"Retry a failed event, message or webhook after fixing its cause, or dismiss a conflict with the provider's records. 'operator dead-letters' lists both."`
	Status      statusCommand      `cmd:"" help:"Show the backlog of unsent outbox events, and how long the last message received waited in the queue."`
}

// TokenVariable names the environment variable that holds the operator's bearer token. A flag would
// expose the token in the process list.
const TokenVariable = "RETRYPROOF_OPERATOR_TOKEN"

// call sends a request to the operator API and returns the body of a 200 response.
func (c *Command) call(ctx context.Context, method, path string, body any) ([]byte, error) {
	token := os.Getenv(TokenVariable)
	if token == "" {
		return nil, cli.Misusef("%s is not set: set it to an operator's bearer token (demo-operator for the demo)",
			TokenVariable)
	}

	base, err := cli.WebURL("api", c.API)
	if err != nil {
		return nil, err
	}
	if base.Scheme == "http" && !cli.Loopback(base.Hostname()) {
		return nil, cli.Misusef("--api %s would send the operator's token over the network in plain text: use https, or a tunnel to 127.0.0.1",
			c.API)
	}

	var payload io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		payload = bytes.NewReader(text)
	}

	r, err := http.NewRequestWithContext(ctx, method, strings.TrimSuffix(c.API, "/")+path, payload)
	if err != nil {
		return nil, cli.Misuse(err)
	}

	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	client := http.Client{
		Timeout:       5 * time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	resp, err := client.Do(r)
	if err != nil {
		return nil, fmt.Errorf("operator: %w (check that the server is running, or set --api)", err)
	}
	defer func() { _ = resp.Body.Close() }()

	if to := resp.Header.Get("Location"); to != "" && resp.StatusCode/100 == 3 {
		return nil, fmt.Errorf("operator: the server returned %s, redirecting to %s; redirects are not followed, "+
			"to protect the bearer token, so set --api to the correct URL",
			resp.Status, to)
	}

	text, err := io.ReadAll(io.LimitReader(resp.Body, 64<<20))
	if err != nil || resp.StatusCode == http.StatusOK {
		return text, err
	}

	var p idempotency.Problem
	if json.Unmarshal(text, &p) != nil || p.Code == "" {
		return nil, fmt.Errorf("operator: the server returned %s", resp.Status)
	}
	if resp.StatusCode == http.StatusUnauthorized {
		return nil, fmt.Errorf("operator: the server rejected the token in %s (%s)", TokenVariable, p.Detail)
	}

	return nil, fmt.Errorf("operator: %s: %s", p.Code, p.Detail)
}

// callJSON sends a request to the operator API and decodes the JSON body of its 200 response,
// storing the result in into. It also returns the raw body.
func (c *Command) callJSON(ctx context.Context, method, path string, body, into any) ([]byte, error) {
	text, err := c.call(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return nil, fmt.Errorf("operator: decode response: %w", err)
	}
	return text, nil
}

// currencies fetches from the server how many decimal places the payment provider uses for each
// currency, which is needed to format amounts.
func (c *Command) currencies(ctx context.Context) (psp.Currencies, error) {
	var known struct{ Currencies psp.Currencies }
	_, err := c.callJSON(ctx, http.MethodGet, "/currencies", nil, &known)
	return known.Currencies, err
}

// paymentArg is the positional payment ID argument.
type paymentArg struct {
	ID string `arg:"" name:"PAYMENT" help:"Payment ID."`
}

// AfterApply is called by the command-line parser. It rejects an empty payment ID, which would
// change the request's URL path to that of a different endpoint.
func (p *paymentArg) AfterApply() error {
	if p.ID == "" {
		return errors.New("PAYMENT is empty: use an ID from operator list or operator find")
	}
	return nil
}

// path returns the API path of the payment or, if refund is set, of that refund.
func (p *paymentArg) path(refund string) string {
	path := "/operator/payments/" + url.PathEscape(p.ID)
	if refund != "" {
		path += "/refunds/" + url.PathEscape(refund)
	}
	return path
}

func indented(out cli.Output, text []byte) error {
	var shown bytes.Buffer
	if err := json.Indent(&shown, text, "", "  "); err != nil {
		return fmt.Errorf("operator: decode response: %w", err)
	}
	return writeJSON(out, shown.Bytes())
}

// writeJSON prints a server response with terminal control characters escaped.
func writeJSON(out cli.Output, text []byte) error {
	_, err := out.Stdout.Write(clip.JSON(text))
	return err
}
