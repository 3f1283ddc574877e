package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/store"
)

// Kind is what a [Command] does.
type Kind string

const (
	// Retry makes recovery attempt an UNKNOWN operation without waiting for its backoff.
	Retry Kind = control.Retry

	// Resolve records the outcome of an UNKNOWN operation, and runs its Commit or Abort. FAILED and
	// VOID are rejected if recovery may have repeated the call while the action was queued.
	Resolve Kind = control.Resolve

	// Dismiss closes the conflict of an operation.
	Dismiss Kind = control.Dismiss

	// Redrive returns a dead letter to the outbox, or passes it to its subscription's handler.
	Redrive Kind = control.Redrive

	// Discard permanently deletes a dead letter.
	Discard Kind = control.Discard

	// Erase deletes a caller's stored inputs, results and last errors. The keys remain, so a retry
	// still does not run. Operations that are unresolved or have KeepForever are counted and skipped.
	// Events, dead letters and audit records are not changed. It scans all stored requests.
	Erase Kind = control.Erase
)

// Command asks for the same action on each of its targets.
type Command struct {
	Kind Kind `json:"kind"`

	// Targets are 1 to 500 values of Request.ID, Conflict.ID or DeadLetter.ID, or callers for Erase.
	Targets []string `json:"targets"`

	// Outcome is required for Resolve: SUCCEEDED, FAILED, or VOID if the provider was never reached.
	Outcome retryproof.State `json:"outcome,omitempty"`

	// Reply is required for SUCCEEDED, which takes a single target. It is the JSON form of what
	// Operation.Call would have returned, at most 64 KiB. Unknown fields are rejected.
	Reply json.RawMessage `json:"reply,omitempty"`

	Reason string `json:"reason"` // required, at most 1,000 bytes
	Actor  string `json:"-"`      // required, at most 200 bytes; over HTTP, Config.Authorize sets it
}

const (
	maxReply  = 64 << 10
	maxTarget = 8 << 10
)

func (c Command) validate() error {
	succeeded := c.Outcome == retryproof.StateSucceeded
	switch {
	case !slices.Contains([]Kind{Retry, Resolve, Dismiss, Redrive, Discard, Erase}, c.Kind):
		return invalid("the kind must be retry, resolve, dismiss, redrive, discard or erase")
	case c.Kind == Resolve && !c.Outcome.Final():
		return invalid("the outcome must be SUCCEEDED, FAILED or VOID")
	case c.Kind != Resolve && c.Outcome != "":
		return invalid("an outcome applies only to resolve")
	case succeeded && len(c.Targets) > 1:
		return invalid("resolve successes one at a time, because each has its own reply")
	case succeeded && (len(c.Reply) > maxReply || !json.Valid(c.Reply)):
		return invalid("SUCCEEDED requires the provider's reply as JSON of at most 64 KiB")
	case !succeeded && len(c.Reply) > 0:
		return invalid("a reply applies only to the outcome SUCCEEDED")
	}
	return cmp.Or(c.validateTargets(), control.CheckAudit(c.Actor, c.Reason))
}

func (c Command) validateTargets() error {
	if len(c.Targets) == 0 || len(c.Targets) > maxLimit {
		return invalid("select 1 to %d targets", maxLimit)
	}
	for _, target := range c.Targets {
		if target == "" || len(target) > maxTarget || c.Kind.onDeadLetter() && !strings.Contains(target, "/") {
			return invalid("%.80q is not a valid target for %s; use a value from the list", target, c.Kind)
		}
	}
	return retryproof.CheckText("a target", c.Targets...)
}

func (k Kind) onDeadLetter() bool { return k == Redrive || k == Discard }

// ActionStatus is the progress of an [Action].
type ActionStatus string

// The statuses of an action. All but Queued are final.
const (
	Queued      ActionStatus = control.Queued      // running, or waiting for retryproof.Client.Run
	Done        ActionStatus = control.Done        // committed
	Failed      ActionStatus = control.Failed      // see Action.Detail
	Unconfirmed ActionStatus = control.Unconfirmed // interrupted, and may have taken effect; check the target
)

