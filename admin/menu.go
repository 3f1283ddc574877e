package admin

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
)

// menu is the console's navigation. Its rare pages are folded under one heading.
type menu struct {
	Daily, Rare []menuItem
	RareCount   string // the sum of the counts in Rare, or empty
	RareOpen    bool   // the current page is in Rare
}

type menuItem struct {
	Page, Title string
	Count       string // such as "7" or "1000+"; empty for none
	Current     bool
}

// Menu returns the navigation for the current page.
func (v *view) Menu() menu {
	daily := []string{"overview", "search", "failed", "retrying", "waiting", "running", "scheduled", "finished", "sagas"}
	rare := []string{"unknown", "held", "conflicts", "dead-letters", "queues", "find", "actions"}
	for _, e := range v.config.Extensions {
		if e.Name == v.config.Home {
			daily = slices.Insert(daily, 0, e.Name)
		} else if !e.Detail && !e.Unlisted {
			rare = append(rare, e.Name)
		}
	}

	latest := v.admin.recentSummary()
	m := menu{
		Daily:    v.menuItems(daily, latest),
		Rare:     v.menuItems(rare, latest),
		RareOpen: slices.Contains(rare, v.Page),
	}

	// The heading of the rare pages shows the sum of their counts. If one is only a lower bound, such
	// as "1000+", so is the sum.
	total, suffix := 0, ""
	for _, item := range m.Rare {
		digits, capped := strings.CutSuffix(item.Count, "+")
		n, _ := strconv.Atoi(digits) // 0 for a page without a count
		total += n
		if capped {
			suffix = "+"
		}
	}
	if total > 0 {
		m.RareCount = strconv.Itoa(total) + suffix
	}
	return m
}

// menuItems returns the menu's entries for pages. It omits a count that is zero or unknown ("?").
func (v *view) menuItems(pages []string, latest *summary) (items []menuItem) {
	counts := latest.counts()
	for _, page := range pages {
		item := menuItem{Page: page, Title: v.Title(page), Current: page == v.Page}
		if count := counts[page]; count != "0" && count != "?" {
			item.Count = count
		}

		// A page with items is always listed, because a removed feature can leave work behind.
		if slices.Contains(latest.unused, page) && item.Count == "" && !item.Current {
			continue
		}
		items = append(items, item)
	}
	return items
}

// unusedPages returns the pages of the features that a service with these queues does not use.
func (a *Admin) unusedPages(ctx context.Context, queues []*control.Queue) ([]string, error) {
	kinds := map[string]bool{}
	hasCalls := false // an operation that is not known to be a job
	for _, q := range queues {
		kinds[q.Kind] = true
		op := a.service.Operation(q.Name)
		isJob := op != nil && op.Job
		if q.Kind == manifest.Operation && !isJob {
			hasCalls = true
		}
	}

	// A saga's queues look like those of any operation.
	hasSagas, err := engine.HasSagas(ctx, a.service.DB, a.service.Name)
	if err != nil {
		return nil, err
	}

	var unused []string
	if !kinds[manifest.Operation] && !kinds[manifest.Subscription] && !kinds[manifest.Schedule] {
		unused = append(unused, "retrying", "waiting", "running", "scheduled")
	}
	if !kinds[manifest.Operation] {
		unused = append(unused, "failed", "finished")
	}
	if !hasCalls {
		unused = append(unused, "unknown", "held", "conflicts")
	}
	if !hasSagas {
		unused = append(unused, "sagas")
	}
	if !kinds[manifest.Subscription] {
		unused = append(unused, "dead-letters")
	}
	return unused, nil
}
