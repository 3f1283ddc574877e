package httpapi

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/retrytype"
)

var (
	//go:embed console/payments.html
	searchTemplate string
	//go:embed console/payment.html
	paymentTemplate string
	//go:embed console/refund.html
	refundTemplate string
	//go:embed console/reconcile.html
	reconcileTemplate string
	//go:embed console/replay.html
	replayTemplate string
	//go:embed console/jobs.html
	jobsTemplate string
)

// Console returns the operator console and its API: [admin.Admin.Handler] with the payment pages
// and the dead letters of the webhooks to merchants. Call it once, before [payments.System.Run].
func (s *Server) Console(config admin.Config) (http.Handler, error) {
	config.Extensions = slices.Concat(config.Extensions, []admin.Extension{
		{Name: "payments", Title: "Payments", Template: searchTemplate, Load: s.searchPayments},
		{Name: "payment", Title: "Payment", Template: paymentTemplate, Load: s.inspectPayment, Detail: true},
		{Name: "refund", Title: "Refund", Template: refundTemplate, Load: s.confirmRefund, Run: s.submitRefund, Unlisted: true},
		{Name: "reconcile", Title: "Reconcile", Template: reconcileTemplate, Run: s.reconcilePeriod},
		{Name: "replay", Title: "Replay events", Template: replayTemplate, Run: s.replayPeriod},
		{Name: "jobs", Title: "Background jobs", Template: jobsTemplate, Load: s.showJobs},
	})
	config.Home = cmp.Or(config.Home, "payments")

	return admin.New(s.client).Handler(config)
}

// formatter is embedded in the data of a page, for its template.
type formatter struct{ currencies psp.Currencies }

func (f formatter) Money(amount int64, currency string) string {
	return f.currencies.Format(amount, currency)
}

func (f formatter) Decimal(amount int64, currency string) string {
	return f.currencies.Decimal(amount, currency)
}

// Text removes the invisible characters with which a buyer's text could disguise its surroundings.
func (formatter) Text(text string) string { return conv.Printable(text) }

// operatorPayment is an operator's view of a payment. Its State distinguishes PENDING from UNKNOWN,
// which other clients both see as PROCESSING.
type operatorPayment struct {
	payments.PaymentView
	State     retrytype.State `json:"state"`
	Caller    string          `json:"caller"`
	ChargeID  string          `json:"charge_id,omitempty"`
	Refunded  int64           `json:"refunded"`
	Disputed  int64           `json:"disputed,omitempty"`
	CreatedAt time.Time       `json:"created_at"`
	UpdatedAt time.Time       `json:"updated_at"`

	Refundable int64 `json:"-"`
}

func operatorPaymentOf(p payments.Payment) operatorPayment {
	return operatorPayment{
		PaymentView: p.View(),
		State:       p.State,
		Caller:      p.Caller,
		ChargeID:    p.ChargeID,
		Refunded:    p.Refunded,
		Disputed:    p.Disputed,
		CreatedAt:   p.CreatedAt,
		UpdatedAt:   p.UpdatedAt,
		Refundable:  p.Refundable(),
	}
}

type operatorRefund struct {
	payments.RefundView
	State     retrytype.State  `json:"state"`
	Caller    string           `json:"caller"`
	RefundID  string           `json:"refund_id,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	Evidence  []admin.Evidence `json:"evidence"`
}

// paymentDetails is the data of the console's page "payment".
type paymentDetails struct {
	formatter
	operatorPayment
	Evidence    []admin.Evidence      `json:"evidence"`
	Refunds     []operatorRefund      `json:"refunds"`
	Adjustments []payments.Adjustment `json:"adjustments"`
	Hops        []Hop                 `json:"hops"`

	Others    []operatorPayment `json:"-"` // as in refundPage
	RefundKey string            `json:"-"` // the idempotency key of a refund that starts on this page
}

// inspectPayment returns all records of the payment that the parameter id names, directly or by one
// of its refunds.
func (s *Server) inspectPayment(ctx context.Context, query url.Values) (any, error) {
	var p payments.Payment
	keep := func(_ string, found ...payments.Payment) { p = found[0] } // an ID matches one payment at most
	if err := s.searchID(ctx, "", query.Get("id"), keep); err != nil {
		return nil, err
	}
	if p.ID == "" {
		return nil, payments.ErrPaymentNotFound
	}

	refunds, err := s.reader.Refunds(ctx, p.ID)
	if err != nil {
		return nil, err
	}
	d := paymentDetails{formatter: formatter{s.deps.Currencies}, operatorPayment: operatorPaymentOf(p)}
	for _, r := range refunds {
		evidence, err := admin.New(s.client).Evidence(ctx, r.ID)
		if err != nil {
			return nil, err
		}
		d.Refunds = append(d.Refunds, operatorRefund{
			RefundView: r.View(),
			State:      r.State,
			Caller:     r.Caller,
			RefundID:   r.RefundID,
			CreatedAt:  r.CreatedAt,
			Evidence:   evidence,
		})
	}

	if d.Evidence, err = admin.New(s.client).Evidence(ctx, p.ID); err != nil {
		return nil, err
	}
	if d.Adjustments, err = s.reader.Adjustments(ctx, p.ID); err != nil {
		return nil, err
	}
	others, err := s.reader.OtherPayments(ctx, p)
	if err != nil {
		return nil, err
	}
	d.Others = conv.Each(others, operatorPaymentOf)

	// A key belongs to one operator and one payment, so the time makes it unique.
	d.RefundKey = fmt.Sprint("console-", s.deps.Clock.Now().UnixMicro())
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
		return from, to, errs.Invalid("give either day, such as 2026-11-30, or from and to, " +
			"such as 2026-11-30T00:00:00Z, at most 31 days apart")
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

	return struct {
		formatter
		repair.Reconciliation
	}{formatter{s.deps.Currencies}, out}, nil
}

func (s *Server) replayPeriod(ctx context.Context, _ string, input url.Values) (any, error) {
	from, to, err := readPeriod(input)
	if err != nil {
		return nil, err
	}
	return s.repair.Replay(ctx, from, to)
}

// jobsStatus is the data of the console's page "jobs".
type jobsStatus struct {
	LastMessage *payments.LastMessage `json:"last_message,omitempty"`
	totals.Status
}

// showJobs returns the progress of the queue's consumer and of the daily totals.
func (s *Server) showJobs(ctx context.Context, _ url.Values) (any, error) {
	status, err := s.totals.Status(ctx)
	return jobsStatus{s.system.LastMessage(), status}, err
}
