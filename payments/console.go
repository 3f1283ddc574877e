package payments

import (
	"context"
	_ "embed"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/store"
)

var (
	//go:embed console/payments.html
	searchTemplate string
	//go:embed console/payment.html
	paymentTemplate string
	//go:embed console/reconcile.html
	reconcileTemplate string
	//go:embed console/replay.html
	replayTemplate string
	//go:embed console/jobs.html
	jobsTemplate string
)

// Console returns the operator console and its API: [admin.Admin.Handler] with the payment pages
// and the dead letters of the webhooks to merchants. Call it once, before [System.Run].
func (s *System) Console(config admin.Config) (http.Handler, error) {
	config.Extensions = slices.Concat(config.Extensions, []admin.Extension{
		{Name: "payments", Title: "Payments", Template: searchTemplate, Load: s.searchPayments},
		{Name: "payment", Title: "Payment", Template: paymentTemplate, Load: s.inspectPayment, Detail: true},
		{Name: "reconcile", Title: "Reconcile", Template: reconcileTemplate, Run: s.reconcilePeriod},
		{Name: "replay", Title: "Replay events", Template: replayTemplate, Run: s.replayPeriod},
		{Name: "jobs", Title: "Background jobs", Template: jobsTemplate, Load: s.showJobs},
	})

	if s.shops == nil {
		return admin.New(s.client).Handler(config)
	}
	return admin.New(s.client, s.shops).Handler(config)
}

// formatter is embedded in the data of a page, for its template.
type formatter struct{ currencies psp.Currencies }

func (f formatter) Money(amount int64, currency string) string {
	return f.currencies.Format(amount, currency)
}

// Text removes the invisible characters with which a buyer's text could disguise its surroundings.
func (formatter) Text(text string) string { return printable(text) }

// operatorPayment is an operator's view of a payment. Its State distinguishes PENDING from UNKNOWN,
// which other clients both see as PROCESSING.
type operatorPayment struct {
	paymentBody
	State     retryproof.State `json:"state"`
	Caller    string           `json:"caller"`
	ChargeID  string           `json:"charge_id,omitempty"`
	Refunded  int64            `json:"refunded"`
	Disputed  int64            `json:"disputed,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	UpdatedAt time.Time        `json:"updated_at"`
}

func operatorPaymentOf(p Payment) operatorPayment {
	return operatorPayment{bodyOf(p), p.State, p.Caller, p.ChargeID, p.Refunded, p.Disputed, p.CreatedAt, p.UpdatedAt}
}

type operatorRefund struct {
	refundBody
	State     retryproof.State `json:"state"`
	Caller    string           `json:"caller"`
	RefundID  string           `json:"refund_id,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	Evidence  []admin.Evidence `json:"evidence"`
}

// paymentDetails is the data of the console's page "payment".
type paymentDetails struct {
	formatter
	operatorPayment
	Evidence    []admin.Evidence `json:"evidence"`
	Refunds     []operatorRefund `json:"refunds"`
	Adjustments []Adjustment     `json:"adjustments"`
	Hops        []Hop            `json:"hops"`
}

// inspectPayment returns all records of the payment that the parameter id names, directly or by one
// of its refunds.
func (s *System) inspectPayment(ctx context.Context, query url.Values) (any, error) {
	var p Payment
	if err := s.searchID(ctx, "", query.Get("id"), func(_ string, found ...Payment) { p = found[0] }); err != nil {
		return nil, err
	}
	if p.ID == "" {
		return nil, errPaymentNotFound
	}

	refunds, err := s.reader.Refunds(ctx, p.ID)
	if err != nil {
		return nil, err
	}
	d := paymentDetails{formatter: formatter{s.deps.Currencies}, operatorPayment: operatorPaymentOf(p)}
	for _, r := range refunds {
		evidence, err := s.reader.admin.Evidence(ctx, r.ID)
		if err != nil {
			return nil, err
		}
		d.Refunds = append(d.Refunds, operatorRefund{bodyOfRefund(r), r.State, r.Caller, r.RefundID, r.CreatedAt, evidence})
	}

	if d.Evidence, err = s.reader.admin.Evidence(ctx, p.ID); err != nil {
		return nil, err
	}
	if d.Adjustments, err = s.reader.Adjustments(ctx, p.ID); err != nil {
		return nil, err
	}
	d.Hops, err = s.hops(ctx, p)
	return d, err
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
		return from, to, invalid("give either day, such as 2026-11-30, or from and to, " +
			"such as 2026-11-30T00:00:00Z, at most 31 days apart")
	}

	for name := range input { // order: the error is the same for every name
		if name != "day" && name != "from" && name != "to" {
			return from, to, invalid("the request has an unknown field or option")
		}
	}
	return from, to, nil
}

// reconcilePeriod succeeds even if some outcomes could not be resolved; the report has their errors.
func (s *System) reconcilePeriod(ctx context.Context, actor string, input url.Values) (any, error) {
	settle := input.Get("settle")
	if settle == "true" || settle == "false" {
		input.Del("settle")
	}
	from, to, err := readPeriod(input)
	if err != nil {
		return nil, err
	}

	out, err := s.Reconcile(ctx, actor, from, to, reconcile.Config{Settle: settle == "true"})
	if err != nil {
		return nil, err
	}
	s.deps.Logger.Info("period reconciled", "by", actor, "from", from, "to", to,
		"differences", len(out.Payments.Differences)+len(out.Refunds.Differences),
		"settled", out.Payments.Settled+out.Refunds.Settled,
		"failed", out.Payments.Failed+out.Refunds.Failed)

	return struct {
		formatter
		Reconciliation
	}{formatter{s.deps.Currencies}, out}, nil
}

func (s *System) replayPeriod(ctx context.Context, _ string, input url.Values) (any, error) {
	from, to, err := readPeriod(input)
	if err != nil {
		return nil, err
	}
	return s.Replay(ctx, from, to)
}

// lastMessage describes the latest queue message that this process received.
type lastMessage struct {
	At           time.Time `json:"at"`
	DelaySeconds float64   `json:"delay_seconds"` // how long it had waited in the queue
}

// jobsStatus is the data of the console's page "jobs".
type jobsStatus struct {
	LastMessage     *lastMessage `json:"last_message,omitempty"`
	CheckpointAt    time.Time    `json:"checkpoint_at,omitzero"`
	NewestPostingAt time.Time    `json:"newest_posting_at,omitzero"`
	LastRecount     any          `json:"last_recount,omitempty"`
}

// showJobs returns the progress of the queue's consumer and of the daily totals.
func (s *System) showJobs(ctx context.Context, _ url.Values) (any, error) {
	saved, err := stream.Last(ctx, s.deps.DB, TotalsJob)
	if err != nil {
		return nil, err
	}
	status := jobsStatus{LastMessage: s.lastMessage.Load(), CheckpointAt: saved.SavedAt, NewestPostingAt: saved.Watermark}

	last, err := recounts.Find(ctx, s.deps.DB, store.S(s.recountKey()))
	if last != nil {
		status.LastRecount = map[string]any{
			"day":         last.day,
			"finished_at": last.at,
			"compared":    last.compared,
			"differences": last.wrong,
		}
	}
	return status, err
}
