package main

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// sharedProviders holds what installations share: a payment provider, a queue and a push provider.
type sharedProviders struct {
	t      *testing.T
	clock  *clocktest.Clock
	core   *pspemulator.Core
	queue  *queuememory.Queue
	phones *pushemulator.Emulator
	hooks  []signed
}

type signed struct{ payload, signature string }

// Deliver buffers a webhook for delivery to every installation.
func (m *sharedProviders) Deliver(_ context.Context, payload []byte, signature string) error {
	m.hooks = append(m.hooks, signed{string(payload), signature})
	return nil
}

func newSharedProviders(t *testing.T) *sharedProviders {
	t.Helper()
	m := &sharedProviders{t: t, clock: clocktest.New(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC))}
	var errs [3]error
	m.core, errs[0] = pspemulator.New(t.Context(), pspemulator.Config{Clock: m.clock, Deliverer: m})
	m.queue, errs[1] = queuememory.New(m.clock, queuememory.Config{})
	m.phones, errs[2] = pushemulator.New(t.Context(), pushemulator.Config{Clock: m.clock})
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}

	return m
}

// shop is one installation of the payment service.
type shop struct {
	*sharedProviders
	system *app.App
	logs   strings.Builder
}

func (m *sharedProviders) shop(db store.DB) *shop {
	m.t.Helper()
	s := &shop{sharedProviders: m}
	var err error
	s.system, err = app.New(payments.Deps{
		DB:     db,
		Queue:  m.queue,
		PSP:    m.core.Client(),
		Lister: m.core.Client(),
		Push:   m.phones,
		Clock:  m.clock,
		Logger: slog.New(slog.NewTextHandler(&s.logs, nil)),
	}, app.Config{API: httpapi.Config{
		Authenticate: func(token string) (string, bool) { return token, true },
		Operator:     func(token string) (string, bool) { return token, token == "olga" },
		BuyerRefunds: time.Hour,
	}})
	if err != nil {
		m.t.Fatal(err)
	}

	return s
}

func (s *shop) request(method, path, token, body string) (int, string) {
	s.t.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Idempotency-Key", "order-42-tap")
	w := httptest.NewRecorder()
	s.system.Handler().ServeHTTP(w, r)
	text, _ := io.ReadAll(w.Result().Body)
	return w.Code, string(text)
}

// pay pays for order 42 with a fixed key and returns the payment's path.
func (s *shop) pay() string {
	s.t.Helper()
	code, body := s.request(http.MethodPost, "/payments", "u1",
		`{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`)
	_, id, _ := strings.Cut(body, `"id":"`)
	id, _, ok := strings.Cut(id, `"`)
	if code != http.StatusCreated || !ok {
		s.t.Fatalf("got %d %s, want 201", code, body)
	}
	return "/payments/" + id
}

func (s *shop) want(path, token, part string) {
	s.t.Helper()
	if code, body := s.request(http.MethodGet, path, token, ""); code != http.StatusOK ||
		!strings.Contains(body, part) {
		s.t.Errorf("%s: got %d %s, want %s", path, code, body, part)
	}
}

// deliverWebhooks sends the buffered webhooks to each shop and returns the response statuses.
func (m *sharedProviders) deliverWebhooks(shops ...*shop) (codes []int) {
	m.t.Helper()
	if _, err := m.core.RunOnce(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}

	for _, h := range m.hooks {
		for _, s := range shops {
			r := httptest.NewRequest(http.MethodPost, "/webhooks/psp", strings.NewReader(h.payload))
			r.Header.Set(pspemulator.SignatureHeader, h.signature)
			w := httptest.NewRecorder()
			s.system.Handler().ServeHTTP(w, r)
			codes = append(codes, w.Code)
		}
	}

	m.hooks = nil
	return codes
}

// sameID is a random source that always yields the same installation ID.
type sameID struct{}

func (sameID) Uint64() uint64 { return 1 }

// onEveryStore runs f for each driver. Its callback opens an empty database with an ID drawn from
// r.
func onEveryStore(t *testing.T, f func(t *testing.T, ledger func(r entropy.Source) store.DB)) {
	t.Parallel()
	for name, open := range map[string]func(t *testing.T, r entropy.Source) (store.DB, func() error, error){
		"memory": func(_ *testing.T, r entropy.Source) (store.DB, func() error, error) {
			return memory.NewFrom(r), func() error { return nil }, nil
		},
		"sqlite": func(t *testing.T, r entropy.Source) (store.DB, func() error, error) {
			s, err := sqlite.Open(t.Context(), sqlite.Config{
				Path:    filepath.Join(t.TempDir(), "ledger.db"),
				Tables:  app.Tables(),
				Migrate: true,
				Rand:    r,
			})
			if err != nil {
				return nil, nil, err
			}
			return s, s.Close, nil
		},
		"postgres": func(t *testing.T, r entropy.Source) (store.DB, func() error, error) {
			s, err := postgres.Open(t.Context(), postgres.Config{
				URL:     testservice.FreshPostgres(t),
				Tables:  app.Tables(),
				Migrate: true,
				Rand:    r,
			})
			if err != nil {
				return nil, nil, err
			}
			return s, s.Close, nil
		},
	} {
		t.Run("store="+name, func(t *testing.T) {
			t.Parallel()
			f(t, func(r entropy.Source) store.DB {
				db, closeStore, err := open(t, r)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = closeStore() })
				return db
			})
		})
	}
}

