package sim

import (
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// keyHistory summarizes the responses that one caller received for one idempotency key.
type keyHistory struct {
	id      string
	final   string // first final state, such as SUCCEEDED, that a response reported
	finalAt time.Duration
}

// responded audits the response r to request m. It runs when the handler returns, before the
// simulated network can reorder responses.
func (a *auditor) responded(m Message, r Reply) {
	switch {
	case m.Method == http.MethodGet:
	case m.Path == "/payments" && hasCode(r, retrytype.CodeVoid):
		a.w.counts.VoidedKeyUses++
		a.checkConsistent(m, string(derivedID(m.Token, m.Key)), "VOID", r.Began)
	case m.Path == "/payments" && carriesState(r.Status):
		a.checkPaymentResponse(m, r)
	case m.Path == "/payments/resolve" && (r.Status == http.StatusOK || r.Status == http.StatusAccepted):
		a.checkPaymentResponse(m, r)
	case strings.HasSuffix(m.Path, "/refunds"):
		a.checkRefundResponse(m, r)
	case strings.HasSuffix(m.Path, "/cancel") && r.Status == http.StatusOK:
		t := a.transfer(strings.TrimSuffix(strings.TrimPrefix(m.Path, "/payments/"), "/cancel"))
		t.reportedVoid = true // like a void, a completed cancellation promises that there is no charge
		a.checkVoid(t)
	}
}

// carriesState reports whether a response with this status contains a payment or refund.
func carriesState(status int) bool {
	return status == http.StatusCreated || status == http.StatusAccepted || status == http.StatusPaymentRequired
}

// checkPaymentResponse checks that the payment in response r has the order, caller and amount of
// request m, and that its state agrees with earlier responses.
func (a *auditor) checkPaymentResponse(m Message, r Reply) {
	p, ok := r.payment()
	if !ok {
		a.violate(ViolationContradictory, "request %s received status %d, but the body contains no payment",
			m.Label, r.Status)
		return
	}

	// A request's label starts with the name of its order, as in "u1-0 status".
	name, _, _ := strings.Cut(m.Label, " ")
	if i := a.byName[name]; i != nil && p.OrderID != i.Order && p.OrderID != "" {
		a.violate(ViolationCrossCaller, "caller %s paid for order %s but received the response for order %s",
			m.Token, i.Order, p.OrderID)
	}
	a.checkCaller(m, p.ID)
	a.checkAmount(m, p)
	a.checkConsistent(m, p.ID, p.State, r.Began)
}

// checkRefundResponse checks the response r to the refund request m against the state of the
// payment, what the processor did, and earlier responses.
func (a *auditor) checkRefundResponse(m Message, r Reply) {
	paymentID, _, _ := strings.Cut(strings.TrimPrefix(m.Path, "/payments/"), "/")
	t := a.byID[paymentID]
	refundable := t != nil && t.settledAs == retrytype.StateSucceeded && t.settledAt < r.Began
	if refundable && hasCode(r, retrytype.CodeStateChanged) {
		a.violate(ViolationContradictory,
			"payment %s is SUCCEEDED, but a refund of it was rejected on the grounds that it is not", paymentID)
	}
	if !carriesState(r.Status) {
		return
	}

	p, ok := r.payment()
	if !ok || p.PaymentID == "" {
		a.violate(ViolationContradictory, "request %s received status %d, but the body contains no refund",
			m.Label, r.Status)
		return
	}
	a.checkCaller(m, p.PaymentID)
	a.checkAmount(m, p)
	if refund := a.refund(p.ID, p.PaymentID); p.State == "SUCCEEDED" && len(refund.executions) == 0 {
		a.violate(ViolationLostEffect, "refund %s was reported as SUCCEEDED but never executed", p.ID)
	}

	if p.State == "REVERSED" {
		if !a.transfer(p.ID).reversed {
			a.violate(ViolationContradictory, "refund %s was reported as REVERSED but never returned", p.ID)
		}
		p.State = "SUCCEEDED" // the only state that a reversal may follow
	}

	m.Key = m.Path + " " + m.Key // refund keys are scoped to their payment
	a.checkConsistent(m, p.ID, p.State, r.Began)
}

// checkCaller checks that the payment belongs to the sender of m.
func (a *auditor) checkCaller(m Message, paymentID string) {
	if t := a.byID[paymentID]; t != nil && t.caller != "" && t.caller != m.Token {
		a.violate(ViolationCrossCaller, "caller %s received payment %s, which belongs to caller %s",
			m.Token, paymentID, t.caller)
	}
}

// checkAmount checks that the response has the amount in the request, if the request has one.
func (a *auditor) checkAmount(m Message, response paymentJSON) {
	if len(m.Body) == 0 {
		return
	}

	var request paymentJSON
	if json.Unmarshal(m.Body, &request) != nil {
		a.violate(ViolationContradictory, "request %s was accepted with a malformed body", m.Label)
	}
	if request.Amount != response.Amount {
		a.violate(ViolationWrongAmount, "request %s has amount %d, but its response has amount %d",
			m.Label, request.Amount, response.Amount)
	}
}

// checkConsistent checks that the payment or refund state in a response agrees with earlier
// responses for the same idempotency key, and with the state that was committed when the handler
// began.
func (a *auditor) checkConsistent(m Message, id, state string, began time.Duration) {
	key := m.Token + " " + m.Key
	history := a.responses[key]
	if history == nil {
		history = &keyHistory{id: id}
		a.responses[key] = history
	}
	if history.id != id {
		a.violate(ViolationContradictory, "caller %s received ID %s and then ID %s for one idempotency key",
			m.Token, history.id, id)
	}

	t := a.transfer(id)
	switch {
	case retrytype.State(state).Final():
		if history.final == "" {
			history.final, history.finalAt = state, a.w.now
		}
		if history.final != state {
			a.violate(ViolationContradictory,
				"caller %s received final state %s and then %s for one idempotency key",
				m.Token, history.final, state)
		}
		if state == "VOID" {
			t.reportedVoid = true
			a.checkVoid(t)
		}
	case history.final != "" && history.finalAt < began:
		a.violate(ViolationContradictory, "caller %s received final state %s, but its retry received state %s",
			m.Token, history.final, state)
	case t.settledAs != "" && t.settledAt < began:
		a.violate(ViolationContradictory,
			"caller %s received the outdated state %s for payment or refund %s, "+
				"which was already %s when the request began",
			m.Token, state, id, t.settledAs)
	}
}
