package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// round is the state of one [Consumer.RunOnce] call. It handles the received deliveries in order.
type round struct {
	*Consumer
	source   Source
	features queue.Features

	began    time.Time
	overhead time.Duration // the sum of Batch.Overhead over transactions that messages may share
	pending  []queue.Delivery
	done     []queue.Delivery // handled, but not acknowledged yet
	suspect  string           // receipt handle of the message that failed the last batch; it is retried alone
	settled  int
	errs     []error
}

var errLate = errors.New("the message's visibility timeout expired before it was acknowledged")

// startWindow returns how long after receiving messages the consumer may still start handling one.
// Later than that, its visibility timeout could expire while the handler runs, so it is returned to
// the queue.
func (r *round) startWindow() time.Duration {
	return cmp.Or(r.features.Visibility, 30*time.Second) / 10
}

func (r *round) run(ctx context.Context) {
	if r.features.ExtendsVisibility && r.config.Timeout > r.features.Visibility/5*4 {
		all := slices.Clone(r.pending)
		defer worker.Repeat(ctx, r.features.Visibility/3, func(ctx context.Context) {
			ctx, cancel := r.bound(ctx)
			defer cancel()
			_, _ = r.source.Extend(ctx, all...) // two more tries are in time
		})()
	}

	r.done = r.config.Ignored(ctx, r.pending)
	r.pending = slices.DeleteFunc(r.pending, func(d queue.Delivery) bool {
		return slices.ContainsFunc(r.done, func(ignored queue.Delivery) bool { return ignored.Receipt == d.Receipt })
	})
	defer r.flush(ctx)

	for first := true; len(r.pending) > 0; first = false {
		expiring := !first && r.config.Clock.Now().Sub(r.began) > r.startWindow()
		switch n := r.batchable(); {
		case expiring || worker.Stopping(ctx):
			r.nack(ctx, r.take(1)[0], 0)
		case n > 1:
			r.deliverBatch(ctx, n)
		default:
			r.deliver(ctx, r.take(1)[0])
		}
	}
}

// batchable returns how many of the next pending messages may share a transaction. A redelivered
// message runs alone, because it may have failed or crashed the process before.
func (r *round) batchable() (n int) {
	limit := min(len(r.pending), r.batchSize(), r.config.MaxBatch)
	for n < limit && r.pending[n].Attempt <= 1 && r.pending[n].Receipt != r.suspect && !r.isHung(r.pending[n]) {
		n++
	}
	return n
}

func (r *round) take(n int) (taken []queue.Delivery) {
	taken, r.pending = r.pending[:n], r.pending[n:]
	return taken
}

// deliverBatch handles the first n pending messages in one transaction. If that fails they stay
// pending: the message that caused the failure will run alone or, after a conflict or a failure of
// the transaction itself, the next batch is smaller.
func (r *round) deliverBatch(ctx context.Context, n int) {
	b := &Batch{Deliveries: slices.Clone(r.pending[:n])} // an abandoned handler keeps reading it
	err := r.attempt(ctx, b)

	switch culprit := b.Current.Load(); {
	case err == nil:
		r.succeed(ctx, r.take(n)...)
	case culprit != nil && retrytype.CodeOf(err) != retrytype.CodeConflict:
		r.suspect = culprit.Receipt
	default:
		r.shrink(n)
	}
}

// attempt handles b in one transaction.
func (r *round) attempt(ctx context.Context, b *Batch) error {
	began := r.config.Poison.Begin()
	err := r.applyWithTimeout(ctx, b)
	if err == nil && slices.Contains(b.First, true) {
		r.noteSuccess(began)
	}
	if err == nil && r.config.MaxBatch > 1 {
		r.overhead += b.Overhead
	}
	return err
}

// deliver handles d alone in one transaction, and then acknowledges it, dead-letters it or returns
// it to the queue.
func (r *round) deliver(ctx context.Context, d queue.Delivery) {
	if r.alreadyDeadLettered(ctx, d) {
		r.ack(ctx, d)
		return
	}

	end, ok := r.slow.admit(r.records.contentDigest(d.Message), max(1, r.config.Concurrency/2))
	if !ok {
		r.noteFailure(d) // keeps its first failure from expiring in the outage detector while it waits
		r.nack(ctx, d, r.backoff().After(d.Attempt))
		return
	}

	cause := worker.ErrGoexit
	defer func() { end(cause == nil) }()

	cause = r.guard(ctx, d, func() error {
		returned := false
		defer func() {
			if !returned { // apply recovers panics, so this is a Goexit
				r.fail(ctx, d, worker.ErrGoexit)
			}
		}()
		err := r.attempt(ctx, &Batch{Deliveries: []queue.Delivery{d}})
		returned = true
		return err
	})

	if cause == nil {
		r.succeed(ctx, d)
	} else {
		r.fail(ctx, d, cause)
	}
}

