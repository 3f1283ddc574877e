package admin_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store/memory"
)

var menuLink = regexp.MustCompile(`<a href="([a-z-]+)"`)

func TestMenu_OmitsUnusedFeatures(t *testing.T) {
	t.Parallel()
	client := must(retryproof.New(memory.New(), retryproof.Config{Service: "shop"}))
	menu := func(page string) string {
		h := must(admin.New(client).Handler(withPages()))
		nav, _, _ := strings.Cut(send(h, "GET /"+page, "").Body.String(), "</nav>")
		var pages []string
		for _, link := range menuLink.FindAllStringSubmatch(nav, -1) {
			pages = append(pages, link[1])
		}
		return strings.Join(pages, " ")
	}

	equal(t, "only keys", menu(""), "overview work queues actions")
	equal(t, "the current page", menu("conflicts"), "overview work conflicts queues actions")

	must(retryproof.DefineJob(client, "mail", deliver))
	equal(t, "a job", menu(""), "overview work queues actions")

	must(admin.New(client).RecordConflict(t.Context(), "op_lost", "audit", "no record"))
	equal(t, "a page with items", menu(""), "overview work conflicts queues actions")

	client = newShop(t).client
	equal(t, "every feature", menu(""), "overview work conflicts dead-letters queues actions")
}

var (
	nameMenu   = regexp.MustCompile(`(?s)<select name="name".*?</select>`)
	menuOption = regexp.MustCompile(`<option value="([^"]+)" (selected)?>([^<]+)`)
)

func TestNameMenu_ListsEachNameOnce(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts()
	s.step("admin")

	const billing, checkout, pay = "billing (subscription)", "checkout (saga)", "pay (operation)"
	for _, c := range []struct {
		page, name string
		selected   string
		added      int // choices that the unfiltered page lacks
	}{
		{"work?state=waiting", "operation/pay", pay, 0},
		{"work?state=waiting", "pay", pay, 0},
		{"work?state=waiting", "billing", billing, 0},
		{"work?state=waiting", "group/checkout", checkout, 0},
		{"work?state=sagas", "group/checkout", checkout, 0},
		{"dead-letters?", "subscription/billing", billing, 0},
		{"work?state=waiting", "checkout.ship", "checkout.ship", 1}, // one step is less than its saga
	} {
		choices := func(page string) [][]string {
			menu := nameMenu.FindString(send(s.console(), "GET /"+page, "").Body.String())
			return menuOption.FindAllStringSubmatch(menu, -1)
		}
		page := c.page + "&name=" + c.name
		equal(t, "choices on "+page, len(choices(page)), len(choices(c.page))+c.added)

		var selected []string
		for _, choice := range choices(page) {
			if choice[2] != "" {
				selected = append(selected, choice[1], choice[3])
			}
		}
		equal(t, "selected on "+page, strings.Join(selected, ": "), c.name+": "+c.selected)
	}
}
