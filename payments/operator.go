package payments

import (
	"context"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
)

// evidenceBody is the JSON form of [admin.Evidence], one entry in the audit trail of a payment or
// refund.
type evidenceBody struct {
	At     time.Time `json:"at"`
	Kind   string    `json:"kind"`
	By     string    `json:"by"`
	Detail string    `json:"detail"`
}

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
	Evidence  []evidenceBody   `json:"evidence"`
	Refunds   []operatorRefund `json:"refunds"`

	// Hops and Adjustments are set only in the response to GET /operator/payments/{id}.
	Hops        []Hop        `json:"hops,omitempty"`
	Adjustments []Adjustment `json:"adjustments,omitempty"`

	row Payment
}

type operatorRefund struct {
	refundBody
	State     retryproof.State `json:"state"`
	Caller    string           `json:"caller"`
	RefundID  string           `json:"refund_id,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	Evidence  []evidenceBody   `json:"evidence"`
}

// operatorView returns an operator's view of the payment whose ID is in the URL path, with its
// refunds and audit trails.
func (s *System) operatorView(r *http.Request) (operatorPayment, error) {
	ctx := r.Context()
	p, err := s.reader.Payment(ctx, retryproof.ID(r.PathValue("id")), AnyCaller)
	if err != nil {
		return operatorPayment{}, err
	}
	refunds, err := s.reader.Refunds(ctx, p.ID)
	if err != nil {
		return operatorPayment{}, err
	}

	view := operatorPayment{
		paymentBody: bodyOf(p),
		State:       p.State,
		Caller:      p.Caller,
		ChargeID:    p.ChargeID,
		Refunded:    p.Refunded,
		Disputed:    p.Disputed,
		CreatedAt:   p.CreatedAt,
		UpdatedAt:   p.UpdatedAt,
		Refunds:     []operatorRefund{},
		row:         p,
	}
	for _, refund := range refunds {
		evidence, err := s.evidence(ctx, refund.ID)
		if err != nil {
			return operatorPayment{}, err
		}
		view.Refunds = append(view.Refunds, operatorRefund{
			refundBody: bodyOfRefund(refund),
			State:      refund.State,
			Caller:     refund.Caller,
			RefundID:   refund.RefundID,
			CreatedAt:  refund.CreatedAt,
			Evidence:   evidence,
		})
	}

	view.Evidence, err = s.evidence(ctx, p.ID)
	return view, err
}

func (s *System) evidence(ctx context.Context, id retryproof.ID) ([]evidenceBody, error) {
	trail, err := s.reader.admin.Evidence(ctx, id)
	return each(trail, func(e admin.Evidence) evidenceBody {
		return evidenceBody{At: e.At, Kind: e.Kind, By: e.Actor, Detail: e.Detail}
	}), err
}

// showToOperator serves GET /operator/payments/{id}.
func (s *System) showToOperator(r *http.Request, _ string) (any, error) {
	view, err := s.operatorView(r)
	if err == nil {
		view.Hops, err = s.hops(r.Context(), view.row)
	}
	if err == nil {
		view.Adjustments, err = s.reader.Adjustments(r.Context(), view.row.ID)
	}
	return view, err
}

// maxUnknown is the most payments, and the most refunds, that GET /operator/unknown returns.
const maxUnknown = 200

type unknownBody struct {
	ID        retryproof.ID    `json:"id"`
	PaymentID retryproof.ID    `json:"payment_id"`
	Kind      string           `json:"kind"`
	State     retryproof.State `json:"state"`
	Amount    int64            `json:"amount"`
	Currency  string           `json:"currency"`
	Attempts  int              `json:"attempts"`
	CreatedAt time.Time        `json:"created_at"`
	NextAt    time.Time        `json:"next_at,omitzero"`
}

// listUnknown serves GET /operator/unknown. It lists the unresolved payments and then the
// unresolved refunds, each in the order in which recovery will attempt them. It omits payments
// that are waiting for the buyer to complete 3-D Secure.
func (s *System) listUnknown(r *http.Request, _ string) (any, error) {
	list := []unknownBody{}
	for _, op := range []*operation{&s.charges, &s.refunds} {
		unresolved, err := op.runner.Unresolved(r.Context(), maxUnknown)
		if err != nil {
			return nil, err
		}

		for _, u := range unresolved {
			if u.WaitUntil.After(s.deps.Clock.Now()) {
				continue // a challenge needs no operator
			}
			list = append(list, unknownBody{
				ID:        u.ID,
				PaymentID: u.Input.PaymentID,
				Kind:      op.kind,
				State:     u.State,
				Amount:    u.Input.Amount,
				Currency:  u.Input.Currency,
				Attempts:  u.Attempts,
				CreatedAt: u.CreatedAt,
				NextAt:    u.NextAttemptAt,
			})
		}
	}
	return map[string]any{"unknown": list, "limit": maxUnknown}, nil
}

// deliveryTimes holds when this process's latest queue message was sent and received.
type deliveryTimes struct{ sentAt, receivedAt time.Time }

// statusBody is the response of GET /operator/status.
type statusBody struct {
	Operator string       `json:"operator"` // the authenticated operator
	Now      time.Time    `json:"now"`
	Outbox   outboxStatus `json:"outbox"`
	Queue    *queueStatus `json:"queue,omitempty"`
}

type outboxStatus struct {
	Waiting       int64   `json:"waiting"`
	DeadLetters   int64   `json:"dead_letters"`
	OldestSeconds float64 `json:"oldest_seconds"` // age of the oldest unsent event, or 0
}

type queueStatus struct {
	LastAt       time.Time `json:"last_at"`       // when this process last received a message
	DelaySeconds float64   `json:"delay_seconds"` // how long the last received message had waited in the queue
}

func (s *System) showStatus(r *http.Request, operator string) (any, error) {
	stats, err := s.client.Stats(r.Context())
	if err != nil {
		return nil, err
	}

	status := statusBody{
		Operator: operator,
		Now:      s.deps.Clock.Now(),
		Outbox:   outboxStatus{Waiting: stats.OutboxEvents, DeadLetters: stats.OutboxDeadLetters},
	}
	if !stats.OldestEventAt.IsZero() {
		status.Outbox.OldestSeconds = max(0, status.Now.Sub(stats.OldestEventAt).Seconds())
	}
	if last := s.lastDelivery.Load(); last != nil {
		status.Queue = &queueStatus{last.receivedAt, max(0, last.receivedAt.Sub(last.sentAt).Seconds())}
	}
	return status, nil
}
