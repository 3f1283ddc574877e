package control

import (
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/store"
)

// The kinds of actions. Package admin documents them.
const (
	Retry   = "retry"
	Resolve = "resolve"
	Dismiss = "dismiss"
	Redrive = "redrive"
	Discard = "discard"
	Erase   = "erase"
)

// The statuses of an action. Package admin documents them.
const (
	Queued      = "queued"
	Done        = "done"
	Failed      = "failed"
	Unconfirmed = "unconfirmed"
)

// Action is an operator's command for one target, and its permanent audit record.
type Action struct {
	ID        string // sorts newest first
	Kind      string
	Name      string // of the operation or subscription
	Target    string // operation ID, percent-encoded dead letter ID, or caller
	Outcome   engine.State
	Actor     string
	Reason    string
	CreatedAt time.Time

	Status string
	Detail string
	Reply  []byte // JSON; cleared when the action ends

	service   string
	seenTries int       // Guard.Tries at submission
	runs      int       // fences the result of a run
	unsure    bool      // a run is in progress, or ended without a known outcome
	queue     []byte    // the service; NULL unless queued
	due       time.Time // the next run, or the end of the current one's lease

	// The progress of an erasure.
	cursor       string
	erased, kept int
}

// Actions is the table of [Action].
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
	store.Int(c, "operation_attempts", &a.seenTries)
	c.Time("created_at", &a.CreatedAt)

	c.Changes()
	store.Text(c, "status", &a.Status)
	store.Text(c, "detail", &a.Detail)
	c.Bytes("reply", &a.Reply)
	store.Int(c, "runs", &a.runs)
	c.Bool("unconfirmed", &a.unsure)
	c.Bytes("action_queue", &a.queue)
	c.Time("due_at", &a.due)
	store.Text(c, "scan_cursor", &a.cursor)
	store.Int(c, "erased", &a.erased)
	store.Int(c, "kept", &a.kept)
}, store.Index{Name: "due", By: []string{"action_queue", "due_at"}})

// end gives the action a final status. A failure proves nothing about an earlier run whose outcome
// is unknown, so it is then recorded as Unconfirmed.
func (a *Action) end(status, detail string) {
	if status == Failed && a.unsure {
		status = Unconfirmed
	}
	a.Status, a.Detail = status, detail
	a.Reply, a.queue, a.due = nil, nil, time.Time{}
}

// Size limits of audit text, in bytes.
const (
	maxActor  = 200
	maxReason = 1000
)

// CheckActor validates an operator's name.
func CheckActor(actor string) error { return checkText("actor", actor, maxActor) }

// CheckAudit validates an operator's name and reason.
func CheckAudit(actor, reason string) error {
	return errors.Join(CheckActor(actor), checkText("reason", reason, maxReason))
}

func checkText(field, text string, limit int) error {
	control := func(r rune) bool { return unicode.IsControl(r) && r != '\n' }
	if strings.TrimSpace(text) == "" || len(text) > limit || !core.IsText(text) || strings.ContainsFunc(text, control) {
		return store.Invalid(fmt.Sprintf("the %s must be 1 to %d bytes of text without control characters", field, limit))
	}
	return nil
}