func (r *round) succeed(ctx context.Context, deliveries ...queue.Delivery) {
	r.done = append(r.done, deliveries...)
	for _, d := range deliveries {
		r.streaks.end(d.Group)
	}
	if deliveries[0].Attempt <= 1 || !r.flush(ctx) {
		return
	}

	// A message that is never acknowledged in time would block its group forever.
	if d := deliveries[0]; len(deliveries) == 1 {
		if r.noteFailure(d); r.shouldDeadLetter(d, errLate) {
			r.report(r.deadLetter(ctx, d, errLate))
		}
	}
}

// fail dead-letters a failed message or schedules its redelivery.
func (r *round) fail(ctx context.Context, d queue.Delivery, cause error) {
	r.noteFailure(d)
	r.config.Observe(ObservedFailed, d)
	r.report(fmt.Errorf("inbox: message %s: %w", retrytype.EscapeID(d.ID), cause))

	if !r.shouldDeadLetter(d, cause) && !isOutage(cause) {
		r.probe(ctx, d)
	}
	if r.shouldDeadLetter(d, cause) {
		err := r.deadLetter(ctx, d, cause)
		if err == nil {
			if d.Group != "" && !isPermanent(cause) {
				r.streaks.begin(d.Group)
			}
			r.ack(ctx, d)
			return
		}
		r.report(err)
	}
	r.nack(ctx, d, r.retryDelay(d, cause))
}

// probe tests whether the message d fails because it is bad or because of an outage. It runs the
// handler on a later message of d's ordering group and rolls back. If that succeeds, there is no
// outage, and d may be dead-lettered. This is needed when d blocks all other messages, so that none
// of them can succeed normally.
func (r *round) probe(ctx context.Context, d queue.Delivery) {
	excess := d.Attempt - r.config.MaxAttempts
	if excess >= -1 {
		r.stalled.Store(true)
	}
	behind := slices.DeleteFunc(slices.Clone(r.pending), func(o queue.Delivery) bool { return !r.blocks(d, o) })
	if excess < 0 || len(behind) == 0 {
		return
	}

	// Start with the group's last message, because bad messages often arrive together.
	other := behind[len(behind)-1-excess%len(behind)]
	began, dryRun := r.config.Poison.Begin(), &Batch{Deliveries: []queue.Delivery{other}, DryRun: true}
	if !r.isHung(other) && errors.Is(r.applyWithTimeout(ctx, dryRun), ErrDryRun) {
		r.noteSuccess(began)
	}
}

// blocks reports whether the delivery later must wait for d, because both belong to the same
// ordering group of a FIFO queue.
func (r *round) blocks(d, later queue.Delivery) bool {
	return r.features.Order == queue.FIFO && d.Group != "" && later.Group == d.Group
}

func (r *round) ack(ctx context.Context, d queue.Delivery) {
	r.done = append(r.done, d)
	r.flush(ctx)
}

// flush acknowledges the messages in r.done.
func (r *round) flush(ctx context.Context) (late bool) {
	deliveries := r.done
	if r.done = nil; len(deliveries) == 0 {
		return false
	}
	ctx, cancel := r.bound(ctx)
	defer cancel()

	switch current, err := r.source.Ack(ctx, deliveries...); {
	case err != nil:
		r.report(err)
	case current:
		r.settled += len(deliveries)
	default:
		r.config.Observe(ObservedLate, deliveries[0])
		r.report(errLate)
		return true
	}
	return false
}

// nack returns d to the queue for redelivery after delay. A FIFO queue also takes back the later
// messages of d's group, so they are dropped from r.pending.
func (r *round) nack(ctx context.Context, d queue.Delivery, delay time.Duration) {
	r.flush(ctx) // earlier messages of d's group
	ctx, cancel := r.bound(ctx)
	defer cancel()

	r.pending = slices.DeleteFunc(r.pending, func(later queue.Delivery) bool { return r.blocks(d, later) })
	switch err := r.source.Nack(ctx, d, delay); {
	case err != nil:
		r.report(err)
		if ctx.Err() != nil {
			r.pending = nil // letting them expire is faster than a timeout for each Nack
		}
	case r.features.MaxNackDelay > 0: // without delayed redelivery, the worker loop must pause instead
		r.settled++
	}
}

// maxReported limits the errors that one [Consumer.RunOnce] call returns, since they become one log
// line.
const maxReported = 3

func (r *round) report(err error) {
	if err != nil && len(r.errs) < maxReported {
		r.errs = append(r.errs, err)
	}
}