// Action is the permanent audit record of a command for one target.
type Action struct {
	ID      string           `json:"id"`
	Kind    Kind             `json:"kind"`
	Target  string           `json:"target"`
	Outcome retryproof.State `json:"outcome,omitempty"`
	Actor   string           `json:"actor"`
	Reason  string           `json:"reason"`
	At      time.Time        `json:"at"`
	Status  ActionStatus     `json:"status"`
	Detail  string           `json:"detail,omitempty"` // the last error, or the counts of an erasure
}

func actionOf(row *control.Action) Action {
	a := Action{
		ID:      row.ID,
		Kind:    Kind(row.Kind),
		Target:  row.Target,
		Outcome: retryproof.State(row.Outcome),
		Actor:   row.Actor,
		Reason:  row.Reason,
		At:      row.CreatedAt.UTC(),
		Status:  ActionStatus(row.Status),
		Detail:  row.Detail,
	}
	if a.Kind.onDeadLetter() {
		a.Target = row.Name + "/" + row.Target
	}
	return a
}

// inlineFor is how long Submit keeps starting actions itself.
const inlineFor = 5 * time.Second

// Submit stores one action per target and runs those that this process can run, for about 5 seconds.
// The others stay [Queued] for [retryproof.Client.Run], which checks every 5 seconds. Except for an
// erasure, a queued action expires after an hour.
//
// Check the status of each action: a nil error only means that all are stored. After an error, the
// returned actions are stored, and the next one may be. Repeating a command is safe.
func (a *Admin) Submit(ctx context.Context, c Command) ([]Action, error) {
	if err := cmp.Or(retryproof.CheckExternalCall(ctx), c.validate()); err != nil {
		return nil, err
	}

	var actions []Action
	inlineUntil := a.now().Add(inlineFor)
	for _, target := range c.Targets {
		row := &control.Action{
			Kind:    string(c.Kind),
			Target:  target,
			Outcome: engine.State(c.Outcome),
			Reply:   c.Reply,
			Actor:   c.Actor,
			Reason:  c.Reason,
		}
		if c.Kind.onDeadLetter() {
			row.Name, row.Target, _ = strings.Cut(target, "/")
		}

		if err := a.service.Submit(ctx, row); err != nil {
			return actions, &retryproof.Error{
				Code:    retryproof.CodeUnknown,
				Message: "the command may be only partly stored",
				Hint:    "check the audit log, or submit it again",
				Err:     err,
			}
		}
		if a.now().Before(inlineUntil) {
			if _, err := a.service.Run(ctx, row); err != nil {
				row.Detail = err.Error() // it remains queued
			}
		}
		actions = append(actions, actionOf(row))
	}
	return actions, nil
}

// Action returns the current state of an action, or CodeNotFound.
func (a *Admin) Action(ctx context.Context, id string) (Action, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	row, err := control.Actions.Find(ctx, a.service.DB, store.S(a.service.Name), store.S(id))
	if row == nil {
		return Action{}, cmp.Or(err, notFound("action not found"))
	}
	return actionOf(row), nil
}

// Actions lists the audit log, newest first.
func (a *Admin) Actions(ctx context.Context, f Filter) (Page[Action], error) {
	p, err := newPager[Action](f)
	if err != nil {
		return Page[Action]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	service := store.S(a.service.Name)
	list := store.List{Prefix: []store.Value{service}, Limit: engine.ScanPage}
	if p.last.ID != "" {
		list.After = []store.Value{service, store.S(p.last.ID)}
	}

	err = control.Actions.Each(ctx, a.service.DB, list, func(row *control.Action) bool {
		item := actionOf(row)
		at := cursor{Name: row.Name, ID: row.ID}
		return p.offer(item, at, row.ID, row.Kind, item.Target, row.Actor, row.Reason, row.Status, row.Detail)
	})
	return p.Page, err
}
