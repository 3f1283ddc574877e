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
