//go:build integration

package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type cardCharge struct {
	ID string `json:"id"`
}

// shop is a library user's service, with an order route, a subscription and an external call.
type shop struct {
	*http.ServeMux
	t      *testing.T
	clock  *clocktest.Clock
	db     apptest.FaultyDB
	client *retryproof.Client[store.DB]
	topUp  *retryproof.Runner[store.DB, map[string]int, cardCharge, cardCharge]

	receipt *retryproof.Runner[store.DB, map[string]string, string, string]

	broken    atomic.Bool
	mailDown  atomic.Bool
	mailHangs atomic.Bool
	mailed    atomic.Int64
	shipped   atomic.Int64
}

func (s *shop) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func newShop(t *testing.T) *shop {
	t.Helper()
	s := &shop{ServeMux: http.NewServeMux(), t: t, clock: clocktest.New(time.Now())}
	s.db.Store, s.db.T = memory.New(), t
	s.db.Timeline.Store(1)
	q, err := queuememory.New(s.clock, queuememory.Config{})
	s.must(err)
	s.client, err = retryproof.New(&s.db, retryproof.Config{
		Service: "shop",
		Queue:   q,
		Clock:   s.clock,
		Logger:  slog.New(slog.DiscardHandler),
	})
	s.must(err)

	s.topUp, err = retryproof.Define(s.client, "top-up", retryproof.Operation[store.DB, map[string]int, cardCharge, cardCharge]{
		Repeat: retryproof.Never(),
		Call: func(context.Context, string, map[string]int) (cardCharge, error) {
			return cardCharge{}, errors.New("POST /v1/charges: 504 <img src=x onerror=alert(1)>")
		},
	})
	s.must(err)
	s.receipt, err = retryproof.Define(s.client, "send-receipt", retryproof.Operation[store.DB, map[string]string, string, string]{
		Repeat: retryproof.Never(),
		Call: func(context.Context, string, map[string]string) (string, error) {
			if s.mailHangs.Load() {
				return "", errors.New("read tcp 10.0.4.7:587: i/o timeout")
			}
			if s.mailDown.Load() {
				return "", retryproof.NoEffect(errors.New("dial tcp 10.0.4.7:587: connection refused"))
			}
			return fmt.Sprint("mail-", s.mailed.Add(1)), nil
		},
	})
	s.must(err)
	s.must(s.client.Subscribe("shipping", func(context.Context, store.DB, retryproof.Message) error {
		if s.broken.Load() {
			return retrytype.Reject(retrytype.CodePermanent, "no warehouse stocks <script>alert(1)</script>", nil)
		}
		s.shipped.Add(1)
		return nil
	}))

	user := func(*http.Request) (string, error) { return "olga", nil }
	keys := idempotency.New(s.client, idempotency.Config{Caller: user})
	s.Handle("POST /orders", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
		w.WriteHeader(http.StatusCreated)
		return s.client.Publish(r.Context(), tx, retryproof.Event{Type: "order.placed", Body: []byte(`{"item":"tea"}`)})
	}))

	console, err := admin.New(s.client).Handler(admin.Config{Authorize: user})
	s.must(err)
	s.Handle("/staff/retries/", http.StripPrefix("/staff", console))
	return s
}

// order sends one request per key, and lets a minute pass in which their events are delivered.
func (s *shop) order(keys ...int) {
	for _, key := range keys {
		r := httptest.NewRequest(http.MethodPost, "/orders", nil)
		r.Header.Set("Idempotency-Key", strconv.Itoa(key))
		s.ServeHTTP(httptest.NewRecorder(), r)
	}

	lag := time.Duration(len(keys)/3) * time.Second
	s.clock.Advance(lag)
	s.run("manifest", "admin:", "relay", "consume:")
	s.clock.Advance(time.Minute - lag)
}

// run calls the tasks whose names have the prefixes, until they find no work.
func (s *shop) run(prefixes ...string) {
	for _, prefix := range prefixes {
		for _, task := range extend.Tasks(s.client) {
			for n := 1; n > 0 && strings.HasPrefix(task.Name, prefix); {
				n, _ = task.RunOnce(s.t.Context()) // handlers fail on purpose
			}
		}
	}
}

