package payments

import (
	"context"
	"strconv"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// Restorer protects an [Operation] against a database that has lost commits, as after a restore or
// an asynchronous failover. A key without a record may then have been charged. Package repair
// implements it.
type Restorer interface {
	// BeforeClaim runs before the key of the request t is claimed. It restores an earlier request
	// with that key if the database has lost one. An error rejects the request.
	BeforeClaim(ctx context.Context, scope retrytype.Scope, t Transfer) error
	// BeforeVoid runs before the key of the request id is voided as unused. An error prevents that.
	BeforeVoid(ctx context.Context, id retrytype.ID) error
	// Backup returns a copy of the request t for the processor to store, or "". It must return the
	// same copy for every attempt.
	Backup(ctx context.Context, t Transfer) (string, error)
	// AfterCall runs after each call that may move money. lost reports that the processor replayed
	// a stored response to what should have been the first attempt.
	AfterCall(ctx context.Context, lost bool)
	// Rebuild recreates the payment or refund of r, which is not in the database, and reports whether
	// it could. source names what reported r.
	Rebuild(ctx context.Context, r Record, source string) (bool, error)
}

type noRestorer struct{}

func (noRestorer) BeforeClaim(context.Context, retrytype.Scope, Transfer) error { return nil }
func (noRestorer) BeforeVoid(context.Context, retrytype.ID) error               { return nil }
func (noRestorer) Backup(context.Context, Transfer) (string, error)             { return "", nil }
func (noRestorer) AfterCall(context.Context, bool)                              {}
func (noRestorer) Rebuild(context.Context, Record, string) (bool, error)        { return false, nil }

// Apply copies the outcome of r, a charge or refund at the processor, to the matching payment or
// refund in the database. If the database has lost that payment or refund, it is rebuilt.
func (o *Operation) Apply(ctx context.Context, r Record, source string) (rebuilt bool, err error) {
	_, err = o.Report(ctx, r.LocalID(), retryproof.Report[string]{Source: source}, r)
	if errs.IsNotFound(err) {
		return o.Restorer.Rebuild(ctx, r, source)
	}
	return false, err
}

// lost reports whether the database may have lost what happened to a request that began at t.
func (s *System) lost(t time.Time) bool { return restore.MayHaveLost(s.Charges.Runner, t) }

// everLost reports whether the database may have lost commits at any time.
func (s *System) everLost() bool { return s.lost(time.Time{}) }

// successOf returns the event of a success that was recorded at the given time. If the database may
// have lost commits since the request began, the same success may have been recorded before. The event
// is then dated at began, as the event of a rebuilt request is dated at that request's start.
func (s *System) successOf(t Transfer, began, at time.Time) eventBody {
	if s.lost(began) {
		at = began
	}
	return t.succeededAt(at)
}

// RecordAction links the sequence number of a device to the payment t, and reports false if another
// payment has it.
//
// Package sequence keeps only the latest entry for each [sequence.Write].Subject. The sequence number
// itself is used as the Subject, so every number keeps its own entry. If the device were the Subject,
// only its latest number would remain, and no earlier payment could be found once that number's payment
// was deleted. If the payment were the Subject, two payments could have the same number.
func (s *System) RecordAction(ctx context.Context, t Transfer) (bool, error) {
	got, err := sequence.In(s.deps.DB).Apply(ctx, sequence.Write{
		CounterID: DeviceCounter(t.Buyer, t.Device),
		Subject:   strconv.FormatInt(t.DeviceAction, 10),
		Version:   t.DeviceAction,
		Action:    string(t.PaymentID),
		Value:     []byte(t.PaymentID),
		Now:       s.deps.Clock.Now(),
	})
	return got.Status != sequence.Mismatch, err
}

// DeviceCounter returns the counter with which a buyer's device numbers its payments.
func DeviceCounter(buyer, device string) sequence.CounterID {
	return sequence.CounterID{Stream: "payments", Caller: buyer, Device: device}
}
