package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// A button submits an action for its targets. The page carries their IDs, so that the action never
// reaches work that has arrived since the operator saw the count.
type button struct {
	Kind       Kind
	Label      string
	Question   string // to confirm, if any
	Early      bool   // the question confirms that the targets run before their time
	Targets    []string
	Duplicates int      // how many of the targets have Request.MayDuplicate
	Undos      int      // how many of the targets have Request.Undo
	Operations []string // of the targets
	Coverage   control.Coverage

	warnings []string // follow the question, each because of some target
}

// Confirmation returns the text of the button's dialog, or "" if it needs none.
func (b button) Confirmation() string { return join(append([]string{b.Question}, b.warnings...)) }

// Covers describes all targets of the button, for its dialog.
func (b button) Covers() string {
	if b.Kind == Cancel && b.Undos > 0 {
		return b.Coverage.String() + ". " + control.DroppedUndos(b.Undos)
	}
	return b.Coverage.String()
}

func (b *button) warn(warning string) {
	if !slices.Contains(b.warnings, warning) {
		b.warnings = append(b.warnings, warning)
	}
}

// buttons describes the actions that need only a reason, in the order in which they are shown.
var buttons = []button{
	{Kind: CallAgain, Label: "Call again", Question: "Call the provider again?"},
	{Kind: Retry, Label: "Attempt now"},
	{Kind: Redrive, Label: "Redrive"},
	{Kind: Dismiss, Label: "Dismiss conflict"},
	{Kind: DismissFailure, Label: "Dismiss failure", Question: "Dismiss the failure? The work stays undone."},
	{Kind: Cancel, Label: "Cancel work", Question: "Cancel this work? It will not be attempted again."},
	{Kind: GiveUp, Label: "Give up"},
	{Kind: Discard, Label: "Discard", Question: "Permanently delete these messages? There is no other copy."},
}

// targetsOf returns the items in a page's data with the actions that can work for them, and its Page.Next.
func targetsOf(data any) (targets []Request, next string) {
	switch data := data.(type) {
	case Request:
		data.OneAtATime = nil // it is alone on its page
		if data.Conflict != nil {
			data.Actions = append(slices.Clone(data.Actions), Dismiss)
		}
		return []Request{data}, ""
	case Page[Request]:
		return slices.Clone(data.Items), data.Next
	case Page[Conflict]:
		for _, c := range data.Items {
			targets = append(targets, Request{ID: c.ID, Actions: []Kind{Dismiss}})
		}
		return targets, data.Next
	case Page[DeadLetter]:
		for _, d := range data.Items {
			t := requestOfDeadLetter(d)
			t.Caller, t.CallerHash = d.Caller, d.CallerHash
			targets = append(targets, t)
		}
		return targets, data.Next
	}
	return nil, ""
}

// loadPage loads the data of a console page, and builds the buttons that act on all items of a list.
// A button covers the filter's matches from this page on, up to the limit of one command.
func (v *view) loadPage(ctx context.Context) (err error) {
	v.Data, err = v.load(ctx, v.Query)
	if err != nil || v.extension(v.Page).Name != "" {
		return err
	}

	if id := v.Query.Get("action"); id != "" {
		action, err := v.admin.Action(ctx, id)
		if err != nil {
			return err
		}
		v.Result = &action
	}

	if id := v.Query.Get("command"); id != "" {
		if v.Totals, err = v.admin.totalsOf(ctx, id); err != nil {
			return err
		}
	}

	// An action on a list applies to one state, which the operator has to choose first.
	state := v.Query.Get("state")
	if v.Page == "work" && (state == "" || state == string(engine.StageFinished)) {
		return nil
	}
	if state == string(engine.StageHeld) {
		loss, err := v.admin.service.Scheduler.Restore.ReadLoss(ctx)
		if err != nil {
			return err
		}
		v.LossProven = loss.Certain()
		v.Reloaded = loss.Reloaded() || loss.MayBeCopy()
	}
	if !v.MayChange() {
		return nil
	}
	return v.addButtons(ctx)
}

