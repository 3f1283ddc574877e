//go:build integration

package browser

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store"
)

// consoleURL serves the shop, and returns the address of its console.
func (s *shop) consoleURL() string {
	server := httptest.NewServer(s)
	s.t.Cleanup(server.Close)
	return server.URL + "/staff/retries/"
}

// startEmail defines a job, starts it once, and returns the relative URL of its page.
func (s *shop) startEmail(run func() error, options ...retryproof.StartOption) (page string) {
	job, err := retryproof.DefineJob(s.client, "email", func(context.Context, string) error { return run() })
	s.must(err)
	s.must(s.client.Transact(s.t.Context(), func(ctx context.Context, tx store.DB) error {
		started, err := job.Start(ctx, tx, "ann@example.com", options...)
		page = "request?id=" + string(started.ID)
		return err
	}))
	return page
}

func (s *shop) submit(kind admin.Kind, target string) {
	command := admin.Command{Kind: kind, Targets: []string{target}, Actor: "olga", Reason: "ticket 7"}
	_, err := admin.New(s.client).Submit(s.t.Context(), command)
	s.must(err)
}

// wantText checks that the first element that a selector finds contains each of some texts.
func (p *tab) wantText(selector string, texts ...string) {
	p.t.Helper()
	p.await(`true`)
	for _, text := range texts {
		p.assert(fmt.Sprintf(`document.querySelector(%q).textContent.includes(%q)`, selector, text))
	}
}

// confirm gives a reason, presses a button, and accepts its dialog.
func (p *tab) confirm(id string) {
	p.t.Helper()
	p.run(`window.confirm = () => true, ` + p.awaitElement("#"+id) + `.form.elements.reason.value = 'ticket 7'`)
	p.follow("#" + id)
}

func TestAdmin_CancelOfARunningJobSaysThatItMayTakeEffect(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	began, release := make(chan struct{}), make(chan struct{})
	page := s.startEmail(func() error {
		close(began)
		<-release
		return nil
	})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.run("recover:email")
	}()
	<-began
	defer func() {
		close(release)
		<-ended
	}()

	p := openTab(t, s.consoleURL()+page)
	p.stepIn()
	p.assert(`cancel.dataset.confirm.includes('may still take effect') && !cancel.dataset.confirm.includes('saga')`)
	p.confirm("cancel")
	p.wantText("#submitted", "may still take effect")
	p.wantText("#next", "may still take effect")
	p.inspect("request")
}

func TestAdmin_FindsADeadLetterByItsGroup(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.broken.Store(true)
	s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return s.client.Publish(ctx, tx, retryproof.Event{Type: "order.placed", Group: "account-77", Body: []byte(`{}`)})
	}))
	s.order()

	p := openTab(t, s.consoleURL()+"dead-letters")
	p.wantText("#letters", "account-77")
	p.assert(`[...document.forms].every((form) => typeof form.contains === 'function')`)
	p.inspect("dead-letters")

	p.navigateBy(`const field = document.querySelector('[type=search]'); field.value = 'account-77'; field.form.requestSubmit()`)
	p.assert(`location.search === '?contains=account-77'`)
	p.wantText("main", "order.placed", "group account-77")
	p.inspect("search")
}

func TestAdmin_ShowsASagaWhoseQueuesArePaused(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.startCheckout()
	s.submit(admin.Pause, "group/checkout")
	console := s.consoleURL()

	p := openTab(t, console+"work?state=sagas&status=RUNNING")
	p.assert(`document.querySelectorAll('#sagas tbody tr').length === 1`)
	p.do(chromedp.Navigate(console + "work?state=waiting"))
	p.wantPage("saga-waiting", "#work", `[texts('#work tbody tr').length, texts('#states [aria-current] .badge')]`, "1,1")

	p.follow("a.open")
	p.confirm("resume")
	p.wantText("#paused-queues", "checkout.ship")
	p.inspect("request")
	step := p.address()
	p.do(chromedp.Navigate(console + "queues"))
	p.wantText(".paused-queues", "checkout.ship")
	p.inspect("queues")

	p.do(chromedp.Navigate(step))
	p.confirm("resume-group")
	p.do(chromedp.Navigate(step))
	p.assert(`!document.getElementById('paused-queues')`)
}

