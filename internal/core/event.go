package core

import (
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Event is a retryproof.Event with its defaults applied.
type Event struct {
	ID, Type, Group string
	Body            []byte
	Headers         map[string]string
	At              time.Time
	Trace           string
}

// InboxEntry identifies a message for one consumer. Consumer lets consumers share a database, and
// Source and Type keep the IDs of different publishers and kinds of event apart.
type InboxEntry struct {
	Consumer string
	Source   string
	Type     string
	EventID  string

	// ExpiresAt is when the entry may be pruned. It is stored with the entry, because the service
	// that prunes it may be another one, with a different retention period.
	ExpiresAt time.Time
}

// Check returns a [retrytype.CodeInvalid] error for an event that could never be sent, so that publishing it
// fails instead of producing a dead letter later. Type may be empty.
func (e Event) Check() error {
	if e.ID == "" || e.Group == "" {
		return retrytype.Reject(retrytype.CodeInvalid, "outbox: Event.ID and Event.Group are required", nil)
	}
	return retrytype.CheckIDs("an event's ID, Type, Group or Trace", e.ID, e.Type, e.Group, e.Trace)
}

// Check returns a [retrytype.CodeInvalid] error if EventID or Consumer is empty, since the entry would match
// unrelated messages, or if ExpiresAt is zero, since it would be pruned immediately.
func (k InboxEntry) Check() error {
	switch {
	case k.EventID == "":
		return retrytype.Reject(retrytype.CodeInvalid,
			"inbox: the message has no event ID, which is required to detect duplicates", nil)
	case k.Consumer == "":
		return retrytype.Reject(retrytype.CodeInvalid,
			"inbox: the consumer name is required to record a message", nil)
	case k.ExpiresAt.IsZero():
		return retrytype.Reject(retrytype.CodeInvalid, "inbox: an expiry time is required to record a message", nil)
	}
	return retrytype.CheckIDs("an inbox entry's event ID, source, type or consumer",
		k.EventID, k.Source, k.Type, k.Consumer)
}
