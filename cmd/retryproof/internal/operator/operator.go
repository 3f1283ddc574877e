// Package operator is retryproof operator, a client of a running server's API for operators.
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

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/payments/psp"
)

// Command is what a person does about what no machine can settle.
type Command struct {
	API       string           `name:"api" help:"The server's address. Its operator's bearer token is read from the environment variable RETRYPROOF_OPERATOR_TOKEN." default:"http://127.0.0.1:8080"`
	List      listCommand      `cmd:"" help:"List payments and refunds without an outcome."`
	Find      findCommand      `cmd:"" help:"Find payments by order, payment, key, charge or buyer."`
	Show      showCommand      `cmd:"" help:"Show everything that is known of a payment, with the evidence."`
	Ask       askCommand       `cmd:"" help:"Ask the processor again about an UNKNOWN payment or refund."`
	Verdict   verdictCommand   `cmd:"" help:"Decide an UNKNOWN payment or refund, with a reason that is kept."`
	Reconcile reconcileCommand `cmd:"" help:"Compare a day or a period with the processor's records."`
	Replay    replayCommand    `cmd:"" help:"Apply the events of a day or a period again, after a queue was lost with what it held."`
	Parked    parkedCommand    `cmd:"" help:"List what waits for a person: parked events and messages, and conflicts, with the reason."`
	Redrive   redriveCommand   `cmd:"" help:"Retry a parked event or message, once its cause is mended, or take a conflict off the list."`
	Status    statusCommand    `cmd:"" help:"Show how long events and messages wait."`
}

// TokenVariable is the environment variable with the operator's bearer token: a flag
// would show it to everybody on the machine.
const TokenVariable = "RETRYPROOF_OPERATOR_TOKEN"

// call asks the operator's API.
func (c *Command) call(ctx context.Context, method, path string, body any) ([]byte, error) {
	token := os.Getenv(TokenVariable)
	if token == "" {
		return nil, cli.Misusef("%s is not set: it must hold the operator's bearer token (the demo's is demo-operator)", TokenVariable)
	}
	base, err := cli.WebURL("api", c.API)
	if err != nil {
		return nil, err
	}
	if base.Scheme == "http" && !cli.Loopback(base.Hostname()) {
		return nil, cli.Misusef("--api %s would send the operator's token over the network in plain text: use https, or a tunnel to 127.0.0.1", c.API)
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
	client := http.Client{Timeout: 5 * time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	answer, err := client.Do(r)
	if err != nil {
		return nil, fmt.Errorf("operator: %w (is it running there? give --api)", err)
	}
	defer func() { _ = answer.Body.Close() }()
	if to := answer.Header.Get("Location"); to != "" && answer.StatusCode/100 == 3 {
		return nil, fmt.Errorf("operator: the server answered %s and points to %s: the token goes to no address but that of --api; give the right one there", answer.Status, to)
	}
	text, err := io.ReadAll(io.LimitReader(answer.Body, 64<<20))
	if err != nil || answer.StatusCode == http.StatusOK {
		return text, err
	}
	var p idempotency.Problem
	if json.Unmarshal(text, &p) != nil || p.Code == "" {
		return nil, fmt.Errorf("operator: the server answered %s", answer.Status)
	}
	if answer.StatusCode == http.StatusUnauthorized {
		return nil, fmt.Errorf("operator: the server does not know the token in %s (%s)", TokenVariable, p.Detail)
	}
	return nil, fmt.Errorf("operator: %s: %s", p.Code, p.Detail)
}

// ask reads the answer of call into a value, and returns it as it came, too.
func (c *Command) ask(ctx context.Context, method, path string, body, into any) ([]byte, error) {
	text, err := c.call(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return nil, fmt.Errorf("operator: the answer cannot be read: %w", err)
	}
	return text, nil
}

// money asks how the server's card processor counts each currency.
func (c *Command) money(ctx context.Context) (psp.Currencies, error) {
	var known struct{ Currencies psp.Currencies }
	_, err := c.ask(ctx, http.MethodGet, "/currencies", nil, &known)
	return known.Currencies, err
}

// paymentArg names a payment.
type paymentArg struct {
	ID string `arg:"" name:"PAYMENT" help:"The payment's id."`
}

// AfterApply is called by the parser. An empty argument would ask for another address.
func (p *paymentArg) AfterApply() error {
	if p.ID == "" {
		return errors.New("PAYMENT is empty: give the payment's id; operator list shows what is open")
	}
	return nil
}

// path is the address of the payment, or of a refund of it.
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
		return fmt.Errorf("operator: the answer cannot be read: %w", err)
	}
	return writeJSON(out, shown.Bytes())
}

// writeJSON writes an answer of the server for a program, or a terminal.
func writeJSON(out cli.Output, text []byte) error {
	_, err := out.Stdout.Write(clip.JSON(text))
	return err
}