func (v *view) addButtons(ctx context.Context) error {
	targets, next := targetsOf(v.Data)

	// The buttons cover more items than the page shows. A filter gets only one further page, because
	// it may read much for each match.
	for found := targets; len(found) > 0 && next != "" && len(targets) < maxLimit; {
		data, err := v.loadTargets(ctx, next, maxLimit-len(targets))
		if err != nil {
			return err
		}

		found, next = targetsOf(data)
		for _, t := range found {
			// Work that was rescheduled can be on two pages.
			if !slices.ContainsFunc(targets, func(listed Request) bool { return listed.ID == t.ID }) {
				targets = append(targets, t)
			}
		}
		if v.Query.Get("contains")+v.Query.Get("caller") != "" {
			break
		}
	}
	v.Matches, v.MoreMatches = len(targets), next != ""
	if v.Rejected() {
		targets = slices.DeleteFunc(targets, func(t Request) bool { return !v.hadOffered(string(t.ID)) })
	}

	for _, b := range buttons {
		for _, t := range targets {
			if slices.Contains(t.Actions, b.Kind) && !slices.Contains(t.OneAtATime, b.Kind) {
				b.add(t)
			}
			if b.Kind == Redrive && v.inPausedSubscription(t) {
				b.Question = "Redrive? The subscription " + t.DeadLetter.Subscription + " is paused, but a redrive runs its handler anyway."
			}
		}
		if b.mixesDuplicates() {
			v.MixedOperations = b.Operations
		} else if len(b.Targets) > 0 {
			v.Buttons = append(v.Buttons, b)
		}
	}
	return nil
}

// inPausedSubscription reports whether t is a dead letter of a subscription that is paused.
func (v *view) inPausedSubscription(t Request) bool {
	return t.DeadLetter != nil && slices.ContainsFunc(v.summary().Queues, func(q *control.Queue) bool {
		return q.Paused && q.Kind == manifest.Subscription && q.Name == t.DeadLetter.Subscription
	})
}

// Rejected reports whether the page is a list that has come back with a rejected form. It must then
// offer nothing wider than that form did, because the operator may press the same place again.
func (v *view) Rejected() bool { return v.form != nil && v.Page != "request" }

// OffersAll reports whether the page has the buttons that need no selection.
func (v *view) OffersAll() bool { return !v.Rejected() || v.form.Has("all") }

// hadOffered reports whether the rejected form covered an item.
func (v *view) hadOffered(id string) bool {
	if kind := v.form.Get("all"); kind != "" {
		return slices.Contains(v.form["all-"+kind], id)
	}
	return slices.Contains(v.form["target"], id)
}

// loadTargets returns a later page of the list, for [targetsOf].
func (v *view) loadTargets(ctx context.Context, after string, limit int) (any, error) {
	// Only a search needs the bodies and inputs.
	if v.Query.Get("contains") == "" {
		f := filterOf(v.Query)
		f.After, f.Limit = after, limit
		switch v.Page {
		case "dead-letters":
			return v.admin.deadLetters(ctx, f, false)
		case "work":
			return v.admin.work(ctx, v.Query.Get("state"), f, false)
		}
	}

	query := maps.Clone(v.Query)
	query.Set("after", after)
	query.Set("limit", strconv.Itoa(limit))
	return v.load(ctx, query)
}

