package core

import "time"

// Event is a message for the transactional outbox.
type Event struct {
	// ID identifies the event and is the same each time it is sent. Queues and inboxes deduplicate by
	// this ID combined with the [InstallationID] of the publisher's database.
	ID string
	// Type names what happened, for example "payment.succeeded".
	Type string
	// Group is the ordering key. Events of one group are delivered in order, one at a time.
	Group string
	// Body is the event itself, JSON by convention.
	Body []byte
	// Headers holds metadata for the broker and subscribers. Optional.
	Headers map[string]string
	// At is when the event happened.
	At time.Time
	// Trace is the W3C traceparent of the request that caused the event. Optional.
	Trace string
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

// Check returns a [CodeInvalid] error for an event that could never be sent, so that publishing it
// fails instead of producing a dead letter later. Type may be empty.
func (e Event) Check() error {
	if e.ID == "" || e.Group == "" {
		return Reject(CodeInvalid, "outbox: Event.ID and Event.Group are required", nil)
	}
	return CheckIDs("an event's ID, Type, Group or Trace", e.ID, e.Type, e.Group, e.Trace)
}

// Check returns a [CodeInvalid] error if EventID or Consumer is empty, since the entry would match
// unrelated messages, or if ExpiresAt is zero, since it would be pruned immediately.
func (k InboxEntry) Check() error {
	switch {
	case k.EventID == "":
		return Reject(CodeInvalid, "inbox: the message has no event ID, which is required to detect duplicates", nil)
	case k.Consumer == "":
		return Reject(CodeInvalid, "inbox: the consumer name is required to record a message", nil)
	case k.ExpiresAt.IsZero():
		return Reject(CodeInvalid, "inbox: an expiry time is required to record a message", nil)
	}
	return CheckIDs("an inbox entry's event ID, source, type or consumer", k.EventID, k.Source, k.Type, k.Consumer)
}
