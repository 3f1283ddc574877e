package control

import (
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The kinds of operator action, stored in Action.Kind. Package admin describes each one.
const (
	NothingLost    = "nothing-lost"
	CallAgain      = "call-again"
	GiveUp         = "give-up"
	DismissFailure = "dismiss-failure"

	Retry    = "retry"
	Resolve  = "resolve"
	Dismiss  = "dismiss"
	Redrive  = "redrive"
	Discard  = "discard"
	Erase    = "erase"
	Cancel   = "cancel"
	Pause    = "pause"
	Resume   = "resume"
	Restored = "restored"
	Moved    = "moved"
	Copied   = "copied"
)

// The statuses of an operator action, stored in Action.Status. Package admin describes each one.
const (
	Queued      = "queued"
	Done        = "done"
	Failed      = "failed"
	Unconfirmed = "unconfirmed"
)

// Action is a command from an operator, such as to retry one operation or discard one dead letter.
// It is also the permanent audit record of that command.
type Action struct {
	ID        string // unique ID of the action, generated so that newer actions sort first
	Kind      string
	Name      string // the name of the operation or subscription that the action concerns, or a Queue.ID
	Target    string // as in admin.Command, but only the percent-encoded ID of a dead letter
	Outcome   retrytype.State
	Force     bool
	Actor     string
	Reason    string
	CreatedAt time.Time

	Status string
	Detail string
	Reply  []byte // the provider's reply (JSON) in a manual resolution; cleared when the action ends

	// Command is shared by the actions that are submitted together, or nil for a single one. It is not stored.
	Command *Command

	// OneStep tells [Service.Audit] that the action cannot be partly done. It is not stored.
	OneStep bool

	service string

	// seen is the target operation when this action was submitted. It is not stored.
	seen *engine.Record

	// fresh is set while the submitter runs the action. It is not stored.
	fresh bool

	// unsure is set after an execution with an unknown outcome.
	unsure bool

	// cursor is where Erase, NothingLost or Moved resumes its scan.
	cursor string
	kept   int    // the records that stay held after NothingLost or Moved
	report []byte // the encoded [Erasure] so far

	// erredAt is CreatedAt if the action has ended with an error, until that is cleared from Detail.
	erredAt time.Time

	item scheduler.Item
}

// Actions is the database table that queues operator actions and keeps them as audit records.
var Actions = store.NewTable("operator_actions", func(a *Action, c *store.Columns) {
	store.Text(c, "service", &a.service)
	store.Text(c, "id", &a.ID)
	c.Key()
	store.Text(c, "kind", &a.Kind)
	store.Text(c, "name", &a.Name)
	store.Text(c, "target", &a.Target)
	store.Text(c, "outcome", &a.Outcome)
	store.Text(c, "actor", &a.Actor)
	store.Text(c, "reason", &a.Reason)
	c.Bool("forced", &a.Force)
	c.Time("created_at", &a.CreatedAt)

	c.Changes()
	store.Text(c, "status", &a.Status)
	store.Text(c, "detail", &a.Detail)
	c.Bytes("reply", &a.Reply)
	c.Bool("unconfirmed", &a.unsure)
	store.Text(c, "scan_cursor", &a.cursor)
	c.Bytes("report", &a.report)
	store.Int(c, "kept", &a.kept)
	c.Time("error_at", &a.erredAt)
	a.item.Columns(c)
},
	scheduler.Index,
	store.Index{Name: "errors", By: []string{"error_at"}},
).Expires(store.Expiry{Index: "errors", After: engine.QuoteRetention}).EndedBy(clearError)

// actionTable gives each kind and name a lane, because a process may be unable to run the actions for it.
var actionTable = &scheduler.Table[Action]{Table: Actions, Kind: "action", Describe: describe}

func describe(a *Action) (*scheduler.Item, scheduler.Work) {
	return &a.item, scheduler.Work{
		Service: a.service,
		Queue:   actionQueueName,
		Tenant:  a.Kind + a.Name,
		Done:    a.Status != Queued,
	}
}

// clearError removes the error text from an old action, because it may quote personal data. It
// reports that it has changed the row.
func clearError(tx *store.Tx, t *store.Table[Action], a *Action, _ time.Time) bool {
	a.Detail, a.erredAt = "", time.Time{}
	t.Put(tx, a)
	return true
}

// end gives the operator action a final status. It replaces the status Failed with Unconfirmed if
// an earlier execution of the action had an unknown outcome and so may have taken effect.
func (a *Action) end(status, detail string) {
	if status == Failed && a.unsure {
		status = Unconfirmed
	}
	a.Status = status
	a.Detail = detail
	a.erredAt = time.Time{}
	if status != Done {
		a.erredAt = a.CreatedAt
	}
	a.Reply = nil
	a.report = nil
	a.item.Finish()
}

// These limit, in bytes, the operator's name and the reason that the operator gives for an action.
// Both are kept in the action's audit record.
const (
	maxActor  = 200
	maxReason = 1000
)

// CheckActor returns an error if actor, the operator's name for an audit record, is blank, too long
// or not valid text.
func CheckActor(actor string) error { return checkText("actor", actor, maxActor) }

// CheckAudit validates the two fields that an action's audit record requires: the operator's name
// and their reason for the action. Each must be non-blank text within its size limit.
func CheckAudit(actor, reason string) error {
	return errors.Join(CheckActor(actor), checkText("reason", reason, maxReason))
}

func checkText(field, text string, limit int) error {
	control := func(r rune) bool { return unicode.IsControl(r) && r != '\n' }
	badLength := strings.TrimSpace(text) == "" || len(text) > limit
	badCharacters := retrytype.CheckText("", text) != nil || strings.ContainsFunc(text, control)
	if badLength || badCharacters {
		return store.Invalid(fmt.Sprintf("the %s must be 1 to %d bytes of text without control characters", field, limit))
	}
	return nil
}
