//go:build integration

package browser

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/store"
)

// The payment is the one that the tutorial kills.
func TestAdmin_ShowsAKilledPaymentInThreeClicks(t *testing.T) {
	s := newShop(t)
	define := func(c *retryproof.Client[store.DB], call func()) *retryproof.Runner[store.DB, map[string]any, string, string] {
		pay, err := retryproof.Define(c, "pay", retryproof.Operation[store.DB, map[string]any, string, string]{
			Repeat: retryproof.Within(23 * time.Hour),
			Call: func(context.Context, string, map[string]any) (string, error) {
				call()
				return "ch_2", nil
			},
		})
		s.must(err)
		return pay
	}
	define(s.client, func() {})

	// The first process stays in its call until the shop has recovered the payment.
	config := retryproof.Config{Service: "shop", Clock: clocktest.New(s.clock.Now()), Logger: slog.New(slog.DiscardHandler)}
	killed, err := retryproof.New(&s.db, config)
	s.must(err)
	pay := define(killed, func() {
		s.clock.Advance(18 * time.Second)
		s.run("recover:")
	})
	_, err = pay.Do(t.Context(), retryproof.Scope{Caller: "ann", Key: "k2"}, map[string]any{"buyer": "ann", "cents": 999})
	s.must(err)

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	for name, size := range supportScreens {
		p := openTab(t, server.URL+"/staff/retries/", chromedp.EmulateViewport(size[0], size[1]))
		p.screenshot("killed-overview-" + name)
		p.searchFor("search-text", "k2")
		p.follow("a.open")
		p.wantPage("killed-"+name, "#timeline", `texts('#timeline b')`,
			"Created,Attempt 1 was interrupted,Recovery started,Outcome recorded by the service,Succeeded")
	}
}

func TestAdmin_ListsOneLineOfInput(t *testing.T) {
	s := newShop(t)
	job, err := retryproof.DefineJob(s.client, "mail", func(context.Context, []string) error { return nil })
	s.must(err)
	for range 12 {
		_, err = job.Start(t.Context(), &s.db, strings.Split(strings.Repeat("Thank you for your order of tea.|", 9), "|"))
		s.must(err)
	}

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	for name, size := range supportScreens {
		p := openTab(t, server.URL+"/staff/retries/work", chromedp.EmulateViewport(size[0], size[1]))
		const lines = `((text) => {
			text.selectNodeContents(document.querySelector('#work .input'))
			return new Set([...text.getClientRects()].map((box) => box.top)).size
		})(new Range())`
		p.wantPage("inputs-"+name, "#work", lines, "1")
	}
}
