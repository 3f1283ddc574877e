//go:build integration

package browser

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type brokenPush struct{}

func (brokenPush) Send(context.Context, push.Notification) error {
	return retryproof.NoEffect(errors.New("POST https://push.example: 503 Service Unavailable"))
}

// busyShop is a shop after an hour in which one thing of each kind has gone wrong.
type busyShop struct {
	*shop
	email  *retryproof.Job[store.DB, supportMail]
	charge *retryproof.Runner[store.DB, map[string]int, cardCharge, cardCharge]
	push   *notify.Notifier[store.DB]
	ledger *retryproof.Topic[store.DB]

	ledgerBroker apptest.Sender
	throttled    int
	running      sync.Mutex
}

func newBusyShop(t *testing.T) *busyShop {
	s := &busyShop{shop: newShop(t)}
	s.define()

	orders := 0
	for minute := range 58 {
		s.act(minute)
		var keys []int
		for i := range 3 + minute*minute%11 {
			keys = append(keys, orders+i%(5+minute%4))
		}
		orders += 100
		s.run("recover:", "schedule:")
		s.order(keys...)
	}

	viewer, err := admin.New(s.client).Handler(admin.Config{Authorize: func(r *http.Request) (string, error) {
		if r.Method == http.MethodPost {
			return "", retrytype.Reject(retrytype.CodeForbidden, "this account is read-only", nil)
		}
		return "vera", nil
	}})
	s.must(err)
	s.Handle("/staff/viewer/", viewer)
	return s
}

func (s *busyShop) define() {
	var err error
	s.email, err = retryproof.DefineJob(s.client, "email", func(_ context.Context, m supportMail) error {
		switch {
		case m.To == "maria@example.com" && s.throttled < 4:
			s.throttled++
			return retryproof.Throttled(4*time.Minute + 30*time.Second)
		case m.To == "li@example.com":
			return &retryproof.Failure{Code: "bounced", Message: "552 mailbox is full"}
		}
		return nil
	})
	s.must(err)
	s.charge, err = retryproof.Define(s.client, "charge", retryproof.Operation[store.DB, map[string]int, cardCharge, cardCharge]{
		Repeat: retryproof.Within(24 * time.Hour),
		Call: func(_ context.Context, _ string, in map[string]int) (cardCharge, error) {
			if in["cents"] == 4200 {
				return cardCharge{}, errors.New("POST /v1/charges: 504 Gateway Timeout")
			}
			return cardCharge{ID: "ch_3PqK8d"}, nil
		},
	})
	s.must(err)
	s.push, err = notify.New(s.client, "push", notify.Config{Channels: map[string]notify.Channel{"apns": notify.DirectChannel(brokenPush{})}})
	s.must(err)
	s.ledger, err = s.client.Topic("ledger", &s.ledgerBroker)
	s.must(err)
	s.must(s.client.Every("invoices", retryproof.Interval(30*time.Minute), func(context.Context, store.DB, time.Time) error {
		return nil
	}))
}

// act does what happens in a minute of the hour.
func (s *busyShop) act(minute int) {
	ctx := s.t.Context()
	s.broken.Store(false)

	switch minute {
	case 2:
		s.steer(admin.Pause, "the mail server is being replaced")
		s.sendEmail("tom@example.com", "Your order has shipped", 0)
	case 22:
		s.steer(admin.Resume, "the new mail server is up")
		s.sendEmail("ines@example.com", "How was your tea?", 20*time.Minute)
		s.sendEmail("li@example.com", "Your invoice", 0)
		s.sendEmail("omar@example.com", "Your trial ends soon", 72*time.Hour)
	case 25:
		s.sendEmail("maria@example.com", "Receipt for order 1041", 0)
	case 30:
		s.broken.Store(true)
		s.startCheckout()
		s.advanceSagas()
		s.broken.Store(false)
	case 40:
		scope := retrytype.Scope{Caller: "ben", Key: "order-1187"}
		_, err := s.charge.Do(ctx, scope, map[string]int{"cents": 1800})
		s.must(err)
		_, err = admin.New(s.client).RecordConflict(ctx, s.charge.ID(scope), "reconciliation", "The processor shows 19.00 for this charge, not 18.00.")
		s.must(err)
	case 45:
		s.mailHangs.Store(true)
		s.startReceipt(1190, 0)
	case 48:
		s.ledgerBroker.Err = store.Unavailable(errors.New("dial tcp 10.0.7.2:9092: connection refused"))
		for range 12 {
			s.must(s.ledger.Publish(ctx, &s.db, retryproof.Event{Type: "entry.booked", Body: []byte(`{"cents":1800}`)}))
		}
	case 52:
		s.must(s.push.Add(ctx, &s.db, notify.Message{Key: notify.Key{To: "ann", EventID: "shipped-1041"}, Title: "Your order has shipped"}))
		s.broken.Store(true)
		s.order(-1)
		s.broken.Store(false)
	case 57:
		_, err := s.charge.Do(ctx, retrytype.Scope{Caller: "chloe", Key: "order-1203"}, map[string]int{"cents": 4200})
		if retrytype.CodeOf(err) != retrytype.CodeUnknown {
			s.t.Fatalf("got %v, want an unknown outcome", err)
		}
	}
}

