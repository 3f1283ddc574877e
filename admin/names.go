package admin

// Operators know a saga or a notifier by one name, although each is stored as several operations.

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/step"
)

// groupPrefix begins the ID that selects all queues of a saga or a notifier, such as "group/checkout".
const groupPrefix = "group/"

// A group is one row of the console for a queue, or for all queues of a saga or a notifier.
type group struct {
	control.Queue // with the sums of the members' counts

	Title, Noun  string // such as "checkout" and "saga"
	PartlyPaused bool
	PausedQueues []string
}

// groupID returns the ID of the row that shows q.
func groupID(q *control.Queue) string {
	if q.Member.Group != "" {
		return groupPrefix + q.Member.Group
	}
	return q.ID
}

// groupsOf returns the rows for queues, in order of title.
func groupsOf(queues []*control.Queue) (groups []*group) {
	byID := map[string]*group{}
	for _, q := range queues {
		g := byID[groupID(q)]
		if g != nil {
			g.add(q)
		} else {
			g = &group{Queue: *q}
			g.ID = groupID(q)
			g.Title, g.Noun = nameOf(q)
			byID[g.ID] = g
			groups = append(groups, g)
		}
		if q.Paused {
			g.PausedQueues = append(g.PausedQueues, q.Name)
		}
	}
	slices.SortStableFunc(groups, func(a, b *group) int { return strings.Compare(a.Title, b.Title) })
	return groups
}

func (g *group) add(q *control.Queue) {
	counts := map[scheduler.State]int{} // the first member's map is shared with other pages
	for _, stage := range control.Stages {
		counts[stage] = g.Counts[stage] + q.Counts[stage]
	}
	g.Counts = counts
	g.Truncated = g.Truncated || q.Truncated
	g.LongRetrying += q.LongRetrying
	g.Recovering += q.Recovering
	g.PartlyPaused = g.PartlyPaused || g.Paused != q.Paused
	g.Paused = g.Paused || q.Paused
}

// nameOf returns the name by which an operator knows the work in q, and the word for that work.
func nameOf(q *control.Queue) (title, noun string) {
	switch {
	case q.Member.Group != "":
		return q.Member.Group, q.Member.Kind
	case q.Job:
		return q.Name, "job"
	case q.Kind == control.OutboxKind:
		return "default topic", "unsent events"
	case q.Kind == manifest.Topic:
		return q.Name, "unsent events"
	}
	return cmp.Or(q.Name, q.Kind), q.Kind
}

type workName struct{ Title, Noun, Filter string }

// NameOf returns the name of r, such as "checkout: refund" for a step, and the filter for work like it.
func (v *view) NameOf(r Request) workName {
	id := r.Queue
	switch {
	case r.DeadLetter != nil:
		return workName{Title: cmp.Or(r.DeadLetter.Type, "Message without a type"), Noun: "message"}
	case r.Operation != "":
		id = control.QueueID(operationKind, r.Operation)
	case id == "":
		return workName{Title: "Transaction", Noun: "request"}
	}

	kind, name, _ := strings.Cut(id, "/")
	q := &control.Queue{ID: id, Kind: kind, Name: cmp.Or(r.Operation, name), Job: r.Job}
	for _, known := range v.summary().Queues {
		if known.ID == id {
			q = known
		}
	}

	n := workName{Filter: groupID(q)}
	n.Title, n.Noun = nameOf(q)
	if q.Member.Part != "" {
		n.Title, n.Noun = n.Title+": "+q.Member.Part, n.Noun+" step"
	}
	return n
}

// OperationTitle returns the name by which an operator knows an operation.
func (v *view) OperationTitle(name string) string { return v.NameOf(Request{Operation: name}).Title }

// StepTitle returns the name by which an operator knows a step of the saga on the page.
func (v *view) StepTitle(s SagaStep) string {
	id := control.QueueID(operationKind, step.Operation(v.Data.(Request).Saga.Name, s.Name))
	for _, q := range v.summary().Queues {
		if q.ID == id && q.Member.Part != "" {
			return q.Member.Part
		}
	}
	return s.Name
}

// Groups returns the rows of the page "queues".
func (v *view) Groups() []*group { return groupsOf(v.summary().Queues) }

// PausedGroup returns the saga or notifier of the unfinished work r, if any of its queues is paused.
func (v *view) PausedGroup(r Request) *group {
	id := v.NameOf(r).Filter
	for _, g := range v.Groups() {
		if g.ID == id && g.Member.Group != "" && g.Paused && r.FinishedAt.IsZero() {
			return g
		}
	}
	return nil
}

// selectQueues returns the IDs of the queues that a Filter.Name selects, or nil for all. A name without
// a kind is an operation's, unless only another kind of queue has it.
func selectQueues(queues []*control.Queue, name string) (ids []string) {
	if name == "" {
		return nil
	}
	for _, q := range queues {
		if q.Kind == operationKind && q.Name == name {
			return []string{q.ID}
		}
		if name == q.ID || name == groupID(q) || name == q.Name {
			ids = append(ids, q.ID)
		}
	}

	switch {
	case len(ids) > 0:
		return ids
	case strings.Contains(name, "/"):
		return []string{name}
	}
	return []string{control.QueueID(operationKind, name)} // no process may have registered it yet
}

// withMembers replaces each group among the targets of [Pause] or [Resume] with its queues.
func (a *Admin) withMembers(ctx context.Context, c Command) (targets []string, _ error) {
	isGroup := func(target string) bool { return strings.HasPrefix(target, groupPrefix) }
	steersQueues := c.Kind == Pause || c.Kind == Resume
	if !steersQueues || !slices.ContainsFunc(c.Targets, isGroup) {
		return c.Targets, nil
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	queues, err := a.service.Queues(ctx)
	if err != nil {
		return nil, err
	}
	for _, target := range c.Targets {
		if isGroup(target) {
			targets = append(targets, selectQueues(queues, target)...)
		} else {
			targets = append(targets, target)
		}
	}
	return targets, nil
}

// NameChoices returns the choices of a list's filter by name. They include the current filter.
func (v *view) NameChoices() (choices []workName) {
	current := v.Query.Get("name")
	has := func(filter string) bool {
		return slices.ContainsFunc(choices, func(choice workName) bool { return choice.Filter == filter })
	}

	for _, q := range v.summary().Queues {
		names := v.filterNames(q)
		if len(names) == 0 || v.Page == "actions" || v.Page == "conflicts" {
			continue
		}

		choice := workName{Filter: names[0]}
		if v.isSynonym(current, names) {
			choice.Filter = current
		}
		if has(choice.Filter) {
			continue
		}
		choice.Title, choice.Noun = nameOf(q)
		choices = append(choices, choice)
	}
	slices.SortStableFunc(choices, func(a, b workName) int { return strings.Compare(a.Title, b.Title) })

	if current != "" && !has(current) {
		choices = append(choices, workName{Title: current, Filter: current})
	}
	return choices
}

// isSynonym reports whether a filter selects the same items as the first of names, which are those of
// [view.filterNames]. For example, "email" stands for "operation/email".
func (v *view) isSynonym(filter string, names []string) bool {
	if v.Page != "work" || v.Query.Get("state") == sagasState {
		return slices.Contains(names, filter)
	}

	// Here a name may select only one step of a saga, or another kind of queue with that name.
	queues := v.summary().Queues
	return slices.Equal(selectQueues(queues, filter), selectQueues(queues, names[0]))
}
