package payments

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
)

// What a relay could not send and what a worker could not apply is parked with a
// reason, so that it does not hold back its merchant forever. Here a
// person sees it, and puts it back once the cause is mended.

// The places where a message can be parked, as the API names them.
const (
	parkedOutbox    = "outbox"
	parkedInbox     = "inbox"
	parkedProcessor = "processor"
	parkedConflict  = "conflict"
)

// setAside tells a person, once for each time.
func (s *System) setAside(hop, eventID string) {
	s.deps.Log.Error("a message was parked: a person must look (GET /operator/dead-letters)", "hop", hop, "event", eventID)
}

// parkedBody is a message that was parked, as an operator sees it. Its body stays
// in the database: it can be large, and names people.
type parkedBody struct {
	// Hop is "outbox", what a relay could not send, "inbox", what a worker could not
	// apply, "processor", what the processor did for this ledger and is not here, or
	// "conflict", a payment or refund that something contradicts.
	Hop string `json:"hop"`
	// ID is the message's, escaped where it is no text.
	ID string `json:"id"`
	// Group is the merchant.
	Group string `json:"group"`
	Type  string `json:"type"`
	// Bytes is the size of the body.
	Bytes          int       `json:"bytes"`
	Attempts       int       `json:"attempts"`
	Reason         string    `json:"reason"`
	DeadLetteredAt time.Time `json:"dead_lettered_at"`
}

// maxParked bounds the list of what was parked, of each hop.
const maxParked = 200

// listParked lists what was parked, the oldest first.
func (s *System) listParked(r *http.Request, _ string) (any, error) {
	list := []parkedBody{}
	events, err := s.deps.Store.Outbox.ListDeadLetters(r.Context(), outbox.ListDeadLetters{Limit: maxParked})
	if err != nil {
		return nil, err
	}
	for _, e := range events {
		list = append(list, parkedBody{Hop: parkedOutbox, ID: e.ID, Group: e.Group, Type: e.Type, Bytes: len(e.Body), Attempts: e.Attempts,
			Reason: e.Reason, DeadLetteredAt: e.DeadLetteredAt})
	}
	for _, of := range []struct{ hop, consumer string }{{parkedInbox, consumerCredit}, {parkedProcessor, consumerLost}, {parkedConflict, consumerConflicts}} {
		messages, err := s.deps.Store.ParkedMessages.ListDeadLetters(r.Context(), inbox.ListDeadLetters{Consumer: of.consumer, Limit: maxParked})
		if err != nil {
			return nil, err
		}
		for _, m := range messages {
			list = append(list, parkedBody{Hop: of.hop, ID: retryproof.EscapeID(m.ID), Group: retryproof.EscapeID(m.Group), Type: retryproof.EscapeID(m.Type),
				Bytes: len(m.Body), Attempts: m.Attempts, Reason: m.Reason, DeadLetteredAt: m.DeadLetteredAt})
		}
	}
	slices.SortStableFunc(list, func(a, b parkedBody) int { return a.DeadLetteredAt.Compare(b.DeadLetteredAt) })
	return map[string]any{"parked": list, "limit": maxParked}, nil
}

// redrive puts back what was parked: a relay sends an event again, a message is
// applied at once, and what a person was to look at is taken off the list: whoever meets it
// again tells again. It is safe to repeat; what is not parked, or no longer, is 404.
func (s *System) redrive(r *http.Request, name string) (any, error) {
	hop, id := r.PathValue("hop"), r.PathValue("id")
	was, err := s.unpark(r.Context(), hop, id)
	if err != nil {
		return nil, err
	}
	if !was {
		return nil, notFound("nothing of this id was parked")
	}
	s.deps.Metrics.Add("retryproof_redrives_total", 1, "hop", hop)
	s.acted(r, name, retryproof.ID(strings.TrimSuffix(id, ":SUCCEEDED")), "put back what was parked, or took it off the list: "+hop)
	return map[string]string{"hop": hop, "id": id, "status": "put back"}, nil
}

// unpark does that at one hop, and reports whether it was parked there.
func (s *System) unpark(ctx context.Context, hop, id string) (bool, error) {
	switch hop {
	case parkedOutbox:
		return s.deps.Store.Outbox.Redrive(ctx, outbox.Redrive{EventID: id, Now: s.deps.Clock.Now()})
	case parkedInbox:
		original, _ := retryproof.UnescapeID(id)
		err := s.consumer.Redrive(ctx, original)
		if retryproof.CodeOf(err) == retryproof.CodeInvalid { // about the message, and not about the request
			err = retryproof.Reject(retryproof.CodeInvalid, "the message still cannot be applied and stays parked: "+err.Error(), err)
		}
		return err == nil, err
	case parkedProcessor:
		return s.deps.Store.ParkedMessages.Unpark(ctx, inbox.DeadLetterKey{Consumer: consumerLost, ID: id})
	case parkedConflict:
		return s.deps.Store.ParkedMessages.Unpark(ctx, inbox.DeadLetterKey{Consumer: consumerConflicts, ID: id})
	}
	return false, notFound(`something is parked at "outbox", "inbox", "processor" or "conflict"`)
}
