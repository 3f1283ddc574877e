//go:build integration

package browser

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestAdmin_NamesAnOutageOnBothPages(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	define := func(name string, err error) (start func() string) {
		job, defineErr := retryproof.DefineJob(s.client, name, func(context.Context, string) error { return err })
		s.must(defineErr)
		return func() (page string) {
			s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
				started, err := job.Start(ctx, tx, "ann@example.com")
				page = "request?id=" + string(started.ID)
				return err
			}))
			return page
		}
	}
	email, sms := define("email", errors.New("535 authentication failed")), define("sms", retryproof.Throttled(time.Minute))
	for range 7 {
		email()
		s.clock.Advance(time.Minute)
		s.run("manifest", "recover:email")
	}
	sms()
	s.run("recover:sms")
	throttled := sms()
	s.clock.Advance(90 * time.Second)
	console := s.consoleURL()

	p := openTab(t, console+"overview")
	p.wantText("#needs", "email", "Every attempt in its queue is failing")
	p.wantText("#needs", "sms", "Overdue")
	p.wantText("#waits", "sms", "rate limit was exceeded")
	p.inspect("overview")

	for _, c := range [][2]string{{throttled, "rate limit was exceeded"}, {email(), "Every attempt in its queue is failing"}} {
		p.do(chromedp.Navigate(console + c[0]))
		p.wantText("#next", c[1])
		p.assert(`!document.getElementById('next').textContent.includes('No action needed')`)
	}
	p.inspect("request")
}

func TestAdmin_SaysOnlyWhatItKnowsOfLateWork(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	lookups := 0
	payout, err := retryproof.Define(s.client, "payout", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (string, error) { return "", errors.New("504 gateway timeout") },
		Lookup: func(context.Context, string, string) (string, error) {
			if lookups++; lookups < 10 {
				return "", retryproof.ErrNotAtProvider
			}
			return "po_1", nil
		},
	})
	s.must(err)
	scope := retryproof.Scope{Caller: "ann", Key: "payout-1"}
	_, err = payout.Start(t.Context(), &s.db, scope, "EUR 5")
	s.must(err)

	email := s.startEmail(func() error { return nil }, retryproof.At(s.clock.Now().Add(5*time.Hour)))
	for range 11 {
		s.run("manifest", "recover:payout")
		s.clock.Advance(16 * time.Minute)
	}
	early := admin.Command{Kind: admin.Retry, Targets: []string{strings.TrimPrefix(email, "request?id=")}, Force: true, Actor: "olga", Reason: "ticket 7"}
	_, err = admin.New(s.client).Submit(t.Context(), early)
	s.must(err)

	s.mailHangs.Store(true)
	for order := range 30 {
		s.startReceipt(order, 0)
	}
	s.run("manifest", "recover:send-receipt")
	s.clock.Advance(2 * time.Minute)

	console := s.consoleURL()
	p := openTab(t, console+"overview")
	show := func(name, selector string, texts ...string) {
		t.Helper()
		p.wantText(selector, texts...)
		for _, width := range []int64{320, 390, 1280} {
			p.do(chromedp.EmulateViewport(width, 800))
			p.assert(`document.documentElement.scrollWidth <= innerWidth`)
			p.screenshot(fmt.Sprint("late-", name, "-", width))
		}
	}
	show("overview", "#needs", "keep the queue paused", "Overdue")

	p.do(chromedp.Navigate(console + "work?state=waiting&name=send-receipt"))
	show("list", "#work", "It is overdue.")
	p.follow("a.open")
	show("outage", "#next", "Pause its queue", "has been due for 2 min")
	p.assert(`document.getElementById('whole-queue').open`)

	p.do(chromedp.Navigate(console + email))
	show("no-cause", "#next", "It is overdue.", "sees no cause")
	s.run("recover:email")
	p.do(chromedp.Navigate(console + email))
	show("early", "main", "It was scheduled for 5 h", "Run early by olga")

	p.do(chromedp.Navigate(console + "request?id=" + string(payout.ID(scope))))
	show("lookups", "#timeline", "First call", "8 earlier recovery attempts")
	p.assert(`!document.getElementById('timeline').textContent.includes('Attempt')`)
}

