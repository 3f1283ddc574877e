// Package repair finds and fixes the differences between the payment service's database, the card
// processor and the queue that normal processing cannot prevent.
//
//   - A restore or a failover loses commits. [Service.CompareOnce] lists the processor's new charges
//     and refunds, and rebuilds those that the database lacks from a copy of each request. After a loss,
//     the service takes no payment until that is done.
//   - A queue loses events. [Service.Replay] applies them from the database.
//   - A webhook never arrives. [Service.Reconcile] compares amounts and outcomes with the processor.
//
// Every repair is a conditional write, so any of them can be repeated. [Audit] checks the
// accounting and changes nothing.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package repair

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// pageOfRecords is the page size for scans of the database.
const pageOfRecords = 500

// Service repairs the data of a [payments.System].
type Service struct {
	system  *payments.System
	deps    payments.Deps
	config  payments.Config
	totals  *totals.Job
	keyring seal.Keyring

	charges, refunds *operation
	replayedUntil    atomic.Int64 // how far ReplayOnce has checked for lost events, in Unix microseconds
	calledAt         atomic.Int64 // when the latest call to the processor ended, in Unix microseconds
	hasMissing       atomic.Bool  // comparison.hasMissing, as last read

	disputesFrom atomic.Pointer[time.Time] // see compareDisputes
}

// New returns a Service, makes it the [payments.Restorer] of the system's operations, and adds its
// background tasks to the system. It performs no I/O. job is told which days to recount.
func New(system *payments.System, job *totals.Job) (*Service, error) {
	s := &Service{system: system, deps: system.Deps(), config: system.Config(), totals: job}
	s.keyring.DB = s.deps.DB

	s.charges = &operation{
		Operation: system.Charges,
		s:         s,
		table:     payments.PaymentsTable.Schema,
		listLocal: s.localPayments,
	}
	s.refunds = &operation{
		Operation: system.Refunds,
		s:         s,
		table:     payments.RefundsTable.Schema,
		listLocal: s.localRefunds,
	}
	system.Charges.Restorer, system.Refunds.Restorer = s.charges, s.refunds

	tasks := []extend.Task{
		{Name: "replay", RunOnce: s.ReplayOnce, Drain: true, Interval: time.Minute},
		{Name: "compare", RunOnce: s.CompareOnce, Drain: true, Interval: 5 * time.Second, Timeout: 6 * time.Hour},
	}
	if s.deps.Lister != nil {
		s.charges.listRemote = recordsOf(s.deps.Lister.List, payments.ChargeRecord)
		s.refunds.listRemote = recordsOf(s.deps.Lister.ListRefunds, payments.RefundRecord)
		restore.RequireCheck(system.Client(), s.check)
		if err := reconcile.Daily(system.Client(), s.reconcileDay); err != nil {
			return nil, err
		}
	}
	add := func(t extend.Task) error { return extend.AddTask(system.Client(), t) }
	return s, errors.Join(conv.Each(tasks, add)...)
}

// Tables returns the schemas of the package's tables.
func Tables() []*store.Schema {
	return append(reconcile.Tables(), comparisons.Schema, missingRecords.Schema)
}

// operation repairs either the payments or the refunds.
type operation struct {
	*payments.Operation
	s     *Service
	table *store.Schema // the payments or the refunds table, keyed by ID

	rebuilt atomic.Int64 // the number of requests that this process has rebuilt

	listRemote lister[payments.Record] // nil without Deps.Lister

	// listLocal returns one page of the database's records created in [from, to), after the one with
	// the given ID and creation time.
	listLocal func(ctx context.Context, from, to time.Time, id retrytype.ID, at time.Time) ([]reconcile.Entry, error)
}

// lister returns one page of the processor's records, like the methods of [payments.Lister].
type lister[T any] func(ctx context.Context, from, to time.Time, after string, limit int) ([]T, string, error)

func recordsOf[T any](list lister[T], convert func(T) payments.Record) lister[payments.Record] {
	return func(ctx context.Context, from, to time.Time, after string, limit int) ([]payments.Record, string, error) {
		page, next, err := list(ctx, from, to, after, limit)
		return conv.Each(page, convert), next, err
	}
}

func (s *Service) localPayments(
	ctx context.Context,
	from, to time.Time,
	id retrytype.ID,
	at time.Time,
) ([]reconcile.Entry, error) {
	after := payments.Payment{ID: id, CreatedAt: at}
	page, err := s.system.Reader().Payments(ctx,
		payments.Query{From: from, To: to, After: after, Limit: pageOfRecords})
	return conv.Each(page, func(p payments.Payment) reconcile.Entry {
		return reconcile.Entry{
			Reference: string(p.ID),
			Ref:       p.ChargeID,
			Amount:    p.Amount,
			Currency:  p.Currency,
			State:     p.State,
			At:        p.CreatedAt,
		}
	}), err
}

func (s *Service) localRefunds(
	ctx context.Context,
	from, to time.Time,
	id retrytype.ID,
	at time.Time,
) ([]reconcile.Entry, error) {
	page, err := s.system.Reader().RefundsBetween(ctx, from, to,
		payments.Refund{ID: id, CreatedAt: at}, pageOfRecords)
	return conv.Each(page, func(r payments.Refund) reconcile.Entry {
		return reconcile.Entry{
			Reference: string(r.ID),
			Ref:       r.RefundID,
			Amount:    r.Amount,
			Currency:  r.Currency,
			State:     r.State,
			At:        r.CreatedAt,
		}
	}), err
}
