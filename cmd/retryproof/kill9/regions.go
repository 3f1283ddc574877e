package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"sync"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
)

// failover is a transport that switches to the next server after an error or a 503.
type failover struct {
	http.RoundTripper
	servers []string

	mu sync.Mutex
	at int
	// paid is the server that accepted the latest payment, and dead is its value at the last crash,
	// which happened at time lost. accepted is the delay until another server took over.
	paid, dead int
	lost       time.Time
	accepted   time.Duration
}

// RoundTrip implements http.RoundTripper.
func (n *failover) RoundTrip(r *http.Request) (*http.Response, error) {
	n.mu.Lock()
	at := n.at
	n.mu.Unlock()
	r = r.Clone(r.Context())
	r.URL.Host = n.servers[at]
	resp, err := n.RoundTripper.RoundTrip(r)
	n.mu.Lock()
	defer n.mu.Unlock()

	switch {
	case err != nil || resp.StatusCode == http.StatusServiceUnavailable:
		if n.at == at {
			n.at = (at + 1) % len(n.servers)
		}
	case resp.StatusCode == http.StatusCreated:
		if n.paid = at; at != n.dead && n.accepted == 0 {
			n.accepted = time.Since(n.lost)
		}
	}

	return resp, err
}

// crash runs the --crash command and reports the failover time.
func (n *failover) crash(ctx context.Context, o options) error {
	n.mu.Lock()
	n.dead, n.lost, n.accepted = n.paid, time.Now(), 0
	n.mu.Unlock()
	text, err := exec.CommandContext(ctx, o.crash).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", o.crash, err, text)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.accepted > 0 {
		fmt.Printf("kill9: the other region accepted its first payment %.1f s after the crash\n",
			n.accepted.Seconds())
	}

	return nil
}

// operate runs an operator subcommand over all payments made since began.
func (c *buyerPool) operate(ctx context.Context, began time.Time, command ...string) ([]byte, error) {
	c.failover.mu.Lock()
	api := "http://" + c.failover.servers[c.failover.paid]
	c.failover.mu.Unlock()
	args := append([]string{"operator", "--api", api}, command...)
	args = append(args, "--from", began.Add(-time.Minute).UTC().Format(time.RFC3339), "--to",
		time.Now().Add(time.Minute).UTC().Format(time.RFC3339))
	return exec.CommandContext(ctx, c.binary, args...).Output()
}

// retryLost uses reconciliation to find charges whose payments were lost in a failover, and retries
// them with the same keys. The queue may drop their events as duplicates, so it finishes with a
// replay.
func (c *buyerPool) retryLost(ctx context.Context, began time.Time) error {
	text, err := c.operate(ctx, began, "reconcile", "--format", "json", "--settle")
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return err
	}

	var report payments.Reconciliation
	if err := json.Unmarshal(text, &report); err != nil {
		return fmt.Errorf("reconcile: %w: %s", err, text)
	}

	orders := map[string]bought{}
	for _, b := range c.bought {
		orders[b.paymentID] = b
	}

	lost := 0
	for _, d := range report.Payments.Differences {
		if d.Kind != reconcile.MissingLocal {
			continue
		}
		lost++
		was := orders[d.Remote.Reference]
		if got, err := c.pay(ctx, was.order); err != nil || got != was {
			return fmt.Errorf("retry lost payment: got %+v, %w, want %+v", got, err, was)
		}
	}

	fmt.Printf("kill9: %d acknowledged payments were lost, found by reconciliation and retried\n", lost)
	if c.lossless && lost > 0 {
		return errors.New("--lossless is set, but acknowledged payments were lost")
	}

	text, err = c.operate(ctx, began, "replay")
	fmt.Printf("kill9: replay: %s", text)
	return err
}
