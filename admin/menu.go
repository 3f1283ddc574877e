package admin

import (
	"slices"
	"strconv"
	"strings"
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
		} else if !e.Detail {
			rare = append(rare, e.Name)
		}
	}

	counts := v.Counts()
	m := menu{
		Daily:    v.menuItems(daily, counts),
		Rare:     v.menuItems(rare, counts),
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
func (v *view) menuItems(pages []string, counts map[string]string) (items []menuItem) {
	for _, page := range pages {
		item := menuItem{Page: page, Title: v.Title(page), Current: page == v.Page}
		if count := counts[page]; count != "0" && count != "?" {
			item.Count = count
		}
		items = append(items, item)
	}
	return items
}