func (s *shop) startReceipt(order int, delay time.Duration) {
	scope := retrytype.Scope{Caller: "ann", Key: retrytype.Key(fmt.Sprint("order-", order))}
	in := map[string]string{"order": strconv.Itoa(order), "to": "ann@example.com", "total": "EUR 25.00"}
	s.must(s.client.Transact(s.t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := s.receipt.Start(ctx, tx, scope, in, retryproof.At(s.clock.Now().Add(delay)))
		return err
	}))
}

// expectRejections allows responses with an error status, which Chromium logs as errors.
func (p *tab) expectRejections() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serverDies = true
}

// stepIn opens the forms of work that needs no operator.
func (p *tab) stepIn() {
	p.t.Helper()
	p.run(p.awaitElement("#act") + `.open = true`)
}

// inspect waits for a page of the console and checks it on a phone and a desktop.
func (p *tab) inspect(page string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`location.pathname.endsWith(%q)`, page))

	const check = `document.documentElement.scrollWidth <= innerWidth && !document.querySelector('main img, main script') &&
		[...document.querySelectorAll('input:not([type=hidden]), select, textarea')].every((e) => e.labels.length || e.ariaLabel)`
	for _, width := range []int64{320, 390, 1280} {
		p.do(chromedp.EmulateViewport(width, 800))
		if ok, err := evaluate[bool](p, check); !ok {
			p.t.Errorf("%s at %d px overflows, has an unlabeled field or contains injected markup (%v)", page, width, err)
		}
		p.screenshot(fmt.Sprintf("%s-%s-%d", strings.ReplaceAll(p.t.Name(), "/", "-"), page, width))
	}
}

func TestAdmin_ResolvesUnknownOutcomeAndDeadLetter(t *testing.T) {
	s := newShop(t)
	s.broken.Store(true)
	s.order(-1)
	s.broken.Store(false)
	s.shipped.Store(0)

	topUp := func() (cardCharge, error) {
		return s.topUp.Do(t.Context(), retrytype.Scope{Caller: "ann", Key: "k1"}, map[string]int{"cents": 2500})
	}
	if _, err := topUp(); retrytype.CodeOf(err) != retrytype.CodeUnknown {
		t.Fatalf("got %v, want an unknown outcome", err)
	}

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	p := openTab(t, server.URL+"/staff/retries/overview")
	p.inspect("overview")
	p.follow(`#needs [href^="work?state=unknown"]`)
	p.inspect("work")
	p.do(chromedp.Click(chromedp.CSS("a.open")))
	p.inspect("request")
	p.click("succeeded")
	p.run(`reply.value = '{}', reason.value = 'nothing filled in'`)
	p.expectRejections()
	p.click("resolve")

	// The page comes back with the error, and with what was typed.
	p.await(`document.getElementById('problem') && succeeded.checked && reply.value === '{}' && reason.value === 'nothing filled in'`)
	p.inspect("request")
	p.run(`reply.value = '{"id": "ch_42"}'`)
	p.run(`reason.value = 'found in the dashboard'`)
	p.click("resolve")
	p.await(`document.querySelector('[data-value=done]')`)

	p.do(chromedp.Navigate(server.URL + "/staff/retries/dead-letters"))
	p.inspect("dead-letters")
	p.run(`reason.value = 'restocked'`)
	p.click("all", "redrive")
	p.inspect("actions")

	if got, err := topUp(); got.ID != "ch_42" || s.shipped.Load() != 1 {
		t.Errorf("got charge %q (%v) and %d shipments, want ch_42 and 1", got.ID, err, s.shipped.Load())
	}
}