func (s *busyShop) sendEmail(to, subject string, delay time.Duration) {
	_, err := s.email.Start(s.t.Context(), &s.db, supportMail{to, subject}, retryproof.At(s.clock.Now().Add(delay)))
	s.must(err)
}

func (s *busyShop) steer(kind admin.Kind, reason string) {
	_, err := admin.New(s.client).Submit(s.t.Context(), admin.Command{Kind: kind, Targets: []string{"operation/email"}, Actor: "olga", Reason: reason})
	s.must(err)
}

// serveAndRun lets a second pass for each request, so that an operator's actions take effect.
func (s *busyShop) serveAndRun(w http.ResponseWriter, r *http.Request) {
	s.running.Lock()
	defer s.running.Unlock()

	s.clock.Advance(time.Second)
	s.run("manifest", "admin", "recover:")
	s.ServeHTTP(w, r)
}

// With RETRYPROOF_TEST_SERVE set to an address, this test serves its console there instead, until it is
// interrupted.
func TestAdmin_TellsTheStoryOfEachKindOfWork(t *testing.T) {
	s := newBusyShop(t)
	if address := os.Getenv("RETRYPROOF_TEST_SERVE"); address != "" {
		server := &http.Server{Addr: address, Handler: http.HandlerFunc(s.serveAndRun), ReadTimeout: time.Minute}
		t.Fatal(server.ListenAndServe())
	}

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	console := server.URL + "/staff/retries/"
	p := openTab(t, console+"overview")
	p.inspect("overview")
	p.docsScreenshot("admin", 1280, 920, chromedp.CaptureScreenshot())
	if got := p.text("needs"); !strings.Contains(got, "Topic ledger is behind") {
		t.Errorf("the overview names no topic: %s", got)
	}

	// Each story is found by keyboard.
	for _, story := range []struct{ search, want string }{
		{"maria@", "It was retried for"},
		{"tom@", "Queue paused by olga"},
		{"ines@", "It was scheduled for 20 min after its creation"},
		{"order-1203", "No action needed."},
		{"order-1190", "Check with the provider."},
		{"cart-7", `The step "refund" needs you.`},
	} {
		p.do(chromedp.SendKeys(chromedp.CSS("#search-text"), story.search+kb.Enter))
		p.await(fmt.Sprintf(`location.search === %q && document.querySelector('a.open')`, "?contains="+url.QueryEscape(story.search)))
		p.do(chromedp.SendKeys(chromedp.CSS("a.open"), kb.Enter))
		p.inspect("request")
		if got := p.text("main"); !strings.Contains(got, story.want) {
			t.Errorf("%s: got %q, want %q", story.search, got, story.want)
		}
		p.screenshot("story-" + story.search)
		if story.search == "maria@" {
			p.docsScreenshot("admin-work", 1280, 720, chromedp.CaptureScreenshot())
		}
	}

	p.do(dark())
	for _, page := range []string{"work", "conflicts", "dead-letters", "queues", "actions"} {
		p.follow("#nav [href=" + page + "]")
		p.inspect(page)
	}
}