func TestAdmin_CancelOfAnUndoSaysWhatIsDropped(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.broken.Store(true)
	s.startCheckout()
	s.submit(admin.Pause, "operation/checkout.refund")
	s.advanceSagas()
	s.startReceipt(1, 0)

	p := openTab(t, s.consoleURL()+"work?state=waiting")
	wantDialog := func(button, condition string) {
		t.Helper()
		p.run(`window.dialog = ''
			window.confirm = (text) => { dialog = text; return false }
			const button = ` + p.awaitElement(button) + `
			button.form.elements.reason.value = 'ticket 7'
			button.click()`)
		p.assert(condition)
	}
	wantDialog("#all-cancel", `/effect of its step stays.*2 items.*drops 1 undo\./s.test(dialog)`)
	p.press("[name=target]:not([data-undo])")
	wantDialog("#cancel", `dialog.includes('1 item') && !dialog.includes('undo')`)
	p.press("[data-undo]")
	wantDialog("#cancel", `/effect of its step stays.*2 items.*drops 1 undo\./s.test(dialog)`)

	p.follow("tr:has([data-undo]) a.open")
	wantDialog("#cancel", `dialog.includes('effect of its step stays') && !dialog.includes('undone')`)
	p.confirm("cancel")
	p.wantText("#next", "owed")
}

func TestAdmin_ExpiredSignInKeepsTheReply(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	scope := retryproof.Scope{Caller: "ann", Key: "top-up-1"}
	if _, err := s.topUp.Do(t.Context(), scope, map[string]int{"cents": 500}); err == nil {
		t.Fatal("the top-up has succeeded, want an unknown outcome")
	}

	var expired atomic.Bool
	console, err := admin.New(s.client).Handler(admin.Config{Authorize: func(*http.Request) (string, error) {
		if expired.Load() {
			return "", http.ErrNoCookie
		}
		return "olga", nil
	}})
	s.must(err)
	server := httptest.NewServer(console)
	t.Cleanup(server.Close)

	p := openTab(t, server.URL+"/request?id="+string(s.topUp.ID(scope)))
	p.expectRejections()
	p.press("#succeeded")
	p.run(`document.getElementById('reply').value = '{"id": "ch_42"}'`)
	expired.Store(true)
	p.confirm("resolve")
	p.wantText("main", "Access denied", `{"id": "ch_42"}`, "ticket 7")
	p.screenshot("admin-sign-in-expired")

	expired.Store(false)
	p.navigateBy(`location.reload()`)
	p.wantText("#next", "It has succeeded.")
}

func TestAdmin_SaysWhatHasHappenedToStoppedWork(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	start := func(name string, op retryproof.Operation[store.DB, string, string, string]) (id string) {
		op.Call = func(context.Context, string, string) (string, error) { return "", errors.New("504 gateway timeout") }
		runner, err := retryproof.Define(s.client, name, op)
		s.must(err)
		scope := retryproof.Scope{Caller: "ann", Key: retrytype.Key(name)}
		s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := runner.Start(ctx, tx, scope, "EUR 5")
			return err
		}))
		return string(runner.ID(scope))
	}
	render := start("render", retryproof.Operation[store.DB, string, string, string]{Repeat: retryproof.Freely(9)})
	payout := start("payout", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Lookup: func(context.Context, string, string) (string, error) { return "", retryproof.ErrNotAtProvider },
	})
	for range 3 {
		s.clock.Advance(2 * time.Minute)
		s.run("manifest", "recover:")
	}
	s.submit(admin.Pause, "operation/render")
	s.submit(admin.Pause, "operation/render")
	s.submit(admin.GiveUp, render)
	console := s.consoleURL()

	p := openTab(t, console+"request?id="+render)
	p.wantText("h1", "Stopped", "Paused")
	p.wantText("#next", "no further call")
	p.screenshot("admin-stopped")

	p.do(chromedp.Navigate(console + "actions"))
	p.wantText("main", "Unchanged")

	p.do(chromedp.Navigate(console + "request?id=" + strings.ToUpper(payout)))
	p.wantText("#timeline", "Attempt 1", "Lookup found nothing")
	p.assert(`!document.getElementById('timeline').textContent.includes('Attempt 2')`)
	p.screenshot("admin-lookups")
}