// add makes t a target of the button. If the action is riskier for t than usual, it changes the
// button's label and confirmation question to warn the operator.
func (b *button) add(t Request) {
	b.Targets = append(b.Targets, string(t.ID))
	if b.Coverage == nil {
		b.Coverage = control.Coverage{}
	}
	b.Coverage[control.CallerLabel(t.Caller, t.CallerHash)]++
	if t.Operation != "" && !slices.Contains(b.Operations, t.Operation) {
		b.Operations = append(b.Operations, t.Operation)
	}

	if b.Kind == CallAgain && t.Job && len(b.Targets) == 1 {
		b.Label, b.Question = "Run again", "Attempt this work again?"
	}
	if b.Kind == CallAgain && !t.Job {
		b.Label = "Call again"
	}
	if b.Kind == CallAgain && t.MayDuplicate {
		b.Duplicates++
		b.Question = fmt.Sprintf("Call %s again? Possible duplicates: up to %d.", t.Operation, b.Duplicates)
	}
	// A job that has failed for another reason no longer stores its deadline.
	if b.Kind == CallAgain && (!t.deadline.IsZero() || t.Job) {
		b.warn("This lifts any deadline, so it also runs work that has expired.")
	}
	if b.Kind == Cancel && t.Undo {
		b.Undos++
	}
	if b.Kind == Cancel && cancelsSaga(t) {
		b.Label = "Cancel saga"
		b.Question = "Cancel this saga? It is undone, unless a call without an undo has already taken effect."
	} else if b.Kind == Cancel {
		b.warn(cancelWarning(t))
	}
	if b.Kind == Retry && t.Early && t.SagaID != "" {
		b.warn("A sleeping saga goes on with its next steps.")
	}
	if b.Kind == Retry && t.Early {
		b.Early = true
		b.Label = "Run early"
		b.Question = "Run this work now, before the time for which it is scheduled?"
	}
	if b.Kind == GiveUp { // the targets of a list all have the same sentence, because none needs an operator
		b.Question = "Give up? " + t.AfterGiveUp
	}
	if b.Kind == DismissFailure && t.Owed {
		b.Label = "Dismiss as settled by hand"
		b.Question = "Have you undone the step by hand? This undo can then no longer be called."
	}
}

// cancelsSaga reports whether the page of t cancels a whole saga.
func cancelsSaga(t Request) bool { return t.Saga != nil && t.Saga.Status == step.Running }

// cancelWarning returns what a cancel does to the target t, or "".
func cancelWarning(t Request) string {
	switch {
	case t.Job: // an attempt can begin while the page is open
		return "An attempt that is already running may still take effect."
	case t.Undo:
		return "A canceled undo is not carried out, so the effect of its step stays: a charge is not refunded, for example. " +
			"Its saga ends as “Undo failed”, and the undo stays owed."
	case t.SagaID != "":
		return "Canceling a step undoes the earlier steps of its saga."
	}
	return ""
}

// mixesDuplicates reports whether one decision about duplicates would cover several operations. A second
// email may be harmless, while a second payout is not.
func (b *button) mixesDuplicates() bool { return b.Duplicates > 0 && len(b.Operations) > 1 }

// Can reports whether an action can work for r.
func (*view) Can(r Request, kind Kind) bool { return slices.Contains(r.Actions, kind) }

// CanRecord reports whether r can be resolved with an outcome.
func (*view) CanRecord(r Request, outcome retrytype.State) bool {
	return slices.Contains(r.Outcomes, outcome)
}

// ResolvesInBulk reports whether the page lists work that can be resolved without a reply.
func (v *view) ResolvesInBulk() bool {
	state := v.Query.Get("state")
	if state != "held" && state != "unknown" || !v.MayChange() {
		return false
	}
	page, _ := v.Data.(Page[Request])
	return slices.ContainsFunc(page.Items, func(r Request) bool { return v.CanRecord(r, retrytype.StateFailed) })
}

type choice struct {
	ID      string
	Checked bool

	// These are for the confirmation.
	Caller   string
	Undo     bool
	OnCancel string
}

// Choice returns the checkbox for an item or its ID. It stays checked after a rejected form.
func (v *view) Choice(target any) choice {
	var c choice
	switch item := target.(type) {
	case Request:
		c = choice{ID: string(item.ID), Caller: control.CallerLabel(item.Caller, item.CallerHash), Undo: item.Undo}
		c.OnCancel = cancelWarning(item)
	case DeadLetter:
		c = choice{ID: item.ID, Caller: control.CallerLabel(item.Caller, item.CallerHash)}
	default:
		c = choice{ID: fmt.Sprint(target)}
	}
	c.Checked = slices.Contains(v.form["target"], c.ID)
	return c
}
