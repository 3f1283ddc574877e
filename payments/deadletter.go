package payments

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
)

// The kinds of entries in GET /operator/dead-letters, as shown in their hop field.
const (
	// deadOutbox labels an outbox event that could not be sent to the queue.
	deadOutbox = "outbox"
	// deadWebhook labels a webhook that a merchant did not acknowledge.
	deadWebhook = "webhook"
	// deadInbox labels a queue message that could not be applied.
	deadInbox = "inbox"
	// deadProcessor labels a charge or refund that the processor has and the database lacks.
	deadProcessor = "processor"
	// deadConflict labels a payment or refund with contradictory records, for an operator to
	// review.
	deadConflict = "conflict"
)

// deadLetterBody is one entry of GET /operator/dead-letters. It omits the message body, which can
// be large and contains personal data.
type deadLetterBody struct {
	Hop            string    `json:"hop"`
	ID             string    `json:"id"`    // the event, message, payment or refund ID, escaped with retryproof.EscapeID
	Group          string    `json:"group"` // the message's ordering group, which is the merchant ID
	Type           string    `json:"type"`
	Bytes          int       `json:"bytes"`
	Attempts       int       `json:"attempts"`
	Reason         string    `json:"reason"`
	DeadLetteredAt time.Time `json:"dead_lettered_at"`
}

// maxDeadLetters is the most entries of each kind that GET /operator/dead-letters returns. The
// kinds deadProcessor and deadConflict share one limit.
const maxDeadLetters = 200

// listDeadLetters serves GET /operator/dead-letters, oldest first.
func (s *System) listDeadLetters(r *http.Request, _ string) (any, error) {
	list := []deadLetterBody{}
	for _, subscription := range []string{"", subscriptionCredit} {
		page, err := s.client.DeadLetters(r.Context(), subscription, nil, maxDeadLetters)
		if err != nil {
			return nil, err
		}
		list = append(list, each(page, s.bodyOfDeadLetter)...)
	}

	if s.shops != nil {
		page, err := s.shops.DeadLetters(r.Context(), "", nil, maxDeadLetters)
		if err != nil {
			return nil, err
		}
		for _, body := range each(page, s.bodyOfDeadLetter) {
			body.Hop = deadWebhook
			list = append(list, body)
		}
	}

	conflicts, err := s.reader.admin.Conflicts(r.Context(), admin.Filter{Limit: maxDeadLetters})
	if err != nil {
		return nil, err
	}
	list = append(list, each(conflicts.Items, bodyOfConflict)...)

	slices.SortStableFunc(list, func(a, b deadLetterBody) int { return a.DeadLetteredAt.Compare(b.DeadLetteredAt) })
	return map[string]any{"dead_letters": list, "limit": maxDeadLetters}, nil
}

func (s *System) bodyOfDeadLetter(d retryproof.DeadLetter) deadLetterBody {
	hop := deadInbox
	if d.Subscription == "" {
		hop = deadOutbox
	}
	return deadLetterBody{
		Hop:            hop,
		ID:             retryproof.EscapeID(strings.TrimPrefix(d.ID, s.reference(""))),
		Group:          retryproof.EscapeID(d.Message.Group),
		Type:           retryproof.EscapeID(d.Message.Type),
		Bytes:          len(d.Message.Body),
		Attempts:       d.Message.Attempt,
		Reason:         d.Reason,
		DeadLetteredAt: d.At,
	}
}

func bodyOfConflict(c admin.Conflict) deadLetterBody {
	hop := deadConflict
	if isMissingRecord(c) {
		hop = deadProcessor
	}
	return deadLetterBody{Hop: hop, ID: string(c.ID), Type: "conflict", Reason: c.Detail, DeadLetteredAt: c.At}
}

// redrive serves POST /operator/dead-letters/{hop}/{id}/redrive. Depending on hop, the kind of dead
// letter, it returns an event or webhook to its outbox, applies a queue message immediately, or
// dismisses an entry that only needed an operator's review. Repeating it is safe and returns 404.
func (s *System) redrive(r *http.Request, operator string) (any, error) {
	ctx, hop, id := r.Context(), r.PathValue("hop"), r.PathValue("id")

	var err error
	switch hop {
	case deadOutbox:
		err = s.client.Redrive(ctx, "", id)
	case deadWebhook:
		if s.shops == nil {
			return nil, notFound("cannot redrive the webhook: this server has no merchant webhook endpoints")
		}
		err = s.shops.Redrive(ctx, "", id)
	case deadInbox:
		err = s.redriveMessage(ctx, id)
	case deadProcessor, deadConflict:
		err = s.dismiss(ctx, id, operator)
	default:
		err = notFound(`the dead letter's kind must be "outbox", "inbox", "webhook", "processor" or "conflict"`)
	}
	if err != nil {
		return nil, err
	}

	if hop == deadOutbox || hop == deadInbox {
		s.annotateRedrive(ctx, id, operator, hop)
	}
	s.deps.Metrics.Add("retryproof_redrives_total", 1, "hop", hop)
	s.deps.Logger.Info("dead letter redriven or dismissed", "by", operator, "hop", hop, "id", id)
	return map[string]string{"hop": hop, "id": id, "status": "redriven"}, nil
}

// redriveMessage retries a dead-lettered queue message. listedID is its ID as GET
// /operator/dead-letters shows it: escaped, and without the prefix that identifies this database.
func (s *System) redriveMessage(ctx context.Context, listedID string) error {
	id, _ := retryproof.UnescapeID(listedID)
	err := s.client.Redrive(ctx, subscriptionCredit, s.reference(retryproof.ID(id)))
	if isNotFound(err) {
		err = s.client.Redrive(ctx, subscriptionCredit, id)
	}

	if retryproof.CodeOf(err) == retryproof.CodeInvalid { // the message is invalid, not the request
		return invalid("the message still cannot be applied and remains a dead letter: " + err.Error())
	}
	return err
}

// annotateRedrive notes that an operator retried a dead-lettered event, in the audit trail of the
// event's payment or refund. It does nothing if that payment or refund does not exist.
func (s *System) annotateRedrive(ctx context.Context, eventID, operator, hop string) {
	op := &s.refunds
	if paymentOf(eventID) != "" {
		op = &s.charges
	}

	id := retryproof.ID(strings.TrimSuffix(eventID, ":SUCCEEDED"))
	err := op.runner.Annotate(ctx, id, asOperator+operator, "redrove the "+hop+" dead letter")
	if err != nil && !isNotFound(err) {
		s.deps.Logger.Warn("dead letter was redriven, but the audit trail entry could not be written", "id", id, "error", err)
	}
}

func (s *System) dismiss(ctx context.Context, id, operator string) error {
	command := admin.Command{Kind: admin.Dismiss, Targets: []string{id}, Actor: asOperator + operator, Reason: "reviewed"}
	actions, err := s.reader.admin.Submit(ctx, command)
	switch {
	case err != nil || actions[0].Status == admin.Done:
		return err
	case actions[0].Status == admin.Failed:
		return notFound(actions[0].Detail)
	}
	return &retryproof.Error{Code: retryproof.CodeUnknown,
		Message: "the request to dismiss the dead letter was submitted but is not confirmed yet",
		Hint:    "reload the dead-letter list to see whether the entry was dismissed"}
}
