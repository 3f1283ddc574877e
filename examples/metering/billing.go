package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
)

const (
	lowBalance  = 1_000  // cents; a top-up starts below this balance
	fullBalance = 10_000 // and restores this one
	monthLayout = "2006-01"
)

type service struct {
	client  *retryproof.Client[*sql.Tx]
	cards   provider
	email   func(ctx context.Context, n notice) error
	now     func() time.Time
	dialect func(query string, args []any) (string, []any) // on PostgreSQL, it changes nothing

	topUp   *retryproof.Runner[*sql.Tx, topUp, string, string]
	notify  *retryproof.Job[*sql.Tx, notice]
	closing *retryproof.Job[*sql.Tx, period]
}

type notice struct{ Customer, Text string }

type topUp struct {
	Customer string
	Cents    int64
}

type period struct {
	Customer string
	Month    time.Time // its first day, in UTC
}

// setUp defines the background work. Call it before client.Run.
func (s *service) setUp() (err error) {
	s.topUp, err = retryproof.Define(s.client, "top-up", retryproof.Operation[*sql.Tx, topUp, string, string]{
		Call:      s.cards.charge,
		Repeat:    retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours; others differ
		Lookup:    s.cards.findCharge,                // finds the outcome after a longer outage
		SearchLag: time.Hour,                         // Stripe's search shows a charge within an hour
		Reference: func(chargeID string) string { return chargeID },
		Commit:    commitTopUp,
		Abort:     s.abortTopUp,
	})
	if err != nil {
		return err
	}
	if s.notify, err = retryproof.DefineJob(s.client, "notify", s.email); err != nil {
		return err
	}
	forYears := retryproof.JobConfig{MaxAttempts: 10_000} // each close starts the next, so none may give up
	s.closing, err = retryproof.DefineJob(s.client, "close-month", s.closeMonth, forYears)
	return err
}

// warnIfNearCap warns only about today, so that a backlog of late records sends no burst of emails.
func (s *service) warnIfNearCap(ctx context.Context, tx *sql.Tx, c *customer, t total) error {
	today := s.now().In(c.zone).Format(time.DateOnly)
	if t.day != today || c.warnedOn >= today || t.cents < c.dailyCap-c.dailyCap/5 {
		return nil
	}
	c.warnedOn = today
	_, err := s.notify.Start(ctx, tx, notice{c.id, "You have used 80% of your cap for " + today})
	return err
}

// topUpIfLow starts a top-up, unless one is running or has recently been declined.
func (s *service) topUpIfLow(ctx context.Context, tx *sql.Tx, c *customer) error {
	balance := c.paid - c.spent
	if balance >= lowBalance || c.toppingUp || s.now().Unix() < c.topUpAfter {
		return nil
	}
	c.toppingUp = true
	c.topUps++
	scope := retryproof.Scope{Caller: c.id, Key: retryproof.Key(fmt.Sprint("top-up-", c.topUps))}
	_, err := s.topUp.Start(ctx, tx, scope, topUp{c.id, fullBalance - balance})
	return err
}

func commitTopUp(ctx context.Context, tx *sql.Tx, in topUp, chargeID string) (string, error) {
	const update = `UPDATE customers SET topping_up = false, paid = paid + $1 WHERE id = $2`
	_, err := tx.ExecContext(ctx, update, in.Cents, in.Customer)
	return chargeID, err
}

// abortTopUp pauses top-ups for a day. Reset top_up_after when the customer changes their card.
func (s *service) abortTopUp(ctx context.Context, tx *sql.Tx, in topUp, _ *retryproof.Failure) error {
	const update = `UPDATE customers SET topping_up = false, top_up_after = $1 WHERE id = $2`
	if _, err := tx.ExecContext(ctx, update, s.now().Add(24*time.Hour).Unix(), in.Customer); err != nil {
		return err
	}
	_, err := s.notify.Start(ctx, tx, notice{in.Customer, "Your top-up has failed; please check your card"})
	return err
}

// addCustomer stores a customer, and schedules their first invoice.
func (s *service) addCustomer(ctx context.Context, tx *sql.Tx, id string, zone *time.Location, dailyCap int64) error {
	now := s.now().In(zone)
	const insert = `INSERT INTO customers (id, zone, daily_cap, open_month) VALUES ($1, $2, $3, $4)`
	if _, err := tx.ExecContext(ctx, insert, id, zone.String(), dailyCap, now.Format(monthLayout)); err != nil {
		return err
	}
	month := time.Date(now.Year(), now.Month(), 1, 0, 0, 0, 0, time.UTC)
	return s.scheduleClose(ctx, tx, period{id, month}, zone.String())
}

// scheduleClose waits until 01:00 after the month's end, so that few records miss their own invoice.
func (s *service) scheduleClose(ctx context.Context, tx *sql.Tx, p period, zoneName string) error {
	zone, err := time.LoadLocation(zoneName)
	if err != nil {
		return err
	}
	due := time.Date(p.Month.Year(), p.Month.Month()+1, 1, 1, 0, 0, 0, zone)
	_, err = s.closing.Start(ctx, tx, p, retryproof.At(due), retryproof.ForTenant(p.Customer))
	return err
}

// closeMonth writes an invoice from the daily totals, and opens the next month.
func (s *service) closeMonth(ctx context.Context, p period) error {
	month, next := p.Month.Format(monthLayout), p.Month.AddDate(0, 1, 0)
	return s.client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		// This waits for any batch that has locked the customer. Later batches see the next month.
		const advance = `UPDATE customers SET open_month = $1 WHERE id = $2 AND open_month = $3 RETURNING zone`
		var zone string
		err := tx.QueryRowContext(ctx, advance, next.Format(monthLayout), p.Customer, month).Scan(&zone)
		if errors.Is(err, sql.ErrNoRows) {
			return nil // an earlier run of this job has closed the month
		}
		if err != nil {
			return err
		}

		// Sum in a later statement than the lock, or a batch that has just committed would be missed.
		const bill = `INSERT INTO invoices (customer, month, cents)
			SELECT $1, $2, coalesce(sum(cents), 0) FROM daily_totals WHERE customer = $1 AND invoice = $2`
		if _, err := tx.ExecContext(ctx, bill, p.Customer, month); err != nil {
			return err
		}
		return s.scheduleClose(ctx, tx, period{p.Customer, next}, zone)
	})
}
