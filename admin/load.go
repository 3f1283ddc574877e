package admin

// This file reads the data of a page. The HTML page and its JSON form share it.

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/retrytype"
)

// parameters has the console's own pages, and the query parameters that each accepts.
var parameters = map[string][]string{
	"overview":     {},
	"queues":       {"action"},
	"work":         {"state", "status", "name", "caller", "contains", "after", "limit"},
	"search":       {"contains", "key", "caller", "endpoint", "after", "limit"},
	"request":      {"id", "action"},
	"conflicts":    {"name", "caller", "contains", "after", "limit"},
	"dead-letters": {"name", "caller", "contains", "after", "limit"},
	"actions":      {"command", "status", "name", "caller", "contains", "after", "limit"},
}

// sagasState selects the list of sagas on the page "work".
const sagasState = "sagas"

// load returns the data of the page for the query parameters q.
func (v *view) load(ctx context.Context, q url.Values) (any, error) {
	if e := v.extension(v.Page); e.Name != "" {
		if e.Load == nil {
			return nil, nil
		}
		ctx, cancel := v.admin.bound(ctx)
		defer cancel()
		return e.Load(ctx, q)
	}

	if err := checkParameters(v.Page, q); err != nil {
		return nil, err
	}
	limit, err := strconv.Atoi(cmp.Or(q.Get("limit"), "0"))
	if err != nil {
		return nil, invalid("the limit parameter must be a number")
	}
	f := filterOf(q)
	f.Limit = limit

	data, err := v.loadOwn(ctx, q, f)
	if err != nil {
		return nil, err
	}
	if page, ok := data.(interface{ empty() bool }); ok && page.empty() && f.Name != "" {
		if err := v.checkName(ctx, f.Name); err != nil {
			return nil, err
		}
	}
	return data, nil
}

func filterOf(q url.Values) Filter {
	return Filter{
		Name:     q.Get("name"),
		Caller:   callerOf(q),
		Contains: strings.TrimSpace(q.Get("contains")),
		After:    q.Get("after"),
	}
}

// callerOf trims the parameter "caller". A blank caller stays as it is, because an empty one selects every item.
func callerOf(q url.Values) string {
	return cmp.Or(strings.TrimSpace(q.Get("caller")), q.Get("caller"))
}

func (p Page[T]) empty() bool { return len(p.Items) == 0 }

func (v *view) loadOwn(ctx context.Context, q url.Values, f Filter) (any, error) {
	switch v.Page {
	case "overview":
		return v.loadOverview(ctx)
	case "queues":
		s, err := v.admin.summarize(ctx)
		v.counted = &s
		return s, err
	case "search":
		return v.loadSearch(ctx, q, f)
	case "request":
		return v.loadRequest(ctx, retrytype.ID(strings.TrimSpace(q.Get("id"))))
	case "conflicts":
		conflicts, err := v.admin.Conflicts(ctx, f)
		v.advise(ctx, conflicts.Items)
		return conflicts, err
	case "dead-letters":
		return v.admin.DeadLetters(ctx, f)
	case "actions":
		return v.admin.actions(ctx, f, q.Get("command"), ActionStatus(q.Get("status")))
	}

	if q.Get("state") == sagasState {
		f.Name = strings.TrimPrefix(f.Name, groupPrefix)
		return v.admin.Sagas(ctx, cmp.Or(q.Get("status"), anyStatus), f)
	}
	if q.Get("status") != "" {
		return nil, invalid("the status parameter applies only to sagas; use the state parameter for other work")
	}
	return v.admin.Work(ctx, q.Get("state"), f)
}

// checkParameters rejects a parameter that the page would ignore. A mistyped filter would otherwise
// select every item, perhaps for a bulk action.
func checkParameters(page string, q url.Values) error {
	accepted, exists := parameters[page]
	if !exists {
		return notFound("page not found; check the path, and that the console's base URL ends in a slash")
	}
	for _, name := range slices.Sorted(maps.Keys(q)) {
		if !slices.Contains(accepted, name) {
			return invalid("this page has no parameter %.50q; it accepts %s", name, cmp.Or(listOf(accepted), "none"))
		}
		if len(q[name]) > 1 {
			return invalid("the parameter %q is given more than once", name)
		}
	}
	return nil
}

// listOf joins names for an error message.
func listOf[T ~string](names []T) string {
	var texts []string
	for _, name := range names {
		texts = append(texts, string(name))
	}
	return strings.Join(texts, ", ")
}

// checkName returns an error unless the page's list can have items of that name. A typo would otherwise
// look like a list with nothing in it.
func (v *view) checkName(ctx context.Context, name string) error {
	s, err := v.admin.summarize(ctx)
	if err != nil {
		return err
	}

	var accepted, suggested []string
	for _, q := range s.Queues {
		if names := v.filterNames(q); len(names) > 0 {
			accepted = append(accepted, names...)
			suggested = append(suggested, names[0])
		}
	}
	for _, kind := range []string{manifest.Operation, manifest.Subscription} {
		stored, err := v.admin.service.StoredName(ctx, kind, name)
		if err != nil || slices.Contains(accepted, stored) {
			return err
		}
	}

	suggested = slices.Compact(suggested)
	message := "nothing in this list can have the name " + strconv.Quote(shorten(name, maxSummaryField))
	if len(suggested) > 0 {
		message += "; choose one of " + shorten(listOf(suggested), 500)
	}
	return &FieldError{Field: "name", Message: message}
}

