package drivers

// This file has the uses of the patterns' and the payment service's configurations for largest_test.go.

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency/client"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/webhook"
)

// RoundTrip is a server whose first response is lost.
func (s *trial) RoundTrip(r *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(r.Body)
	s.count(string(body))
	if err := s.failOnce(r.Context(), "deliveries"); err != nil {
		return nil, err
	}
	return httptest.NewRecorder().Result(), nil
}

func useTransport(t *testing.T, config client.Config) error {
	s := defaultTrial(t)
	config.Base = s
	transport, err := client.NewTransport(config)
	if err != nil {
		return err
	}

	ofUnknownLength := io.MultiReader(strings.NewReader("tea"))
	response, err := (&http.Client{Transport: transport}).Post("http://shop.example/orders", "text/plain", ofUnknownLength)
	must(t, err)
	s.want("tea", 2)
	return response.Body.Close()
}

func useWebhook(t *testing.T, config webhook.Config) error {
	s := defaultTrial(t)
	config.Transport = s
	config.Endpoint = func(context.Context, string) (webhook.Endpoint, error) {
		return webhook.Endpoint{URL: "https://shop.example/hook", Secrets: []string{"whsec_" + strings.Repeat("A", 44)}}, nil
	}
	hooks, err := webhook.New(s.client, config)
	if err != nil {
		return err
	}

	s.transact(func(ctx context.Context, tx store.DB) error {
		return hooks.Publish(ctx, tx, retryproof.Event{ID: "e1", Type: "paid", Group: "shop-1", Body: []byte("{}")})
	})
	s.run()
	s.want("deliveries", 2)
	return nil
}

// Send is the provider of the notifications.
func (s *trial) Send(ctx context.Context, _ push.Notification) (push.Receipt, error) {
	return push.Receipt{}, s.failOnce(ctx, "sends")
}

func useNotifier(t *testing.T, config notify.Config) error {
	s := defaultTrial(t)
	config.Channels = map[string]notify.Channel{"mail": {Provider: s, Direct: true}}
	config.Dedup = notify.Dedup{DB: memory.New(), Window: cmp.Or(config.Dedup.Window, time.Hour)}
	config.Cap = notify.Cap{DB: memory.New(), Limit: cmp.Or(config.Cap.Limit, 5), Period: cmp.Or(config.Cap.Period, time.Hour)}
	notifier, err := notify.New(s.client, "receipts", config)
	if err != nil {
		return err
	}

	for _, event := range []string{"e1", "e2"} { // the second is a logical duplicate
		m := notify.Message{Key: notify.Key{EventID: event, To: "ann@example.com"}, DedupKey: "order-1", Title: "Paid"}
		s.transact(func(ctx context.Context, tx store.DB) error { return notifier.Add(ctx, tx, m) })
		s.run()
	}
	s.want("sends", 2)
	return nil
}

type visits struct {
	Page  string
	Count int64
}

var visitTotals = stream.NewTables("visits", func(v *visits, c *store.Columns) {
	store.Text(c, "page", &v.Page)
	c.Key()
	c.Changes()
	store.Int(c, "count", &v.Count)
})

// visitLog is a stream's source with three events, of which one is a duplicate.
type visitLog struct {
	at   time.Time
	next int
}

func (l *visitLog) Seek(_ context.Context, at stream.Position) error {
	l.next, _ = strconv.Atoi(string(at))
	return nil
}

func (l *visitLog) Read(context.Context, int) (events []stream.Event[string], _ stream.Position, _ error) {
	if ids := []string{"v1", "v2", "v1"}; l.next < len(ids) {
		events = append(events, stream.Event[string]{ID: ids[l.next], At: l.at, Data: "home"})
		l.next++
	}
	return events, stream.Position(strconv.Itoa(l.next)), nil
}

func (*visitLog) Confirm(context.Context, stream.Position) error { return nil }

func useStream(t *testing.T, config stream.Config) error {
	s := defaultTrial(t)
	program := stream.Program[visits, string]{
		Tables: visitTotals,
		Row:    func(page string) (visits, error) { return visits{Page: page}, nil },
		Step:   func(v visits, _ string) visits { v.Count++; return v },
	}
	if err := stream.Register(s.client, &visitLog{at: time.Now()}, program, nil, config); err != nil {
		return err
	}
	s.run()

	var got visits
	must(t, visitTotals.Each(t.Context(), s.client.DB(), "main", nil, nil, func(v visits) bool {
		got = v
		return true
	}))
	apptest.Equal(t, "visits", got.Count, 2)
	return nil
}

type windowSettings struct {
	window.Window
	window.Entry
}

