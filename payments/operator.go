package payments

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
)

// The operator's part of the API: what no machine can settle, a named person looks at
// and decides, and everything that they do is kept as evidence.

// evidenceBody is evidence as an operator sees it.
type evidenceBody struct {
	At   time.Time           `json:"at"`
	Kind effect.EvidenceKind `json:"kind"`
	Name string              `json:"name"`
	By   string              `json:"by"`
	Seen string              `json:"seen"`
}

// operatorPayment is a payment with everything that is known of it. State is the real
// one: an operator must tell PENDING from UNKNOWN.
type operatorPayment struct {
	paymentBody
	State     effect.State     `json:"state"`
	Caller    string           `json:"caller"`
	ChargeID  string           `json:"charge_id,omitempty"`
	Refunded  int64            `json:"refunded"`
	CreatedAt time.Time        `json:"created_at"`
	UpdatedAt time.Time        `json:"updated_at"`
	Evidence  []evidenceBody   `json:"evidence"`
	Refunds   []operatorRefund `json:"refunds"`
	// Hops is the way of the payment, where it is shown alone.
	Hops []Hop `json:"hops,omitempty"`

	row Payment
}

type operatorRefund struct {
	refundBody
	State     effect.State   `json:"state"`
	Caller    string         `json:"caller"`
	RefundID  string         `json:"refund_id,omitempty"`
	CreatedAt time.Time      `json:"created_at"`
	Evidence  []evidenceBody `json:"evidence"`
}

// allAbout reads everything about the payment of the path.
func (s *System) allAbout(r *http.Request) (operatorPayment, error) {
	id := retryproof.ID(r.PathValue("id"))
	p, err := s.deps.Store.Ledger.Payment(r.Context(), id, AnyCaller)
	if err != nil {
		return operatorPayment{}, err
	}
	out := operatorPayment{paymentBody: bodyOf(p), State: p.State, Caller: p.Caller, ChargeID: p.ChargeID, Refunded: p.Refunded,
		CreatedAt: p.CreatedAt, UpdatedAt: p.UpdatedAt, Refunds: []operatorRefund{}, row: p}
	if out.Evidence, err = evidenceOf(r, s.deps.Store.Due, id); err != nil {
		return operatorPayment{}, err
	}
	refunds, err := s.deps.Store.Ledger.Refunds(r.Context(), id)
	if err != nil {
		return operatorPayment{}, err
	}
	for _, f := range refunds {
		shown := operatorRefund{refundBody: bodyOfRefund(f), State: f.State, Caller: f.Caller, RefundID: f.RefundID, CreatedAt: f.CreatedAt}
		if shown.Evidence, err = evidenceOf(r, s.deps.Store.DueRefunds, f.ID); err != nil {
			return operatorPayment{}, err
		}
		out.Refunds = append(out.Refunds, shown)
	}
	return out, nil
}

func evidenceOf(r *http.Request, store resolve.Store, id retryproof.ID) ([]evidenceBody, error) {
	kept, err := store.Evidence(r.Context(), id)
	out := make([]evidenceBody, len(kept))
	for i, e := range kept {
		out[i] = evidenceBody{At: e.At, Kind: e.Kind, Name: e.Name, By: e.By, Seen: e.Seen}
	}
	return out, err
}

func (s *System) showToOperator(r *http.Request, _ string) (any, error) {
	p, err := s.allAbout(r)
	if err == nil {
		p.Hops, err = s.hops(r.Context(), p.row)
	}
	return p, err
}

// maxUnknown bounds the list of what is open.
const maxUnknown = 200

// farFuture makes a list of what is due one of everything that is open.
const farFuture = 100 * 365 * 24 * time.Hour

