package httpapi

import (
	"context"
	"net/url"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/payments/totals"
)

// reconcilePage is the data of the console's page "reconcile": the progress of the bookkeeping, or the
// result of one of its two forms.
type reconcilePage struct {
	formatter
	LastMessage *payments.LastMessage `json:"last_message,omitempty"`
	*totals.Status
	*repair.Reconciliation
	*repair.Replayed
}

// showProgress returns the progress of the queue's consumer and of the daily totals.
func (s *Server) showProgress(ctx context.Context, _ url.Values) (any, error) {
	status, err := s.totals.Status(ctx)
	return reconcilePage{LastMessage: s.system.LastMessage(), Status: &status}, err
}

// maxPeriod is the longest time range that an operator can reconcile or replay in one request.
const maxPeriod = 31 * 24 * time.Hour

// readPeriod returns the time range [from, to) that input gives as a day in UTC, or as two times.
// It rejects other fields, so that a misspelled option is not ignored.
func readPeriod(input url.Values) (from, to time.Time, err error) {
	if day := input.Get("day"); day != "" && input.Get("from")+input.Get("to") == "" {
		from, err = time.Parse(time.DateOnly, day)
		to = from.AddDate(0, 0, 1)
	} else if day == "" {
		from, _ = time.Parse(time.RFC3339, input.Get("from")) // a zero time is rejected below
		to, err = time.Parse(time.RFC3339, input.Get("to"))
	}
	if err != nil || !from.Before(to) || to.Sub(from) > maxPeriod {
		return from, to, &admin.FieldError{
			Field: "day",
			Message: "give either a day, such as 2026-11-30, or from and to, " +
				"such as 2026-11-30T00:00:00Z, at most 31 days apart",
		}
	}

	for name := range input { // order: the error is the same for every name
		if name != "day" && name != "from" && name != "to" {
			return from, to, errs.Invalid("the request has an unknown field or option")
		}
	}
	return from, to, nil
}

// reconcilePeriod serves the console's page "reconcile": it compares a period's payments and refunds
// with the processor's records. With settle=true, it also resolves unknown outcomes from those
// records. It succeeds even if some could not be resolved; the report has their errors.
func (s *Server) reconcilePeriod(ctx context.Context, actor string, input url.Values) (any, error) {
	// Remove settle from input only if its value is valid. Otherwise it stays, and readPeriod rejects
	// it as an unknown field.
	settle := input.Get("settle")
	if settle == "true" || settle == "false" {
		input.Del("settle")
	}
	from, to, err := readPeriod(input)
	if err != nil {
		return nil, err
	}

	out, err := s.repair.Reconcile(ctx, actor, from, to, reconcile.Config{Settle: settle == "true"})
	if err != nil {
		return nil, err
	}
	s.deps.Logger.Info("period reconciled", "by", actor, "from", from, "to", to,
		"differences", len(out.Payments.Differences)+len(out.Refunds.Differences),
		"settled", out.Payments.Settled+out.Refunds.Settled,
		"failed", out.Payments.Failed+out.Refunds.Failed)

	return reconcilePage{formatter: s.formatter(), Reconciliation: &out}, nil
}

func (s *Server) replayPeriod(ctx context.Context, _ string, input url.Values) (any, error) {
	from, to, err := readPeriod(input)
	if err != nil {
		return nil, err
	}
	replayed, err := s.repair.Replay(ctx, from, to)
	if err != nil {
		return nil, err
	}
	return reconcilePage{Replayed: &replayed}, nil
}
