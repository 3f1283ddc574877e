package admin

import (
	"context"
	"slices"
	"strconv"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// menuItem is a link in the menu, or a tab of the list of work.
type menuItem struct {
	URL, Title string
	Count      string // such as "7" or "1000+"; empty for none
	Urgent     bool   // the count is of items that need an operator
	Current    bool
}

// Menu returns the console's navigation.
func (v *view) Menu() (items []menuItem) {
	pages := []string{"overview", "work", "conflicts", "dead-letters", "queues"}
	for _, e := range v.config.Extensions {
		if e.Name == v.config.Home {
			pages = slices.Insert(pages, 0, e.Name)
		} else if !e.Detail && !e.Unlisted {
			pages = append(pages, e.Name)
		}
	}
	pages = append(pages, "actions")

	counts := v.Counts()
	for _, page := range pages {
		item := menuItem{URL: page, Title: v.Title(page), Urgent: true, Current: page == v.section()}
		items = v.addItem(items, item, page, counts[page])
	}
	return items
}

// section returns the menu's entry for the page.
func (v *view) section() string {
	r, isRequest := v.Data.(Request)
	switch {
	case !isRequest || v.Page != "request":
		return v.Page
	case r.DeadLetter != nil:
		return "dead-letters"
	}
	return "work"
}

// Tabs returns the filter by state of the list of work.
func (v *view) Tabs() (items []menuItem) {
	counts := v.Counts()
	filtered := v.Filtered()

	for _, state := range slices.Concat([]scheduler.State{""}, listedStages, []scheduler.State{sagasState}) {
		name := v.Query.Get("name")
		if state == sagasState || v.Query.Get("state") == sagasState {
			name = "" // only some names are those of sagas
		}
		item := menuItem{
			URL:     v.WorkLink(string(state), name),
			Title:   label(state),
			Urgent:  needsOperator(state),
			Current: string(state) == v.Query.Get("state"),
		}
		if state == "" {
			item.Title = "All"
		}

		items = v.addItem(items, item, string(state), counts[string(state)])
		if filtered { // the counts are of the whole service
			items[len(items)-1].Count = ""
		}
	}
	return items
}

// addItem appends item with its count, unless it leads to an empty list of a feature that the service
// does not use. A list with items is always shown, because a removed feature can leave work behind.
func (v *view) addItem(items []menuItem, item menuItem, list, count string) []menuItem {
	if count != "0" && count != "?" {
		item.Count = count
	}
	if slices.Contains(v.summary().unused, list) && item.Count == "" && !item.Current {
		return items
	}
	return append(items, item)
}

// Counts returns the number of items in each list, by the name of its page or state. For the page "work",
// that is the work that needs an operator.
func (v *view) Counts() map[string]string {
	s := v.summary()
	counts := map[string]string{
		"conflicts":    strconv.FormatInt(s.Status.Conflicts, 10),
		"dead-letters": strconv.FormatInt(s.Status.OutboxDeadLetters+s.Status.InboxDeadLetters, 10),
	}

	urgent := control.Queue{Counts: map[scheduler.State]int{}, Truncated: s.total.Truncated}
	for _, stage := range control.Stages {
		counts[string(stage)] = s.total.Count(stage)
		if needsOperator(stage) {
			urgent.Counts[""] += s.total.Counts[stage]
		}
	}
	counts["work"] = urgent.Count("")
	return counts
}

// summary returns the same counts for every part of a page.
func (v *view) summary() *summary {
	if v.counted == nil {
		v.counted = v.admin.recentSummary()
	}
	return v.counted
}

// unusedLists returns the lists of the features that a service with these queues does not use.
func (a *Admin) unusedLists(ctx context.Context, queues []*control.Queue) ([]string, error) {
	var unused []string
	hasCalls := func(q *control.Queue) bool { return q.Kind == manifest.Operation && !q.Job }
	if !slices.ContainsFunc(queues, hasCalls) {
		unused = append(unused, "unknown", "held", "conflicts")
	}
	if !slices.ContainsFunc(queues, func(q *control.Queue) bool { return q.Kind == manifest.Subscription }) {
		unused = append(unused, "dead-letters")
	}

	if len(sagaNames(queues)) > 0 {
		return unused, nil
	}
	hasSagas, err := engine.HasSagas(ctx, a.service.DB, a.service.Name)
	if !hasSagas {
		unused = append(unused, sagasState)
	}
	return unused, err
}