// listUnknown lists what has no outcome yet, the longest untouched first.
func (s *System) listUnknown(r *http.Request, _ string) (any, error) {
	type open struct {
		ID        retryproof.ID `json:"id"`
		PaymentID retryproof.ID `json:"payment_id"`
		Kind      string        `json:"kind"`
		State     effect.State  `json:"state"`
		Amount    int64         `json:"amount"`
		Currency  string        `json:"currency"`
		Tries     int           `json:"tries"`
		CreatedAt time.Time     `json:"created_at"`
		NextAt    time.Time     `json:"next_at,omitzero"`
	}
	list := []open{}
	for _, m := range []*movement{&s.charges, &s.refunds} {
		due, err := m.evidence.Due(r.Context(), resolve.Due{Now: s.deps.Clock.Now().Add(farFuture), Limit: maxUnknown})
		if err != nil {
			return nil, err
		}
		for _, g := range due {
			t := transferIn(g)
			list = append(list, open{ID: g.ID, PaymentID: t.paymentID, Kind: m.what, State: g.State, Amount: t.amount, Currency: t.currency,
				Tries: g.Tries, CreatedAt: g.CreatedAt, NextAt: g.NextAt})
		}
	}
	return map[string]any{"unknown": list, "limit": maxUnknown}, nil
}

// verdictBody is what a person decides.
type verdictBody struct {
	// State is SUCCEEDED, FAILED or VOID.
	State effect.State `json:"state"`
	// Reference is the processor's id of what happened; needed for SUCCEEDED.
	Reference string `json:"reference"`
	// Reason is kept as evidence.
	Reason string `json:"reason"`
}

// maxVerdictBody bounds the body of an operator's request, in bytes.
const maxVerdictBody = 16 << 10

func readVerdict(r *http.Request) (verdictBody, error) {
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxVerdictBody))
	if err != nil {
		return verdictBody{}, retryproof.Reject(retryproof.CodeTooLarge, fmt.Sprintf("a verdict is at most %d bytes, sent whole", maxVerdictBody), nil)
	}
	return parseVerdict(body)
}

// parseVerdict reads a verdict, or says everything that is wrong with it.
func parseVerdict(body []byte) (verdictBody, error) {
	var v verdictBody
	members, err := idempotency.ObjectMembers(body) // strict: UTF-8, surrogates, repeated members
	if err != nil {
		return v, err
	}
	var problems []string
	refuse := func(is bool, problem string) {
		if is {
			problems = append(problems, problem)
		}
	}
	for _, m := range members {
		text, isText := m.Text()
		switch m.Name {
		case "state":
			v.State = effect.State(text)
		case "reference":
			v.Reference = text
		case "reason":
			v.Reason = text
		default:
			refuse(true, fmt.Sprintf("a verdict has no %q", m.Name))
			continue
		}
		refuse(!isText, m.Name+" must be a string")
	}
	refuse(v.State == effect.Succeeded && v.Reference == "", "a SUCCEEDED verdict needs the reference of the charge or refund at the processor")
	refuse(v.State == effect.Void && v.Reference != "", "what never ran has no reference at the processor")
	refuse(len(v.Reference) > MaxFieldBytes || strings.ContainsFunc(v.Reference, func(c rune) bool { return c < ' ' || c > '~' }),
		fmt.Sprintf("the reference is up to %d visible ASCII characters", MaxFieldBytes))
	if rest, ok := errors.AsType[*retryproof.Error](resolve.Verdict{ID: "-", By: "-", Finish: effect.Finish{State: v.State}, Reason: v.Reason}.Check()); ok {
		refuse(true, rest.Message)
	}
	if len(problems) > 0 {
		return v, invalid(`a verdict is {"state": "SUCCEEDED|FAILED|VOID", "reference": "…", "reason": "…"}: ` + strings.Join(problems, "; "))
	}
	return v, nil
}

// movedBy refuses a verdict on what is final by now.
func movedBy(state effect.State, ref string) error {
	if ref != "" {
		ref = " as " + ref
	}
	return retryproof.Reject(retryproof.CodeStateChanged, fmt.Sprintf("it is %s%s by now, not UNKNOWN; nothing was changed", state, ref), nil)
}

