package payments

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/resolve"
	"github.com/retryproof/retryproof/payments/psp"
)

// webhook takes the PSP's word about a payment or a refund: recorded once per event
// id, and applied as an allowed move. Every delivery of a message that is ours ends
// 2xx, or the PSP would send it for days.
func (s *System) webhook(r *http.Request) (any, error) {
	body, err := s.readMessage(r)
	if err != nil {
		return nil, err
	}
	e, err := s.deps.PSP.Webhook(body, r.Header, s.deps.Clock.Now())
	if err == nil && e.ID == "" {
		err = invalid("the event has no id")
	}
	if err != nil {
		return nil, s.refusedWebhook(err)
	}
	what, err := s.takeWebhook(r.Context(), e)
	if err != nil {
		return nil, err
	}
	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", what)
	if what == hookElsewhere {
		return noContent{}, nil
	}
	return map[string]string{"result": what}, nil
}

// refusedWebhook says why a message is not taken. One that the processor has signed and
// that cannot be read is another matter than a forged one: what it says is lost, so
// somebody should see it.
func (s *System) refusedWebhook(err error) error {
	if retryproof.CodeOf(err) != retryproof.CodeInvalid {
		s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "refused")
		return retryproof.Reject(retryproof.CodeInvalid, "the message is not signed by the processor, or too old", nil)
	}
	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "unreadable")
	s.deps.Log.Error("a message that the processor has signed cannot be read", "error", err)
	return retryproof.Reject(retryproof.CodeInvalid, "the message is signed by the processor and cannot be read", nil)
}

// takeWebhook finds what a genuine message is about, and says what became of it.
func (s *System) takeWebhook(ctx context.Context, e psp.WebhookEvent) (what string, err error) {
	if e.Foreign { // not even evidence: its reference may be ours by accident or by intent
		return hookForeign, nil
	}
	ledger, name, named := retryproof.CutInstallation(cmp.Or(e.Charge.Reference, e.Refund.Reference))
	if !named {
		return hookElsewhere, nil
	}
	const source = "a webhook"
	id := retryproof.ID(name)
	said, paymentID, refundID := chargeRecord(e.Charge), id, retryproof.ID("")
	if e.Charge.Reference == "" {
		_, of, _ := retryproof.CutInstallation(e.Refund.Payment)
		said, paymentID, refundID = refundRecord(e.Refund), retryproof.ID(of), id
	}
	m, t, err := s.readTransfer(ctx, paymentID, refundID)
	here, absent := t.ledger, retryproof.CodeOf(err) == retryproof.CodeNotFound || err == nil && t.id != id
	if absent {
		here, err = s.deps.Store.Identity.InstallationID(ctx)
	}
	switch {
	case err != nil || here != ledger:
		return hookElsewhere, err
	case absent: // nothing is noted: when it comes back, a repeat of the message settles it
		what, err = hookOfNothing, s.lost(ctx, id, said, source)
	default:
		what, err = s.applyWebhook(ctx, e.ID, t, report{id: id, source: source, about: m, finding: m.finding(t, said)})
	}
	if err == nil {
		s.saw(id, hopWebhook, what)
	}
	return what, err
}

// What became of a webhook.
const (
	hookMoved     = "moves"
	hookRepeat    = "duplicates dropped"
	hookNoMove    = "no move"
	hookConflict  = "conflict"
	hookLate      = "late"
	hookOfNothing = "unknown payment"
	hookForeign   = "another account or mode"
	hookElsewhere = "not this ledger's"
)

// applyWebhook records the event and moves what it is about, in one transaction. It says
// what became of the webhook.
func (s *System) applyWebhook(ctx context.Context, eventID string, t transfer, h report) (string, error) {
	key := core.InboxKey{Consumer: consumerWebhook, Source: sourcePSP, EventID: eventID}
	now, by := s.deps.Clock.Now(), "webhook-"+eventID
	if name, says := h.finding.Against(t.state, t.ref); says != "" {
		out, err := s.contradict(ctx, h, by, name, says, &key)
		if out.Repeat {
			return hookRepeat, err
		}
		return hookConflict, err
	}
	if !h.finding.State.Final() {
		first, err := s.deps.Store.Inbox.Apply(ctx, inbox.Apply{Key: key, Now: now})
		if first {
			return hookNoMove, err
		}
		return hookRepeat, err
	}
	f := h.finding.Finish
	out, err := h.about.engine.Transition(ctx, effect.TransitionParams{ID: h.id, From: []effect.State{effect.Pending, effect.Unknown}, To: f.State,
		By: by, Now: now, Row: f.Row, Postings: f.Postings, Events: f.Events, Inbox: &key,
		Evidence: resolve.VerdictNote(by, "a webhook said "+h.finding.Ref+": "+string(h.finding.State), now)})
	switch {
	case err != nil:
		return "", err
	case out.Moved:
		return hookMoved, nil
	case out.Repeat:
		return hookRepeat, nil
	case out.Guard == nil:
		return hookLate, nil
	}
	// It became final between the read and the settlement. What contradicts the message
	// is noted apart; after a crash in between, the message's repeat or the
	// reconciliation finds it.
	if name, says := h.finding.Against(out.Guard.State, refIn(*out.Guard)); says != "" {
		if _, err := s.contradict(ctx, h, by, name, says, nil); err != nil {
			return "", err
		}
	}
	return hookLate, nil
}

// HeaderVerifier is a PSP that can tell from the headers alone that a message cannot be
// its own: then nothing more of it is read.
type HeaderVerifier interface {
	// VerifyHeader is an error, as Webhook's, when no payload could have this signature
	// at this time.
	VerifyHeader(header http.Header, now time.Time) error
}

// What messages may take before their signatures are judged: anybody can send them. The
// PSP's are much smaller than smallMessage; those that are not take turns.
const (
	maxMessage   = 1 << 20
	smallMessage = 32 << 10
	largeAtOnce  = 16
)

// readMessage reads a message that is not judged yet.
func (s *System) readMessage(r *http.Request) ([]byte, error) {
	if v, ok := s.deps.PSP.(HeaderVerifier); ok {
		if err := v.VerifyHeader(r.Header, s.deps.Clock.Now()); err != nil {
			return nil, s.refusedWebhook(err)
		}
	}
	body, rest := new(bytes.Buffer), http.MaxBytesReader(nil, r.Body, maxMessage)
	_, err := io.CopyN(body, rest, smallMessage)
	if err == nil {
		defer s.largeMessages.Add(-1)
		if s.largeMessages.Add(1) > largeAtOnce {
			return nil, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeUnavailable, RetryAfter: time.Second,
				Message: "too many large messages at once"}
		}
		_, err = body.ReadFrom(rest)
	}
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return nil, retryproof.Reject(retryproof.CodeTooLarge, "the message is larger than 1 MiB", nil)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, retryproof.Reject(retryproof.CodeInvalid, "the message was cut off", nil)
	}
	return body.Bytes(), nil
}