// The same buyer, key and order in two installations are two payments, also for the providers.
func TestInstallations_ShareProviderAndQueue(t *testing.T) {
	onEveryStore(t, func(t *testing.T, ledger func(entropy.Source) store.DB) {
		m := newSharedProviders(t)
		a, b := m.shop(ledger(entropy.System())), m.shop(ledger(entropy.System()))
		path := a.pay()
		if other := b.pay(); other != path {
			t.Errorf("got %s and %s, want one id inside both", path, other)
		}
		if n := len(m.core.Charges()); n != 2 {
			t.Errorf("got %d charges, want each buyer's card charged", n)
		}

		if got := m.deliverWebhooks(a, b); len(got) != 4 || got[0]+got[1] != 404 || got[2]+got[3] != 404 {
			t.Errorf("got %v, want each webhook applied by its installation (200) and ignored by the other (204)",
				got)
		}

		for range 60 { // a message received by the wrong installation is redelivered after a delay
			for _, s := range []*shop{a, b} {
				_, _ = s.system.RelayOnce(t.Context(), 0)
				_, _ = s.system.WorkOnce(t.Context())
				_, _ = s.system.NotifyOnce(t.Context())
			}
			m.clock.Advance(time.Second)
		}

		for _, s := range []*shop{a, b} {
			s.want("/merchants/m1/balance", "olga", `"balance":3000`)
		}

		if got := m.phones.Totals().Shown; got != 2 {
			t.Errorf("got %d notifications, want both", got)
		}
		if code, body := a.request(http.MethodPost, path+"/refunds", "u1", `{"amount":3000}`); code != http.StatusCreated {
			t.Errorf("refund: got %d %s, want 201", code, body)
		}

		a.want(path, "u1", `"refunded":3000`)
		if _, body := b.request(http.MethodGet, path, "u1", ""); strings.Contains(body, "refunded") ||
			len(m.core.Refunds()) != 1 {
			t.Errorf("got %s and %d refunds, want one refund, of the other", body, len(m.core.Refunds()))
		}

		r, err := b.system.Repair.Reconcile(t.Context(), "operator", m.clock.Now().Add(-time.Hour),
			m.clock.Now().Add(time.Hour), reconcile.Config{})
		if err != nil || r.Payments.Open() || r.Refunds.Open() || r.OtherInstallations != 2 {
			t.Errorf("got %+v, %v, want no difference, and the other's charge and refund left out", r, err)
		}
	})
}

// A restored database keeps its installation ID, so retries are still deduplicated by the provider,
// and charges made since the backup are reported to an operator if they cannot be rebuilt. This
// backup predates the key that would decrypt them.
func TestInstallations_RestoreFromBackupIsDetected(t *testing.T) {
	onEveryStore(t, func(t *testing.T, ledger func(entropy.Source) store.DB) {
		m := newSharedProviders(t)
		path := m.shop(ledger(sameID{})).pay()
		back := m.shop(ledger(sameID{})) // an older backup
		if got := m.deliverWebhooks(back); len(got) != 1 || got[0] != http.StatusServiceUnavailable {
			t.Errorf("got %v, want 503: the webhook is this installation's, and is to be redelivered", got)
		}

		for range 2 {
			m.clock.Advance(10 * time.Second) // the check waits for the calls in flight
			if _, err := back.system.Repair.CompareOnce(t.Context()); err != nil {
				t.Fatal(err)
			}
		}

		if got := strings.Count(back.logs.String(), "is not in the database"); got != 1 {
			t.Errorf("warning logged %d times, want once:\n%s", got, back.logs.String())
		}

		id := strings.TrimPrefix(path, "/payments/")
		ops := admin.New(back.system.Client())
		if got, err := ops.Conflicts(t.Context(), admin.Filter{Contains: id}); len(got.Items) != 1 {
			t.Errorf("got %+v, %v, want the charge that has no local record", got, err)
		}
		if back.pay() != path || len(m.core.Charges()) != 1 {
			t.Errorf("got %d charges, want the retry to reuse the first", len(m.core.Charges()))
		}
		dismiss := admin.Command{Kind: admin.Dismiss, Targets: []string{id}, Actor: "olga", Reason: "reviewed"}
		if got, err := ops.Submit(t.Context(), dismiss); err != nil || got[0].Status != admin.Done {
			t.Errorf("got %+v, %v, want it dismissed", got, err)
		}

		if _, err := back.system.Repair.CompareOnce(t.Context()); err != nil {
			t.Fatal(err)
		}

		if got, err := ops.Conflicts(t.Context(), admin.Filter{}); err != nil || len(got.Items) != 0 {
			t.Errorf("got %+v, %v, want no conflict", got, err)
		}
	})
}
