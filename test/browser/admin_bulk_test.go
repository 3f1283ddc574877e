//go:build integration

package browser

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store"
)

// openConsole serves the shop, and opens a page of its console.
func (s *shop) openConsole(page string) *tab {
	server := httptest.NewServer(s)
	s.t.Cleanup(server.Close)
	return openTab(s.t, server.URL+"/staff/retries/"+page)
}

// act submits a command as another operator.
func (s *shop) act(kind admin.Kind, targets ...string) {
	s.t.Helper()
	s.clock.Advance(time.Second) // the audit log is in order of time
	_, err := admin.New(s.client).Submit(s.t.Context(), admin.Command{Kind: kind, Targets: targets, Actor: "otto", Reason: "ticket 7"})
	s.must(err)
}

// startNewsletters starts a job without a key for each of the tenants. While the shop is broken, only the
// first can be sent.
func (s *shop) startNewsletters(config retryproof.JobConfig, tenants ...string) (ids []string) {
	send := func(ctx context.Context, _ map[string]string) error {
		if attempt, _ := retryproof.AttemptFromContext(ctx); s.broken.Load() && string(attempt.ID) != ids[0] {
			return errors.New("the mail server is down")
		}
		s.mailed.Add(1)
		return nil
	}
	job, err := retryproof.DefineJob(s.client, "newsletter", send, config)
	s.must(err)
	s.run("manifest")

	for _, tenant := range tenants {
		s.must(s.client.Transact(retryproof.OnBehalfOf(s.t.Context(), tenant), func(ctx context.Context, tx store.DB) error {
			started, err := job.Start(ctx, tx, map[string]string{"for": tenant})
			ids = append(ids, string(started.ID))
			return err
		}))
	}
	return ids
}

// question presses a button, declines its confirmation, and returns the text of that.
func (p *tab) question(id string) string {
	p.t.Helper()
	p.run(`window.asked = '', window.confirm = (text) => (window.asked = text, false), reason.value = 'wrong mailing'`)
	p.press("#" + id)
	text, _ := evaluate[string](p, `asked`)
	return text
}

func TestAdmin_CancelsOneTenantAndShowsTheTotals(t *testing.T) {
	s := newShop(t)
	ids := s.startNewsletters(retryproof.JobConfig{}, "tenant-1", "tenant-1", "tenant-1", "tenant-12", "tenant-12")
	s.act(admin.Pause, "operation/newsletter")

	p := s.openConsole("work?state=waiting&contains=tenant-1")
	if got := p.question("all-cancel"); !strings.HasSuffix(got, "This covers 3 items: 3 of “tenant-1”.") {
		t.Errorf("for the text: got the question %q", got)
	}
	p.navigateBy(`document.querySelector('.filters [name=text]').value = 'tenant', filter.click()`)
	p.await(`document.getElementById('nothing') && !document.getElementById('all-cancel')`)

	p.navigateBy(`document.querySelector('.filters [name=text]').value = '', caller.value = 'tenant-1', filter.click()`)
	p.inspect("work")
	p.press(`[name=target]`)
	if got := p.question("cancel"); !strings.HasSuffix(got, "This covers 1 item: 1 of “tenant-1”.") {
		t.Errorf("for a selection: got the question %q", got)
	}
	p.press(`[name=target]`)

	// One of the three is sent before the operator confirms.
	s.broken.Store(true)
	s.act(admin.Resume, "operation/newsletter")
	s.clock.Advance(time.Minute)
	s.run("recover:")
	s.act(admin.Pause, "operation/newsletter")

	p.run(`window.confirm = () => true`)
	p.follow("#all-cancel")
	p.inspect("actions")
	if got := p.text("totals"); !strings.Contains(got, "2 done, 1 failed, 0 queued") {
		t.Errorf("got the totals %q", got)
	}
	p.follow("#failures")
	p.await(`document.querySelectorAll('.items li').length === 1 && document.querySelector('.items .id').innerText === '` + ids[0] + `'`)
}

func TestAdmin_RejectsAResumeThatWouldOvertakeCancels(t *testing.T) {
	s := newShop(t)
	ids := s.startNewsletters(retryproof.JobConfig{}, "ann", "ann")
	s.act(admin.Pause, "operation/newsletter")
	tool, err := admin.Open(t.Context(), s.db.Store, "shop")
	s.must(err)
	_, err = tool.Submit(t.Context(), admin.Command{Kind: admin.Cancel, Targets: ids, Actor: "otto", Reason: "spam"})
	s.must(err)

	p := s.openConsole("queues")
	p.expectRejections()
	p.press(`[value="operation/newsletter"]`)
	p.run(`reason.value = 'canceled'`)
	p.follow("#resume")
	p.await(`problem.innerText.includes('2 cancels') && document.querySelector('#live [data-value=paused]')`)
	p.inspect("queues")
}

