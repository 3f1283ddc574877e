package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"github.com/retryproof/retryproof"
)

// audit is the subset of `retryproof audit --format json` that is verified.
type audit struct {
	Payments struct {
		Pending, Unknown, Succeeded, Failed int64
	} `json:"payments"`
	Credits               int64 `json:"credits"`
	CreditSum             int64 `json:"credit_sum"`
	Unbalanced            int64 `json:"unbalanced_entries"`
	WrongBalance          int64 `json:"wrong_balances"`
	OutboxWaiting         int64 `json:"outbox_waiting"`
	OutboxDeadLetters     int64 `json:"outbox_dead_letters"`
	NotificationsPending  int64 `json:"notifications_pending"`
	NotificationsSent     int64 `json:"notifications_sent"`
	NotificationsRejected int64 `json:"notifications_rejected"`
}

// providerCounts holds the charges and notifications recorded by the providers.
type providerCounts struct {
	charges     int64
	chargeSum   int64
	duplicates  int64
	shown       int64
	alerts      int64
	chargeByRef map[string]int64
	// totals holds each merchant's daily totals, summed over all days.
	totals map[string]sum
}

// sum is a count of amounts and their total.
type sum struct{ Count, Total int64 }

func (s sum) plus(extra sum) sum { return sum{s.Count + extra.Count, s.Total + extra.Total} }

// verify waits until nothing is in flight and compares all counts.
func verify(ctx context.Context, o options, c *buyerPool) error {
	began := time.Now()
	var problem error
	for time.Since(began) < o.heal {
		a, out, err := collect(ctx, o)
		if err != nil {
			return err
		}
		if problem = compare(a, out, c); problem == nil {
			fmt.Printf("kill9: settled %v after the last payment: %d intents = %d charges = %d credits = %d notifications shown (%d alerts); sums %d = %d = daily totals; nothing pending\n",
				time.Since(began).Round(time.Second), len(c.bought), out.charges, a.Credits,
				out.shown, out.alerts, out.chargeSum, a.CreditSum)
			return nil
		}

		if err := pause(ctx, time.Second); err != nil {
			return err
		}
	}

	return fmt.Errorf("not settled after %v: %w", o.heal, problem)
}

func collect(ctx context.Context, o options) (audit, providerCounts, error) {
	var a audit
	store := o.store
	if store == "" {
		store = "sqlite:" + o.data + "/ledger.db"
	}

	text, err := exec.CommandContext(ctx, o.binary, "audit", "--store", store, "--format", "json").Output()
	// Exit code 1 reports a mismatch, which is possible while work is in flight. The counts are
	// still printed.
	var exit *exec.ExitError
	if err != nil && !(errors.As(err, &exit) && exit.ExitCode() == 1) {
		return a, providerCounts{}, fmt.Errorf("audit: %w", err)
	}
	if err := json.Unmarshal(text, &a); err != nil {
		return a, providerCounts{}, fmt.Errorf("audit: %w", err)
	}

	out := providerCounts{chargeByRef: map[string]int64{}}
	var charges struct {
		Charges []struct {
			Reference string
			Amount    int64
		}
	}

	if err := getJSON(ctx, "http://"+o.emulators+"/outside/psp/_emulator/charges", &charges); err != nil {
		return a, out, err
	}

	for _, charge := range charges.Charges {
		out.charges++
		out.chargeSum += charge.Amount
		_, id, _ := retryproof.CutInstallation(charge.Reference)
		out.chargeByRef[id]++
		if out.chargeByRef[id] == 2 {
			out.duplicates++
		}
	}

	var totals struct{ Shown, Alerts int64 }
	if err := getJSON(ctx, "http://"+o.emulators+"/outside/push/totals", &totals); err != nil {
		return a, out, err
	}

	out.shown, out.alerts = totals.Shown, totals.Alerts
	out.totals = map[string]sum{}
	for _, merchant := range merchants {
		var days struct{ Totals []sum }
		var err error
		for _, server := range o.servers { // skip the failed region
			if err = getJSON(ctx, "http://"+server+"/merchants/"+merchant+"/totals", &days); err == nil {
				break
			}
		}

		if err != nil {
			return a, out, err
		}

		for _, day := range days.Totals {
			out.totals[merchant] = out.totals[merchant].plus(day)
		}
	}

	return a, out, nil
}

// compare returns an error that lists every mismatch.
func compare(a audit, out providerCounts, c *buyerPool) error {
	var errs []error
	same := func(what string, got, want int64) {
		if got != want {
			errs = append(errs, fmt.Errorf("%s: got %d, want %d", what, got, want))
		}
	}

	orders, all, paid := int64(len(c.bought)), int64(0), map[string]sum{}
	for _, b := range c.bought {
		all += b.amount
		paid[b.merchant] = paid[b.merchant].plus(sum{1, b.amount})
		if out.chargeByRef[b.paymentID] != 1 {
			errs = append(errs,
				fmt.Errorf("payment %s was charged %d times", b.paymentID, out.chargeByRef[b.paymentID]))
		}
	}

	same("charges at the provider", out.charges, orders)
	same("payments charged twice", out.duplicates, 0)
	same("sum charged", out.chargeSum, all)
	same("payments SUCCEEDED", a.Payments.Succeeded, orders)
	same("payments FAILED", a.Payments.Failed, 0)
	same("payments not final", a.Payments.Pending+a.Payments.Unknown, 0)
	same("credits", a.Credits, orders)
	same("sum credited", a.CreditSum, all)
	for _, merchant := range merchants {
		same("payments in the daily totals of "+merchant, out.totals[merchant].Count, paid[merchant].Count)
		same("daily totals of "+merchant, out.totals[merchant].Total, paid[merchant].Total)
	}

	same("notifications shown", out.shown, orders)
	same("notifications sent", a.NotificationsSent, orders)
	same("notifications pending", a.NotificationsPending, 0)
	same("notifications rejected", a.NotificationsRejected, 0)
	same("events waiting or dead-lettered", a.OutboxWaiting+a.OutboxDeadLetters, 0)
	same("unbalanced entries", a.Unbalanced, 0)
	same("incorrect balances", a.WrongBalance, 0)
	return errors.Join(errs...)
}
