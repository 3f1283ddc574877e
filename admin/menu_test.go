package admin_test

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store"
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
	const work = "overview search failed retrying waiting running scheduled finished "

	equal(t, "only keys", menu(""), "overview search queues find actions")
	equal(t, "the current page", menu("sagas"), "overview search sagas queues find actions")

	must(retryproof.DefineJob(client, "mail", deliver))
	equal(t, "a job", menu(""), work+"queues find actions")

	must(admin.New(client).RecordConflict(t.Context(), "op_lost", "audit", "no record"))
	equal(t, "a page with items", menu(""), work+"conflicts queues find actions")

	handle := func(context.Context, store.DB, retryproof.Message) error { return nil }
	equal(t, "Subscribe", client.Subscribe("billing", handle), nil)
	equal(t, "a subscription", menu(""), work+"conflicts dead-letters queues find actions")

	client = newShop(t).client
	equal(t, "an external call", menu(""), work+"unknown held conflicts dead-letters queues find actions")
}
