package repair

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// firstReadPause doubles after each failure, so readRetries outlast half a minute of errors.
	firstReadPause = 250 * time.Millisecond
	readRetries    = 7

	// firstPageRetries is lower, so that an outage is reported before any long wait.
	firstPageRetries = 2
)

// retryRead calls read with a timeout, and repeats it after a temporary error. Payments wait for a check
// that can need hundreds of reads from the processor, and an error would make it start over.
// read must write nothing, neither at the processor nor in the database.
func (s *Service) retryRead(ctx context.Context, retries int, read func(context.Context) error) error {
	for failures := 0; ; failures++ {
		callCtx, cancel := s.deps.Clock.WithTimeout(ctx, payments.RecoveryTimeout)
		err := read(callCtx)
		cancel()

		if err == nil || isRejection(err) || failures == retries {
			return err
		}
		if interrupted := s.deps.Clock.Sleep(ctx, firstReadPause<<failures); interrupted != nil {
			return err
		}
	}
}

// isRejection reports whether the processor would respond to another read with err too.
func isRejection(err error) bool {
	switch retrytype.CodeOf(err) {
	case retrytype.CodeNotFound, retrytype.CodeInvalid, retrytype.CodeUnauthorized, retrytype.CodeForbidden:
		return true
	}
	return false
}

func (s *Service) readRefund(ctx context.Context, r psp.Refund) (payments.Movement, error) {
	return readMovement(ctx, s, r, s.system.RefundMovement)
}

func (s *Service) readDispute(ctx context.Context, d psp.Dispute) (payments.Movement, error) {
	return readMovement(ctx, s, d, s.system.DisputeMovement)
}

// readMovement calls movementOf, and repeats that if its read from the processor fails. An error of
// the database is returned immediately, because a check must start over after an outage.
func readMovement[T any](
	ctx context.Context,
	s *Service,
	record T,
	movementOf func(context.Context, T) (payments.Movement, error),
) (movement payments.Movement, err error) {
	_ = s.retryRead(ctx, readRetries, func(ctx context.Context) error {
		movement, err = movementOf(ctx, record)
		return errs.ReadCause(err)
	})
	return movement, err
}

// eachPage calls f for each page of the processor's records created in [from, to), until the first
// error.
func eachPage[T any](
	ctx context.Context,
	s *Service,
	from, to time.Time,
	list lister[T],
	f func([]T) error,
) error {
	after := ""
	retries := firstPageRetries
	for {
		var page []T
		var next string
		err := s.retryRead(ctx, retries, func(ctx context.Context) (err error) {
			page, next, err = list(ctx, from, to, after, 0)
			return err
		})
		if err != nil {
			return err
		}

		if err := f(page); err != nil {
			return err
		}
		if next == "" {
			return nil
		}
		if next == after {
			return errors.New("payments: cannot page through the card processor's records: " +
				"it returned the same cursor twice")
		}
		after = next
		retries = readRetries
	}
}
