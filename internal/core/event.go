package core

import "time"

// Event announces an effect. It is stored in the effect's own transaction and
// every send repeats the stored id.
type Event struct {
	// ID is the stable id, derived from the effect: payment id + ":SUCCEEDED".
	// With the ledger's id before it, it is the dedup id of every queue and the key of
	// every inbox.
	ID string
	// Type names what happened, for example "payment.succeeded".
	Type string
	// Group orders: events of one group are delivered in the order in which they
	// were stored, and one at a time. The payments system uses the merchant.
	Group string
	// Body is the event itself, JSON by convention.
	Body []byte
	// At is when the effect was settled.
	At time.Time
	// Trace is the W3C traceparent (w3.org/TR/trace-context) of the request that it follows from; "" for none.
	Trace string
}

// InboxKey names one message as one consumer sees it. The consumer
// is part of it so that two consumers can share a database, the source so that
// two senders cannot meet in one id.
type InboxKey struct {
	Consumer string
	Source   string
	EventID  string
}

// Check refuses an event that nobody could name, or that no queue could order, NotDone with
// [CodeInvalid]: what a relay could only park is refused while its writer can still be told.
// A type is a label that nothing here depends on, so it may be empty. Stores call it.
func (e Event) Check() error {
	if e.ID == "" || e.Group == "" {
		return &Error{Outcome: NotDone, Code: CodeInvalid, Message: "an event lacks its id or its group"}
	}
	return CheckIDs("the id, the type, the group or the trace of an event", e.ID, e.Type, e.Group, e.Trace)
}

// Check refuses a key that names no message or no consumer, so that two consumers would
// take each other's messages for their own, and a record without a time, which the next
// clean-up would take for the oldest, NotDone with [CodeInvalid]. Stores call it.
func (k InboxKey) Check(notedAt time.Time) error {
	switch {
	case k.EventID == "":
		return Reject(CodeInvalid, "the inbox key has no event id", nil)
	case k.Consumer == "":
		return Reject(CodeInvalid, "the inbox key has no consumer", nil)
	case notedAt.IsZero():
		return Reject(CodeInvalid, "a message is noted without a time", nil)
	}
	return CheckIDs("a part of the inbox key", k.EventID, k.Source, k.Consumer)
}