func useWindow(t *testing.T, settings windowSettings) error {
	w, entry := settings.Window, settings.Entry
	w.DB, entry.Key = memory.New(), "order-1"

	entry.Request = "r1"
	apptest.Equal(t, "the first request is blocked", len(w.Enter(t.Context(), entry)) > 0, false)
	entry.Request = "r2"
	apptest.Equal(t, "the second request is blocked", len(w.Enter(t.Context(), entry)) > 0, entry.Limit == 0)
	return nil
}

type deadlineSettings struct {
	deadline.Config
	Gate deadline.GateConfig
}

func useDeadline(t *testing.T, settings deadlineSettings) error {
	r := httptest.NewRequest(http.MethodPost, "/", nil)
	settings.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}
	settings.Headers = []deadline.Header{{Name: "X-Request-Start"}}
	arrivals, err := deadline.New(settings.Config)
	if err != nil {
		return err
	}

	settings.Gate.Arrived = arrivals.Arrived
	gate, err := deadline.NewGate(settings.Gate)
	if err != nil {
		return err
	}

	r.Header.Set("X-Request-Start", fmt.Sprint("t=", time.Now().UnixMicro()))
	r.Header.Set("Repeatability-First-Sent", time.Now().UTC().Format(http.TimeFormat))
	w := httptest.NewRecorder()
	arrivals.Handler(gate.Handler(http.NotFoundHandler())).ServeHTTP(w, r)
	apptest.Equal(t, "status of a new request", w.Code, http.StatusNotFound)
	return nil
}

func useRouter(t *testing.T, config region.Config) error {
	s := defaultTrial(t)
	config.Here, config.Regions, config.Transport = "r1", map[string]string{"r1": "https://r1.example", "r2": "https://r2.example"}, s
	config.Caller = func(*http.Request) (string, error) { return "ann", nil }
	config.Home = func(context.Context, string) (string, error) { return "r2", nil }
	router, err := region.New(config)
	if err != nil {
		return err
	}

	s.count("deliveries") // so that this one is not the first
	w := httptest.NewRecorder()
	router.Handler(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", strings.NewReader("tea")))
	apptest.Equal(t, "status from the home Region", w.Code, http.StatusOK)
	return nil
}

// oneEntry is both sides of a reconciliation.
type oneEntry struct {
	reconcile.Ledger
	at time.Time
}

func (o oneEntry) List(_ context.Context, from, to time.Time, _ string) ([]reconcile.Entry, string, error) {
	if o.at.Before(from) || o.at.After(to) {
		return nil, "", nil
	}
	return []reconcile.Entry{{Reference: "pay_1", Ref: "ch_1", State: retrytype.StateSucceeded, At: o.at}}, "", nil
}

func useReconciliation(t *testing.T, config reconcile.Config) error {
	side := oneEntry{at: time.Now()}
	report, err := reconcile.Run(t.Context(), side, side, side.at, side.at.Add(time.Hour), config)
	if err == nil && (report.Remote != 1 || len(report.Differences) > 0) {
		t.Errorf("got %+v, want one entry and no difference", report)
	}
	return err
}

func usePayments(t *testing.T, config app.Config) error {
	processor, err := pspemulator.New(t.Context(), pspemulator.Config{})
	must(t, err)
	phones, err := pushemulator.New(t.Context(), pushemulator.Config{})
	must(t, err)
	queue, err := queuememory.New(clock.System(), queuememory.Config{})
	must(t, err)

	config.API.Authenticate = func(string) (string, bool) { return "u1", true }
	deps := payments.Deps{DB: memory.New(), Queue: queue, PSP: processor.Client(), Push: phones, Logger: slog.New(slog.DiscardHandler)}
	system, err := app.New(deps, config)
	if err != nil {
		return err
	}

	for range 2 {
		const body = `{"order_id":"o1","merchant_id":"m1","amount":3000,"currency":"USD","payment_method":"pm_1"}`
		r, w := httptest.NewRequest(http.MethodPost, "/payments", strings.NewReader(body)), httptest.NewRecorder()
		r.Header.Set("Authorization", "Bearer secret")
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Idempotency-Key", "3f2b8c1e-7a4d-4e9b-b6a0-5c1d2e3f4a5b")
		if system.Handler().ServeHTTP(w, r); w.Code != http.StatusCreated {
			t.Errorf("got %d %s, want 201", w.Code, w.Body)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		must(t, system.Run(ctx))
		cancel()
	}
	apptest.Equal(t, "charges", len(processor.Charges()), 1)
	apptest.Equal(t, "notifications", phones.Totals().Shown, 1)
	return nil
}
