package idempotency_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// orders is a service whose whole effect is in its own database.
type orders struct {
	t    *testing.T
	db   *memory.Store
	keys *idempotency.Keys[store.DB]
}

func newOrders(t *testing.T) *orders {
	t.Helper()
	db := memory.New()
	keys, err := idempotency.New(db, idempotency.Config{Log: slog.New(slog.DiscardHandler),
		Caller: func(*http.Request) (string, error) { return "ann", nil }})
	if err != nil {
		t.Fatal(err)
	}
	return &orders{t: t, db: db, keys: keys}
}

type txHandler = func(http.ResponseWriter, *http.Request, store.DB) error

func (o *orders) post(key string, handle txHandler) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader(`{"amount":3000}`))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Idempotency-Key", key)
	w := httptest.NewRecorder()
	o.keys.Tx(handle).ServeHTTP(w, r)
	return w
}

// order writes a row, an event and an answer.
func (o *orders) order(w http.ResponseWriter, r *http.Request, tx store.DB) error {
	if err := o.keys.Publish(r.Context(), tx, retryproof.Event{ID: "placed", Group: "g", Body: []byte(`{}`)}); err != nil {
		return err
	}
	w.WriteHeader(http.StatusCreated)
	_, err := io.WriteString(w, `{"id":1}`)
	return err
}

func (o *orders) events() int { return o.rows("outbox") }

// rows counts those of the tables whose names contain a text.
func (o *orders) rows(in string) int {
	o.t.Helper()
	n := 0
	for _, table := range idempotency.Tables() {
		if !strings.Contains(table.Name, in) {
			continue
		}
		rows, err := o.db.List(context.Background(), store.List{Table: table, Limit: 100})
		if err != nil {
			o.t.Fatal(err)
		}
		n += len(rows)
	}
	return n
}

func checkAnswer(t *testing.T, w *httptest.ResponseRecorder, status int, replayed string) {
	t.Helper()
	if got := w.Code; got != status {
		t.Errorf("status: got %d, want %d; body %s", got, status, w.Body)
	}
	if got := w.Header().Get("Idempotency-Replayed"); got != replayed {
		t.Errorf("replayed: got %q, want %q", got, replayed)
	}
}

func TestRowsEventsAndTheAnswerCommitTogether(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	first := o.post("k1", o.order)
	checkAnswer(t, first, http.StatusCreated, "")
	again := o.post("k1", func(http.ResponseWriter, *http.Request, store.DB) error { t.Error("it ran twice"); return nil })
	checkAnswer(t, again, http.StatusCreated, "true")
	if got, want := again.Body.String(), first.Body.String(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, want := o.events(), 1; got != want {
		t.Errorf("events: got %d, want %d", got, want)
	}
}

func TestAKeyIsOneRowUntilItsAnswerExpires(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	done := func(w http.ResponseWriter, _ *http.Request, _ store.DB) error {
		w.WriteHeader(http.StatusCreated)
		return nil
	}
	checkAnswer(t, o.post("k1", done), http.StatusCreated, "")
	if got, want := o.rows(""), 1; got != want {
		t.Errorf("rows: got %d, want %d", got, want)
	}
	later := time.Now().Add(31 * 24 * time.Hour)
	if n, err := (store.Pruner{DB: o.db, Tables: idempotency.Tables()}).Prune(t.Context(), later); n != 1 || err != nil {
		t.Errorf("pruned: got %d, %v, want 1", n, err)
	}
	if got, want := o.rows(""), 0; got != want {
		t.Errorf("rows afterwards: got %d, want %d", got, want)
	}
}

func TestWhatFailsIsRolledBackAndTheSameKeyRunsAgain(t *testing.T) {
	t.Parallel()
	fails := map[string]struct {
		status int
		end    func(http.ResponseWriter) error
	}{
		"an error":               {503, func(http.ResponseWriter) error { return errors.New("no such column") }},
		"a 500":                  {500, func(w http.ResponseWriter) error { w.WriteHeader(500); return nil }},
		"a 429":                  {429, func(w http.ResponseWriter) error { w.WriteHeader(429); return nil }},
		"an error with a status": {404, func(w http.ResponseWriter) error { w.WriteHeader(404); return errors.New("no such cart") }},
	}
	for name, f := range fails { // order: each by itself
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOrders(t)
			w := o.post("k1", func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
				if err := o.keys.Publish(r.Context(), tx, retryproof.Event{ID: "lost", Group: "g"}); err != nil {
					t.Error(err)
				}
				return f.end(w)
			})
			checkAnswer(t, w, f.status, "")
			if got, want := o.events(), 0; got != want {
				t.Errorf("events: got %d, want %d", got, want)
			}
			checkAnswer(t, o.post("k1", o.order), http.StatusCreated, "")
		})
	}
}

func TestAFinalRefusalOfAHandlerIsKept(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	sold := func(w http.ResponseWriter, _ *http.Request, _ store.DB) error {
		w.WriteHeader(http.StatusConflict)
		return nil
	}
	checkAnswer(t, o.post("k1", sold), http.StatusConflict, "")
	checkAnswer(t, o.post("k1", o.order), http.StatusConflict, "true")
}

func TestWhatWasAcceptedIsCommitted(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	accept := func(w http.ResponseWriter, _ *http.Request, _ store.DB) error {
		w.WriteHeader(http.StatusAccepted)
		return nil
	}
	checkAnswer(t, o.post("k1", accept), http.StatusAccepted, "")
	checkAnswer(t, o.post("k1", o.order), http.StatusAccepted, "true")
}

func TestARepeatMeanwhileIsToldSoAtOnce(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	w := o.post("k1", func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
		checkAnswer(t, o.post("k1", o.order), http.StatusConflict, "")
		return o.order(w, r, tx)
	})
	checkAnswer(t, w, http.StatusCreated, "")
}

func TestNobodyOutsideIsAskedInATransaction(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	defer func() {
		err, _ := recover().(error)
		if got, want := retryproof.CodeOf(err), retryproof.CodePermanent; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		checkAnswer(t, o.post("k1", o.order), http.StatusCreated, "")
	}()
	o.post("k1", func(_ http.ResponseWriter, r *http.Request, _ store.DB) error {
		effect.FromContext(r.Context()).Key("charge")
		return nil
	})
}

func TestOfManyCopiesOneRuns(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	var all sync.WaitGroup
	for range 20 {
		all.Go(func() {
			if w := o.post("k1", o.order); w.Code != http.StatusCreated && w.Code != http.StatusConflict {
				t.Errorf("got %d %s", w.Code, w.Body)
			}
		})
	}
	all.Wait()
	if got, want := o.events(), 1; got != want {
		t.Errorf("events: got %d, want %d", got, want)
	}
}

func TestWrongRelayIsRefusedBeforeAnythingRuns(t *testing.T) {
	t.Parallel()
	_, err := idempotency.New(memory.New(), idempotency.Config{Caller: bearer, Relay: outbox.Config{Lease: time.Second}})
	if want := "Lease > SendTimeout"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestTx_SuccessStatusImpliesCommit(t *testing.T) {
	t.Parallel()
	for status := 200; status < 400; status++ {
		o := newOrders(t)
		w := o.post("k", func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
			w.WriteHeader(status)
			return o.keys.Publish(r.Context(), tx, retryproof.Event{})
		})
		if w.Code != status || o.events() != 1 {
			t.Errorf("status %d: client got %d and %d events were committed, want 1", status, w.Code, o.events())
		}
	}
}
