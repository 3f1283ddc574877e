package admin

import (
	"context"
	"maps"
	"slices"
	"strconv"
)

// A button submits an action for its targets. The page carries their IDs, so that the action never
// reaches work that has arrived since the operator saw the count.
type button struct {
	Kind       Kind
	Label      string
	Question   string // to confirm, if any
	Targets    []string
	Duplicates int // how many of the targets have Request.MayDuplicate
}

// buttons describes the actions that need only a reason, in the order in which they are shown.
var buttons = []button{
	{Kind: CallAgain, Label: "Call again", Question: "Call the provider again?"},
	{Kind: Retry, Label: "Attempt now"},
	{Kind: Redrive, Label: "Redrive"},
	{Kind: Dismiss, Label: "Dismiss"},
	{Kind: DismissFailure, Label: "Dismiss", Question: "Dismiss the failure? The work stays undone."},
	{Kind: Cancel, Label: "Cancel work", Question: "Cancel this work? It will not be attempted again."},
	{Kind: Discard, Label: "Discard", Question: "Permanently delete these messages? There is no other copy."},
}

// A target is an item on a page, with the actions that can work for it.
type target struct {
	id           string
	kinds        []Kind
	mayDuplicate bool
}

// targetsOf returns the targets in a page's data, and whether another page follows.
func targetsOf(data any) (targets []target, more bool) {
	switch data := data.(type) {
	case Request:
		return targetsOf(Page[Request]{Items: []Request{data}})
	case Page[Request]:
		for _, r := range data.Items {
			targets = append(targets, target{id: string(r.ID), kinds: r.Actions, mayDuplicate: r.MayDuplicate})
		}
		return targets, data.Next != ""
	case Page[Conflict]:
		for _, c := range data.Items {
			targets = append(targets, target{id: string(c.ID), kinds: []Kind{Dismiss}})
		}
		return targets, data.Next != ""
	case Page[DeadLetter]:
		for _, d := range data.Items {
			targets = append(targets, target{id: d.ID, kinds: []Kind{Redrive, Discard}})
		}
		return targets, data.Next != ""
	}
	return nil, false
}

// loadPage loads the page's data and its buttons. These cover as many of the filter's matches, from
// this page on, as one command takes.
func (v *view) loadPage(ctx context.Context) (err error) {
	v.Data, err = v.load(ctx, v.Page, v.Query)
	if err != nil || v.Page == "find" || v.Page == "finished" {
		return err
	}

	if v.Page == "held" {
		loss, err := v.admin.service.Scheduler.Restore.ReadLoss(ctx)
		if err != nil {
			return err
		}
		v.LossProven = loss.Certain()
	}

	targets, more := targetsOf(v.Data)
	if more {
		query := maps.Clone(v.Query)
		query.Set("limit", strconv.Itoa(maxLimit))
		data, err := v.load(ctx, v.Page, query)
		if err != nil {
			return err
		}
		targets, more = targetsOf(data)
	}
	v.Matches, v.MoreMatches = len(targets), more

	for _, b := range buttons {
		for _, t := range targets {
			b.add(t)
		}
		if len(b.Targets) > 0 {
			v.Buttons = append(v.Buttons, b)
		}
	}
	return nil
}

func (b *button) add(t target) {
	if !slices.Contains(t.kinds, b.Kind) {
		return
	}
	b.Targets = append(b.Targets, t.id)
	if b.Kind == CallAgain && t.mayDuplicate {
		b.Duplicates++
		b.Question = "Call the provider again? If an earlier call took effect, this makes a duplicate."
	}
}

// Can reports whether an action can work for r.
func (*view) Can(r Request, kind Kind) bool { return slices.Contains(r.Actions, kind) }
