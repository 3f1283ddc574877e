package core

import "time"

// Event is a message for the transactional outbox.
type Event struct {
	// ID is the same for every send. Queues and inboxes deduplicate by it and the installation ID.
	ID string
	// Type names what happened, for example "payment.succeeded".
	Type string
	// Group is the ordering key. Events of one group are delivered in order, one at a time.
	Group string
	// Body is the event itself, JSON by convention.
	Body []byte
	// Headers holds metadata for the broker and subscribers. Optional.
	Headers map[string]string
	// At is when it happened.
	At time.Time
	// Trace is the W3C traceparent of the request that caused it. Optional.
	Trace string
}

// InboxEntry identifies a message for one consumer. Consumer lets consumers share a database, and
// Source and Type keep the IDs of different publishers and kinds of event apart.
type InboxEntry struct {
	Consumer string
	Source   string
	Type     string
	EventID  string

	// ExpiresAt is stored, because any service on the database may prune the entry.
	ExpiresAt time.Time
}

// Check returns [CodeInvalid] for an event that could never be sent, so that its publisher gets the
// error instead of a dead letter. Type may be empty.
func (e Event) Check() error {
	if e.ID == "" || e.Group == "" {
		return Reject(CodeInvalid, "outbox: Event.ID and Event.Group are required", nil)
	}
	return CheckIDs("an event's ID, Type, Group or Trace", e.ID, e.Type, e.Group, e.Trace)
}

// Check returns [CodeInvalid] for an incomplete key, which would match unrelated messages, or a
// zero time, which would be pruned immediately.
func (k InboxEntry) Check() error {
	switch {
	case k.EventID == "":
		return Reject(CodeInvalid, "the inbox key has no event id", nil)
	case k.Consumer == "":
		return Reject(CodeInvalid, "the inbox key has no consumer", nil)
	case k.ExpiresAt.IsZero():
		return Reject(CodeInvalid, "inbox: the expiry time is required", nil)
	}
	return CheckIDs("a part of the inbox key", k.EventID, k.Source, k.Type, k.Consumer)
}
