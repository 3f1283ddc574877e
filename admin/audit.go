package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Action returns the current state of an action, or CodeNotFound.
func (a *Admin) Action(ctx context.Context, id string) (Action, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	row, err := control.Actions.Find(ctx, a.service.DB, store.S(a.service.Name), store.S(id))
	if row == nil {
		return Action{}, cmp.Or(err, notFound("no operator action has this ID"))
	}
	return actionOf(row), nil
}

// Actions lists the audit log, newest first. Filter.Caller selects that caller's erasures, and the actions
// on its jobs and operations while those are stored.
func (a *Admin) Actions(ctx context.Context, f Filter) (Page[Action], error) {
	return a.actions(ctx, f, "", "")
}

var actionStatuses = []ActionStatus{Done, Failed, Unconfirmed, Queued}

// actions implements [Admin.Actions]. A command's ID or a status, if set, selects only those actions.
func (a *Admin) actions(ctx context.Context, f Filter, commandID string, status ActionStatus) (Page[Action], error) {
	if status != "" && !slices.Contains(actionStatuses, status) {
		return Page[Action]{}, invalid("there is no status %.50q; choose one of %s", status, listOf(actionStatuses))
	}
	if err := retrytype.CheckText("a command's ID", commandID); err != nil {
		return Page[Action]{}, err
	}
	f, err := a.withStoredName(ctx, operationKind, f)
	if err != nil {
		return Page[Action]{}, err
	}
	p, err := newPager[Action](f)
	if err != nil {
		return Page[Action]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	// A saga's ID also selects the actions on its steps.
	var steps []SagaStep
	if f.Contains != "" && retrytype.CheckText("", f.Contains) == nil {
		r, err := a.Request(ctx, retrytype.ID(f.Contains))
		if err != nil && retrytype.CodeOf(err) != retrytype.CodeNotFound {
			return Page[Action]{}, err
		}
		if r.SagaStatus != "" && r.Saga != nil {
			steps = r.Saga.Steps
		}
	}

	var readErr error
	offer := func(row *control.Action) bool {
		item, at := actionOf(row), cursor{Name: row.Name, ID: row.ID}
		if status != "" && item.Status != status {
			return p.pass(at)
		}

		c := candidate{
			ids:   []string{row.ID},
			texts: []string{row.Kind, item.Target, row.Actor, row.Reason, row.Status, row.Detail},
			owner: owner{name: row.Target},
		}
		if slices.ContainsFunc(steps, func(s SagaStep) bool { return string(s.ID) == row.Target }) {
			c.ids = append(c.ids, f.Contains)
		}
		if item.Kind != Erase {
			c.owner, readErr = findOwner(ctx, a, p, row.Target)
		}
		return readErr == nil && p.offer(item, at, c)
	}

	if commandID != "" {
		err = a.service.EachOfCommand(ctx, commandID, p.last.ID, offer)
		return p.Page, cmp.Or(err, readErr)
	}

	service := store.S(a.service.Name)
	list := store.List{Prefix: []store.Value{service}, Limit: engine.ScanPage}
	if p.last.ID != "" {
		list.After = []store.Value{service, store.S(p.last.ID)}
	}
	err = control.Actions.Each(ctx, a.service.DB, list, offer)
	return p.Page, cmp.Or(err, readErr)
}

// totals counts the actions of one command.
type totals struct {
	Kind                              Kind
	All                               int
	Done, Failed, Unconfirmed, Queued int
}

func (a *Admin) totalsOf(ctx context.Context, commandID string) (*totals, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()

	var kind Kind
	all, counts := 0, map[ActionStatus]int{}
	err := a.service.EachOfCommand(ctx, commandID, "", func(row *control.Action) bool {
		kind = Kind(row.Kind)
		all++
		counts[ActionStatus(row.Status)]++
		return true
	})
	if err != nil {
		return nil, err
	}
	if all == 0 {
		return nil, notFound("no command has this ID")
	}

	return &totals{
		Kind:        kind,
		All:         all,
		Done:        counts[Done],
		Failed:      counts[Failed],
		Unconfirmed: counts[Unconfirmed],
		Queued:      counts[Queued],
	}, nil
}
