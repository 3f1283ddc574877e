package admin_test

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func withPages(pages ...admin.Extension) admin.Config {
	return admin.Config{Authorize: as("olga", nil), Extensions: pages}
}

func TestExtension_SharesLayoutAndEscaping(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	load := func(_ context.Context, q url.Values) (any, error) { return q.Get("id"), nil }
	h := must(s.Handler(withPages(
		admin.Extension{Name: "stock", Title: "Stock", Template: "<p>{{.Data}}</p>", Load: load},
		admin.Extension{Name: "order", Title: "Order", Load: load, Detail: true},
		admin.Extension{Name: "confirm", Title: "Confirm", Unlisted: true},
	)))
	shows := func(request, text string) bool { return strings.Contains(send(h, request, "").Body.String(), text) }

	equal(t, "escaped", shows("GET /stock?id=<b>", "<p>&lt;b&gt;</p>"), true)
	equal(t, "layout", shows("GET /stock", `href="dead-letters"`), true)
	equal(t, "JSON", shows("GET /stock.json?id=7", `"7"`), true)
	equal(t, "menu", shows("GET /", `href="stock"`), true)
	equal(t, "detail in the menu", shows("GET /", `href="order`), false)
	equal(t, "unlisted in the menu", shows("GET /", `href="confirm`), false)
	equal(t, "detail link", shows("GET /request?id="+s.unknown("ann", "k"), `href="order?id=`), true)
	equal(t, "POST without Run", send(h, "POST /stock.json", `{"reason":"r"}`, "Content-Type", jsonType).Code, 404)
}

func TestExtension_RejectsInvalidDefinition(t *testing.T) {
	t.Parallel()
	for _, pages := range [][]admin.Extension{
		{{}}, {{Name: "a/b"}}, {{Name: "actions"}}, {{Name: "action"}},
		{{Name: "a"}, {Name: "a"}}, {{Name: "a", Template: "{{"}},
	} {
		equal(t, pages[0].Name, codeOf(newShop(t).Handler(withPages(pages...))), retrytype.CodeInvalid)
	}
}

func TestExtension_RunsOnlyAfterTheAuditRecord(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	runs, result := 0, error(nil)
	run := func(_ context.Context, actor string, input url.Values) (any, error) {
		runs++
		equal(t, "arguments", actor+" "+input.Encode(), "olga item=tea")
		equal(t, "while running", all(s, s.Actions, admin.Filter{})[0].Status, admin.Unconfirmed)
		return nil, result
	}
	h := must(s.Handler(withPages(admin.Extension{Name: "restock", Run: run})))
	form := func(body, site string) int {
		s.clock.Advance(day)
		return send(h, "POST /restock", body, "Content-Type", formType, "Sec-Fetch-Site", site).Code
	}

	equal(t, "other site", form("item=tea&reason=r", "cross-site"), 403)
	equal(t, "no origin", form("item=tea&reason=r", ""), 400)
	equal(t, "no reason", form("item=tea", "same-origin"), 400)
	equal(t, "too long", form("reason=r&item="+strings.Repeat("x", 9000), "same-origin"), 400)
	equal(t, "empty form", send(h, "GET /restock?item=tea&reason=r", "").Code, 200)
	s.db.update = func(string, func() error) error { return store.Unavailable(errTimeout) }
	equal(t, "no audit record", form("item=tea&reason=r", "same-origin"), 503)
	equal(t, "runs", runs, 0)
	s.db.update = nil

	for status, err := range map[admin.ActionStatus]error{
		admin.Done:        nil,
		admin.Failed:      retrytype.Reject(retrytype.CodeInvalid, "no such item", nil),
		admin.Unconfirmed: errTimeout,
	} {
		result = err
		equal(t, "success", form("item=tea&reason=r", "same-origin") == 200, err == nil)
		got := all(s, s.Actions, admin.Filter{})[0]
		equal(t, "status", got.Status, status)
		equal(t, "record", string(got.Kind)+" "+got.Target+" "+got.Reason, "restock item=tea r")
	}
	equal(t, "runs", runs, 3)
}
