package notify

import (
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// State is the state of a notification.
type State string

const (
	// Pending is the [State] of a notification that is stored and not yet recorded as sent or
	// rejected. An earlier attempt may already have delivered it.
	Pending State = "PENDING"
	// Sent is the [State] of a notification that the provider accepted.
	Sent State = "SENT"
	// Rejected is the [State] of a notification that will not be attempted again; see
	// Record.Reason. An attempt with an unknown outcome may still have reached the recipient.
	Rejected State = "REJECTED"
)

// Key identifies the notification for one event on one channel.
type Key struct {
	EventID string
	Channel string

	// Source is the scope in which EventID is unique. If events can come from several producers,
	// build it from the Source, Service and Type fields of the message that delivered the event.
	Source string

	// Consumer names the event consumer (a service and its subscription) that sends the
	// notification. It may be empty if only one consumer sends notifications.
	Consumer string
}

// id returns the ID that identifies the notification to providers and in per-device delivery
// records.
func (k Key) id() string {
	if k.Source == "" && k.Consumer == "" {
		return k.EventID
	}
	return string(retrytype.Derive("ntf", k.Consumer, k.Source, k.EventID))
}

// Record is a stored notification. Insert it in the same transaction as the change that it
// announces. Inserting a duplicate has no effect.
type Record struct {
	Key

	// Installation is the ID of the database that holds this record. The store sets it.
	Installation retrytype.InstallationID

	// ReplaceID identifies what the notification is about, such as a payment ID. On the recipient's
	// screen, a notification replaces an earlier one with the same ReplaceID.
	ReplaceID string

	// Type is the kind of message, such as "receipt". Package delivery can use it to decide whether
	// to send the message again after an unknown outcome. Optional.
	Type string

	// To is the recipient's ID.
	To    string
	Title string
	Body  string
	State State

	// Retention is how long the notification is kept, counted from when it was sent or, for a
	// rejected one, from when it was created. If the event that caused it is redelivered after
	// that, the notification is sent again. Defaults to 90 days.
	Retention time.Duration

	// Attempts counts the attempts to send the notification.
	Attempts  int
	CreatedAt time.Time
	SentAt    time.Time

	// NextAt is when a PENDING notification is next due to be sent. It is zero before the first attempt.
	NextAt time.Time

	// Reason is the error message of the last failed attempt to send the notification, or empty.
	Reason string
}

// Check verifies that the key is complete and that all text can be stored. Its errors have
// CodeInvalid and the outcome NotDone (no effect).
func (rec Record) Check() error {
	if rec.EventID == "" || rec.Channel == "" {
		return retrytype.Reject(retrytype.CodeInvalid,
			"notify: Record.EventID and Record.Channel are required", nil)
	}
	if rec.Retention < 0 {
		return retrytype.Reject(retrytype.CodeInvalid, "notify: Record.Retention must not be negative", nil)
	}
	if err := retrytype.CheckIDs("notify: the EventID, Channel, Source or Consumer of Record",
		rec.EventID, rec.Channel, rec.Source, rec.Consumer); err != nil {
		return err
	}

	return retrytype.CheckText(
		"notify: a text field of Record",
		rec.ReplaceID,
		rec.Type,
		rec.To,
		rec.Title,
		rec.Body,
	)
}