func TestAdmin_GivesEveryCauseOfAWaitAndOfAnExpiry(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	deadline := s.clock.Now().Add(2 * time.Hour)
	page := s.startEmail(func() error { return errors.New("451 try again later") },
		retryproof.At(s.clock.Now().Add(time.Hour)), retryproof.GiveUpAt(deadline))
	s.submit(admin.Pause, "operation/email")

	p := openTab(t, s.consoleURL()+page)
	p.wantText("#next", "paused", "is due in 60 min")
	p.screenshot("job-paused-and-scheduled")

	s.submit(admin.Resume, "operation/email")
	for range 2 {
		s.clock.Advance(61 * time.Minute)
		s.run("recover:email")
	}
	p.do(chromedp.Reload())
	p.wantText("#next", "expired", deadline.UTC().Format(time.TimeOnly))
	p.wantText("#timeline", "451 try again later")
	p.assert(`document.getElementById('call-again').dataset.confirm.includes('deadline')`)
	p.inspect("request")
	p.confirm("call-again")
	p.wantText("#submitted", "deadline")
}

func TestAdmin_ButtonsFollowTheState(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	began, release := make(chan struct{}), make(chan struct{})
	op, err := retryproof.Define(s.client, "payout", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call: func(context.Context, string, string) (string, error) {
			close(began)
			<-release
			return "", retryproof.NoEffect(errors.New("connection refused"))
		},
	})
	s.must(err)
	scope := retryproof.Scope{Caller: "ann", Key: "payout-1"}
	s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := op.Start(ctx, tx, scope, "EUR 5")
		return err
	}))

	p := openTab(t, s.consoleURL()+"request?id="+string(op.ID(scope)))
	p.stepIn()
	p.run(`document.getElementById('work-reason').value = 'half typed'`)

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.run("recover:payout")
	}()
	<-began
	p.run(`await refresh()`)
	p.assert(`!document.getElementById('cancel')`)

	close(release)
	<-ended
	p.run(`await refresh()`)
	p.assert(`cancel.checkVisibility() && document.getElementById('work-reason').value === 'half typed'`)
	p.inspect("request")
}

func TestAdmin_ShowsASettledSagaAsSettledEverywhere(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.broken.Store(true)
	page := "request?id=" + string(s.startCheckout())
	s.advanceSagas()
	console := s.consoleURL()

	p := openTab(t, console+page)
	p.follow("#step")
	p.confirm("dismiss-failure")

	for _, list := range []string{"search?contains=cart-7", "search?caller=+ann+", "work?", "work?state=finished", "work?state=sagas"} {
		p.do(chromedp.Navigate(console + list))
		p.assert(`[...document.querySelectorAll('tbody .badge')].map((e) => e.dataset.value).join() === 'settled-by-hand'`)
	}
	p.inspect("work")

	p.do(chromedp.Navigate(console + page))
	p.wantText("#timeline", "settled it by hand")
	p.inspect("request")
	p.follow("#timeline h2 a")
	p.wantText("main", "Dismiss failure", "ticket 7")
}

func TestAdmin_ReportsAnOutageOnceAndRecovers(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	page := s.startEmail(func() error { return nil })

	// The page polls, so its timers are shortened.
	p := openTab(t, s.consoleURL()+page, onLoad(`const later = setTimeout
		window.setTimeout = (step, pause, ...rest) => later(step, Math.min(pause, 20), ...rest)
		window.working = fetch.bind(window)
		window.failures = 0
		window.fetch = () => (failures++, Promise.reject(new TypeError('Failed to fetch')))`))
	p.await(`window.failures >= 3`)
	p.assert(`document.body.innerText.match(/could not be refreshed/g).length === 1`)

	s.run("recover:email")
	p.run(`window.fetch = working`)
	p.await(`document.getElementById('stale').hidden && document.getElementById('next').textContent.includes('succeeded')`)
}