// filterNames returns the values of Filter.Name with which the page's list selects the items of q.
func (v *view) filterNames(q *control.Queue) []string {
	switch {
	case v.Query.Get("state") == sagasState && q.Member.Kind == "saga":
		return []string{q.Member.Group, groupID(q)}
	case v.Query.Get("state") == sagasState:
		return nil
	case v.Page == "work":
		return []string{groupID(q), q.ID, q.Name}
	case v.Page == "actions":
		return []string{q.Name, q.ID}
	case v.Page == "conflicts" && q.Kind == manifest.Operation:
		return []string{q.Name}
	case v.Page == "dead-letters" && q.Kind == manifest.Subscription:
		return []string{q.Name, q.ID}
	case v.Page == "dead-letters" && q.Kind == manifest.Topic:
		return []string{q.ID}
	}
	return nil
}

// loadRequest returns a piece of work, with the application's advice for its conflict.
func (v *view) loadRequest(ctx context.Context, id retrytype.ID) (Request, error) {
	r, err := v.admin.Request(ctx, id)
	if err != nil || r.Conflict == nil {
		return r, err
	}
	ctx, cancel := v.admin.bound(ctx)
	defer cancel()

	r.Conflict.Advice = v.adviceFor(ctx, *r.Conflict)
	r.Next.Text = r.Conflict.Advice.Text + strings.TrimPrefix(r.Next.Text, generalAdvice)
	return r, nil
}

// searchResult is the data of the page "search".
type searchResult struct {
	Page[Request]
	Sections []section `json:"sections,omitempty"` // only on the first page
}

// loadSearch looks for a text among the extensions' data, the conflicts, the dead letters and all work.
// With a key or a caller instead, it finds requests as [Admin.Find] does.
func (v *view) loadSearch(ctx context.Context, q url.Values, f Filter) (any, error) {
	exact := Search{Key: strings.TrimSpace(q.Get("key")), Caller: f.Caller, Endpoint: strings.TrimSpace(q.Get("endpoint"))}
	switch {
	case exact != Search{} && f.Contains != "":
		return nil, invalid("search either for a text, or by key, caller and endpoint")
	case exact != Search{}:
		exact.After = f.After
		page, err := v.admin.Find(ctx, exact)
		return searchResult{Page: page}, err
	case f.Contains == "" && !v.api:
		return nil, nil // the page has only its forms
	}

	var sections []section
	if f.After == "" && f.Contains != "" {
		for _, e := range v.config.Extensions {
			if e.Search != nil {
				sections = v.addSection(ctx, sections, e.Title, f.Contains, e.Search)
			}
		}
		sections = v.addSection(ctx, sections, "Conflicts", f.Contains, v.searchConflicts)
		sections = v.addSection(ctx, sections, "Dead letters", f.Contains, v.searchDeadLetters)
		f.skipped = slices.ContainsFunc(sections, section.incomplete)
	}

	page, err := v.admin.Search(ctx, f)
	return searchResult{Page: page, Sections: sections}, err
}

func (s section) incomplete() bool {
	return s.Error != "" || s.Items[len(s.Items)-1].Title == restTitle
}

const restTitle = "The search stopped here. Filter the rest of the list by whole words"

// maxSectionItems limits the conflicts and the dead letters among the results of a search.
const maxSectionItems = 10

func (v *view) searchConflicts(ctx context.Context, text string) (items []Item, _ error) {
	page, err := v.admin.Conflicts(ctx, Filter{Contains: text, Limit: maxSectionItems, parts: true})
	for _, c := range page.Items {
		items = append(items, Item{
			Title:  string(c.ID),
			URL:    link("conflicts", "contains", string(c.ID)),
			Status: "Conflict",
			Tone:   Warning,
			Detail: shorten(c.Detail, maxSummary),
			At:     c.At,
		})
	}
	return withRest(items, page.Next, "conflicts", text), err
}

func (v *view) searchDeadLetters(ctx context.Context, text string) (items []Item, _ error) {
	page, err := v.admin.DeadLetters(ctx, Filter{Contains: text, Limit: maxSectionItems, parts: true})
	if len(page.Items) == 0 && page.Next != "" { // an ID from the log is found however many there are
		if letter, err := v.admin.deadLetter(ctx, text); err == nil {
			page.Items = []DeadLetter{letter}
		}
	}

	for _, d := range page.Items {
		detail := d.Reason
		if d.Group != "" {
			detail = "group " + shorten(d.Group, maxSummaryField) + " · " + detail
		}
		items = append(items, Item{
			Title:  cmp.Or(d.Type, "No type") + " · " + d.ID,
			URL:    link("request", "id", d.ID),
			Status: "Dead letter",
			Tone:   Bad,
			Detail: shorten(detail, maxSummary),
			At:     d.At,
		})
	}
	return withRest(items, page.Next, "dead-letters", text), err
}

// withRest adds a link to the part of a list that the search has not reached.
func withRest(items []Item, next, page, text string) []Item {
	if next == "" {
		return items
	}
	return append(items, Item{Title: restTitle, URL: link(page, "contains", text, "after", next)})
}

// link returns the relative URL of a page. pairs are the names and values of its parameters, of which
// empty ones are left out.
func link(page string, pairs ...string) string {
	var query []string
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			query = append(query, pairs[i]+"="+url.QueryEscape(pairs[i+1]))
		}
	}
	return strings.TrimSuffix(page+"?"+strings.Join(query, "&"), "?")
}