// decide reads a verdict, applies it, and shows what the payment is then. A verdict on
// a row that moved meanwhile changes nothing: 409 says what it is now.
func (s *System) decide(r *http.Request, name string) (any, error) {
	v, err := readVerdict(r)
	if err != nil {
		return nil, err
	}
	m, t, err := s.readTransfer(r.Context(), retryproof.ID(r.PathValue("id")), retryproof.ID(r.PathValue("refund")))
	if err != nil {
		return nil, err
	}
	if t.payment.neverBegan() {
		return nil, movedBy(t.state, t.ref)
	}
	g, err := m.resolver.Decide(r.Context(), resolve.Verdict{ID: t.id, Finish: m.finish(t, v.State, v.Reference, "operator"), By: asOperator + name, Reason: v.Reason})
	if err != nil {
		return nil, err
	}
	if ref := refIn(g); v.Reference != "" && ref != v.Reference {
		return nil, movedBy(g.State, ref) // their earlier verdict, and not this one
	}
	s.deps.Metrics.Add("retryproof_manual_resolutions_total", 1, "state", string(v.State))
	s.deps.Log.Info("a person gave a verdict", "id", t.id, "state", v.State, "by", name)
	return s.allAbout(r)
}

// askAgain lets the resolver ask the processor next about an UNKNOWN payment or refund.
func (s *System) askAgain(r *http.Request, name string) (any, error) {
	m, t, err := s.readTransfer(r.Context(), retryproof.ID(r.PathValue("id")), retryproof.ID(r.PathValue("refund")))
	if err != nil {
		return nil, err
	}
	if _, err := m.resolver.AskSoon(r.Context(), t.id, asOperator+name); err != nil {
		return nil, err
	}
	s.deps.Log.Info("a person wants the processor to be asked again", "id", t.id, "by", name)
	return s.allAbout(r)
}

// acted keeps who did what about a payment or a refund, beside it where it is here, and in the log.
func (s *System) acted(r *http.Request, name string, id retryproof.ID, did string) {
	now, by, about := s.deps.Clock.Now(), asOperator+name, &s.charges
	if strings.HasPrefix(string(id), "ref_") || strings.HasSuffix(string(id), ":"+keyOfCancel) {
		about = &s.refunds
	}
	_, err := about.engine.Transition(r.Context(), effect.TransitionParams{ID: id, To: effect.Succeeded, By: by, Now: now, Note: resolve.ActNote(by, did, now)}) // no From: it moves nothing
	s.deps.Log.Info("a person acted", "by", name, "id", id, "did", did, "error", err)
}

// delivered is the last message that a worker of this process was done with.
type delivered struct{ at, sentAt time.Time }

// statusBody says how long everything waits.
type statusBody struct {
	// Operator is who asks.
	Operator string `json:"operator"`
	// Now is the server's time.
	Now    time.Time    `json:"now"`
	Outbox outboxStatus `json:"outbox"`
	Queue  *queueStatus `json:"queue,omitempty"`
}

type outboxStatus struct {
	Waiting int64 `json:"waiting"`
	Parked  int64 `json:"parked"`
	// OldestSeconds is how long the oldest event waits, 0 when none does.
	OldestSeconds float64 `json:"oldest_seconds"`
}

// queueStatus is about the last message that a worker of this process was done with.
type queueStatus struct {
	LastAt time.Time `json:"last_at"`
	// DelaySeconds is how long after the queue had it that was.
	DelaySeconds float64 `json:"delay_seconds"`
}

func (s *System) showStatus(r *http.Request, name string) (any, error) {
	waits, err := s.deps.Store.Outbox.Stats(r.Context())
	out := statusBody{Operator: name, Now: s.deps.Clock.Now(), Outbox: outboxStatus{Waiting: waits.Waiting, Parked: waits.Parked}}
	if !waits.OldestAt.IsZero() {
		out.Outbox.OldestSeconds = max(0, out.Now.Sub(waits.OldestAt).Seconds())
	}
	if last := s.delivered.Load(); last != nil {
		out.Queue = &queueStatus{last.at, max(0, last.at.Sub(last.sentAt).Seconds())}
	}
	return out, err
}