func TestAdmin_RejectedSelectionComesBackWithoutAButtonForAll(t *testing.T) {
	s := newShop(t)
	s.broken.Store(true)
	s.order(1, 2, 3)

	p := s.openConsole("dead-letters")
	p.expectRejections()
	p.press(`[name=target]`)
	selected, _ := evaluate[string](p, `document.querySelector('[name=target]:checked').value`)
	s.act(admin.Discard, selected)

	p.run(`window.confirm = () => true, reason.value = 'spam'`)
	p.follow("#discard")
	p.inspect("dead-letters")
	p.await(`problem && ![...document.querySelectorAll('.list button')].some((b) => b.checkVisibility() && !b.disabled)`)

	p.follow("#narrowed a")
	p.await(`document.getElementById('all-discard').innerText === 'Discard (2)' && reason.value === ''`)
}

func TestAdmin_NamesWhatHoldsAWaitingJob(t *testing.T) {
	s := newShop(t)
	s.startNewsletters(retryproof.JobConfig{Rate: 0.001}, strings.Split(strings.Repeat("ann ", 14)+"ann", " ")...)
	s.run("recover:")

	p := s.openConsole("work?state=waiting")
	p.follow("a.open")
	p.inspect("request")
	if got := p.text("next"); !strings.Contains(got, "rate limit") || !strings.Contains(got, "14 items due") {
		t.Errorf("got %q, want the rate limit and the backlog", got)
	}
}

func TestAdmin_NamesTheSharedLimitThatHoldsAJob(t *testing.T) {
	s := newShop(t)
	config := retryproof.JobConfig{SharedLimit: retryproof.SharedLimit{Name: "mail-server", Max: 1}}
	began, release := make(chan struct{}), make(chan struct{})
	slow, err := retryproof.DefineJob(s.client, "digest", func(context.Context, string) error {
		close(began)
		<-release
		return nil
	}, config)
	s.must(err)
	s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := slow.Start(ctx, tx, "weekly")
		return err
	}))
	ids := s.startNewsletters(config, "ann")

	var running sync.WaitGroup
	running.Go(func() { s.run("recover:digest") })
	defer running.Wait()
	defer close(release)
	<-began

	p := s.openConsole("request?id=" + ids[0])
	p.inspect("request")
	if got := p.text("next"); !strings.Contains(got, "“mail-server”") {
		t.Errorf("got %q, want the name of the limit", got)
	}
}

func TestAdmin_ShowsAnUndoThatWasSettledByHand(t *testing.T) {
	s := newShop(t)
	s.broken.Store(true)
	id := s.startCheckout()
	s.advanceSagas()
	p := s.openConsole("request?id=" + string(id))
	const states = `[...document.querySelectorAll('#saga li')].slice(3).map((e) => e.querySelector('.badge')?.innerText).join()`
	refund, _ := evaluate[string](p, `new URL(`+p.awaitElement("#saga li:nth-child(4) a")+`.href).searchParams.get('id')`)

	s.act(admin.CallAgain, refund)
	p.do(chromedp.Reload())
	p.await(states + ` === 'Waiting,Succeeded'`)

	s.advanceSagas()
	s.act(admin.DismissFailure, refund)
	p.do(chromedp.Reload())
	p.await(states + ` === 'Settled by hand,Succeeded' && document.querySelector('h1 .badge').innerText === 'Settled by hand'`)
	p.inspect("request")
}

func TestAdmin_UpdatesAroundTheFocusAndTheSelection(t *testing.T) {
	s := newShop(t)
	s.startReceipt(1, 0)
	s.act(admin.Pause, "operation/send-receipt")
	p := s.openConsole("actions")
	refresh := func() { p.run(`update(await load(location.href))`) }
	const entries = `document.querySelectorAll('.items li').length`

	// The focus moves to the same link in the new list.
	work, err := admin.New(s.client).Work(t.Context(), "waiting", admin.Filter{})
	s.must(err)
	s.act(admin.Retry, string(work.Items[0].ID))
	refresh()
	p.run(`document.querySelector('.items a').focus()`)
	s.act(admin.Pause, "operation/top-up")
	refresh()
	p.await(entries + ` === 3 && document.activeElement.matches('.items a') && paused.hidden`)

	// A new entry would shift the selected text, so the page says that it is paused.
	p.run(`document.activeElement.blur(), getSelection().selectAllChildren(document.querySelector('.items .id'))`)
	s.act(admin.Resume, "operation/top-up")
	refresh()
	p.await(entries + ` === 3 && paused.checkVisibility() && getSelection().toString() === 'operation/top-up'`)
	p.inspect("actions")
	p.run(`getSelection().removeAllRanges()`)
	refresh()
	p.await(entries + ` === 4 && paused.hidden`)

	// Other parts are updated around a selection, even inside a form whose field hides a method.
	p.run(`const form = '<form id="about"><input name="contains"><b>kept</b><i>STATE</i></form>'
		document.querySelector('main').insertAdjacentHTML('beforeend', form.replace('STATE', 'pending'))
		getSelection().selectAllChildren(document.querySelector('#about b'))
		update(new DOMParser().parseFromString(form.replace('STATE', 'succeeded'), 'text/html'))`)
	p.await(`document.querySelector('#about i').innerText === 'succeeded' && getSelection().toString() === 'kept' && paused.hidden`)
}
