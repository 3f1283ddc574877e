package repair

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// Whether a payment is a duplicate depends on the payments and refunds before it. But the processor
// lists its newest records first, and sends webhooks in any order. So when the first lost payment is
// found, the whole period is rebuilt in its original order.

// A step applies one of the processor's records.
type step struct {
	at    time.Time
	apply func(context.Context) error
}

// inOrderKey marks the context of a step, which returns to [operation.Rebuild] through package payments.
type inOrderKey struct{}

// rebuildInOrder applies all of the processor's charges and refunds since the last comparison,
// oldest first, because whether a payment is a duplicate depends on those before it. lost is a
// charge that the database lacks. If it predates that period, rebuildInOrder does nothing.
func (s *Service) rebuildInOrder(ctx context.Context, lost payments.Record, source string) error {
	// Applying a step leads back here through Rebuild. Do not start over.
	if ctx.Value(inOrderKey{}) != nil {
		return nil
	}
	c, err := s.progress(ctx)
	if err != nil {
		return err
	}
	if lost.CreatedAt.Before(c.from) {
		return nil
	}

	steps, err := s.history(ctx, c.from, source)
	if err != nil {
		// The processor's records could not be listed. Report the loss of commits, unless it is already
		// known, so that other requests wait until the period has been rebuilt.
		runner := s.charges.Runner
		if !restore.MayHaveLost(runner, lost.CreatedAt) {
			err = errors.Join(err, restore.ReportLost(context.WithoutCancel(ctx), runner, lost.CreatedAt))
		}
		return notChecked(err)
	}

	ctx = context.WithValue(ctx, inOrderKey{}, true)
	for _, step := range steps {
		if err := step.apply(ctx); err != nil {
			return err
		}
	}
	return nil
}

// history returns a step for each of the processor's charges and refunds since from, oldest first.
func (s *Service) history(ctx context.Context, from time.Time, source string) ([]step, error) {
	var steps []step
	add := func(o *operation, r payments.Record) {
		apply := func(ctx context.Context) error { return o.catchUp(ctx, r, source) }
		steps = append(steps, step{at: r.CreatedAt, apply: apply})
	}

	to := s.deps.Clock.Now().Add(processorSkew)
	err := eachPage(ctx, s, from, to, s.charges.listRemote, func(page []payments.Record) error {
		for _, r := range page {
			add(s.charges, r)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	err = eachPage(ctx, s, from, to, s.deps.Lister.ListRefunds, func(page []psp.Refund) error {
		for _, r := range page {
			if record := payments.RefundRecord(r); s.owns(record) {
				add(s.refunds, record)
				continue
			}
			apply := func(ctx context.Context) error { return s.bookRefund(ctx, r, source) }
			steps = append(steps, step{at: r.Created, apply: apply})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	// Sort the steps oldest first. The processor's times are whole seconds, so steps can tie. Its lists
	// are newest first, and reversing them before the stable sort breaks ties in two ways: records of
	// one kind keep their original order, and refunds come before charges. Applying a refund first
	// rebuilds the charge that it refunds. So if an order was paid, refunded and paid again within one
	// second, the second payment is not treated as a duplicate.
	slices.Reverse(steps)
	slices.SortStableFunc(steps, func(a, b step) int { return a.at.Compare(b.at) })
	return steps, nil
}

// owns reports whether r was made through this database.
func (s *Service) owns(r payments.Record) bool {
	return r.LocalID() != "" && r.Reference == s.system.Reference(r.LocalID())
}

// catchUp applies r, a charge or refund at the processor, if the database lacks its request or has
// not recorded its success. It ignores records that were not made through this database.
func (o *operation) catchUp(ctx context.Context, r payments.Record, source string) error {
	if !o.s.owns(r) {
		return nil
	}
	stored, found, err := localBook{operation: o}.Get(ctx, string(r.LocalID()))
	if err != nil {
		return err
	}

	lacksSuccess := r.State == retrytype.StateSucceeded && !stored.State.Final()
	if found && !lacksSuccess {
		return nil
	}
	_, err = o.Apply(ctx, r, source)
	return err
}

// bookRefund books a refund that was made outside this service.
func (s *Service) bookRefund(ctx context.Context, r psp.Refund, source string) error {
	m, err := s.readRefund(ctx, r)
	if err != nil {
		return err
	}
	return s.booking(source).compare(ctx, m)
}