func TestAdmin_PausesResumesAndCancelsWork(t *testing.T) {
	for name, theme := range map[string][]action{"light": nil, "dark": {dark()}} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t)
			s.mailDown.Store(true)
			s.startReceipt(1041, 0)
			s.startReceipt(1042, 24*time.Hour)
			for range 4 {
				s.clock.Advance(time.Minute)
				s.run("recover:")
			}
			s.mailDown.Store(false)

			server := httptest.NewServer(s)
			t.Cleanup(server.Close)
			p := openTab(t, server.URL+"/staff/retries/queues", theme...)
			submit := func(field, button string) {
				p.run(fmt.Sprintf(`document.getElementById(%q).value = 'mail server maintenance'`, field))
				p.run(`window.confirm = () => true`)
				p.click(button)
				p.await(`document.querySelector('#submitted [data-value=done]')`)
				s.clock.Advance(time.Minute)
				s.run("recover:")
			}

			p.press(`[value="operation/send-receipt"]`)
			submit("reason", "pause")
			if n := s.mailed.Load(); n != 0 {
				t.Fatalf("got %d mails while paused, want 0", n)
			}

			p.inspect("queues")
			p.follow("a[data-value=retrying]")
			p.inspect("work")
			p.follow("a.open")
			p.await(`document.querySelectorAll('.timeline .error').length === 4 && /ann@example/.test(document.querySelector('pre').textContent)`)
			p.inspect("request")
			submit("queue-reason", "resume")

			p.follow("nav [href=work]")
			p.follow(`[href="work?state=scheduled"]`)
			p.await(`location.search === '?state=scheduled'`)
			p.inspect("work")
			p.follow("a.open")
			p.stepIn()
			submit("work-reason", "cancel")
			p.inspect("request")

			s.clock.Advance(48 * time.Hour)
			s.run("recover:")
			if n := s.mailed.Load(); n != 1 {
				t.Errorf("got %d mails, want the resumed one only", n)
			}
		})
	}
}

func TestAdmin_Sends200UnknownEmailsAgainInFourClicks(t *testing.T) {
	s := newShop(t)
	s.mailHangs.Store(true)
	for order := range 200 {
		s.startReceipt(order, 0)
		s.clock.Advance(6 * time.Minute) // longer than the queue waits for a failing provider
		s.run("recover:")
	}
	s.mailHangs.Store(false)

	// This unknown outcome is no email, and must be left alone.
	topUp := retrytype.Scope{Caller: "ann", Key: "k1"}
	s.must(s.client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := s.topUp.Start(ctx, tx, topUp, map[string]int{"cents": 2500})
		return err
	}))
	s.run("recover:")
	s.clock.Advance(2 * time.Minute) // the search lag

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	p := openTab(t, server.URL+"/staff/retries/overview")
	p.inspect("overview")

	p.follow(`#needs [href$="send-receipt"]`) // the first click
	p.inspect("work")
	if got := p.text("duplicates"); !strings.HasPrefix(got, "200 ") {
		t.Fatalf("got the warning %q, want one about 200 duplicates", got)
	}
	p.click("reason") // the second
	p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "the mail server is back"))
	p.docsScreenshot("admin-unknown", 1280, 800, chromedp.CaptureScreenshot())
	p.run(`window.confirm = () => true`)
	p.click("all-call-again") // the third, and its confirmation is the fourth
	p.inspect("actions")
	if got, _ := evaluate[string](p, `document.querySelector('nav [href=work] .badge').firstChild.textContent`); got != "1" {
		t.Errorf("got %q unknown outcomes, want only the top-up", got)
	}

	for range 10 {
		s.clock.Advance(time.Minute)
		s.run("recover:")
	}
	if got := s.mailed.Load(); got != 200 {
		t.Errorf("got %d mails, want 200", got)
	}

	p.do(chromedp.Navigate(server.URL + "/staff/retries/work?state=finished"))
	p.inspect("work")
	p.await(`document.querySelectorAll('main [data-value=SUCCEEDED]').length === 50`)
	p.do(chromedp.Navigate(server.URL + "/staff/retries/work?state=unknown"))
	p.inspect("work")
	p.follow("a.open")
	p.inspect("request")
	p.await(`document.getElementById('call-again') && !document.getElementById('retry')`)
}

func TestAdmin_ReleasesHeldWorkWithOneAction(t *testing.T) {
	s := newShop(t)
	for order := range 3 {
		s.startReceipt(order, 0)
	}
	s.clock.Advance(time.Minute)
	s.db.Timeline.Add(1)
	s.clock.Advance(time.Minute)
	s.run("recover:")

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	p := openTab(t, server.URL+"/staff/retries/work?state=held")
	p.inspect("work")
	p.run(`window.confirm = () => true, document.getElementById('loss-reason').value = 'planned switchover'`)
	p.click("nothing-lost")
	p.await(`document.querySelector('main [data-value=done]')`)

	s.clock.Advance(time.Minute)
	s.run("recover:")
	if got := s.mailed.Load(); got != 3 {
		t.Errorf("got %d mails, want 3", got)
	}
}
