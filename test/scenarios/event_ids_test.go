package scenarios

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestEventID_IgnoresTheSpellingOfARetry(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	var latest string
	a.Must(a.Subscribe("ids", func(_ context.Context, _ store.DB, m retryproof.Message) error {
		latest = m.ID
		return nil
	}))
	a.DrainFor(time.Second)

	keys := idempotency.New(a.Client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	mux := http.NewServeMux()
	mux.Handle("POST /orders", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
		w.WriteHeader(http.StatusCreated)
		return a.Publish(r.Context(), tx, retryproof.Event{Type: "order.placed"})
	}))

	orderAndLose := func(body string) (eventID string) {
		rewind := a.Snapshot()
		defer rewind()

		request := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader(body))
		request.Header.Set("Idempotency-Key", "8e03978e-40d5-43e8-bc93-6894a57f9324")
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, request)
		apptest.Equal(t, "status", response.Code, http.StatusCreated)

		latest = ""
		a.DrainFor(5 * time.Second)
		apptest.Equal(t, "delivered", latest != "", true)
		return latest
	}

	first := orderAndLose(`{"item":"tea","count":1}`)
	apptest.Equal(t, "ID of the retry", orderAndLose(`{"count": 1, "item": "tea"}`), first)
	apptest.Equal(t, "another order shares it", orderAndLose(`{"item":"tea","count":2}`) == first, false)
}

func TestEventID_WarnsOnceIfOnlyPositionTellsEventsApart(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		events   []retryproof.Event
		warnings int
	}{
		"one of each type": {[]retryproof.Event{{Type: "a"}, {Type: "b"}}, 0},
		"with IDs":         {[]retryproof.Event{{Type: "a", ID: "1"}, {Type: "a", ID: "2"}}, 0},
		"without IDs":      {[]retryproof.Event{{Type: "a"}, {Type: "a"}, {Type: "a"}}, 1},
	} {
		a := apptest.NewApp(t)
		_, err := retryproof.Once(t.Context(), a.Client, apptest.Scope, 1, func(ctx context.Context, tx store.DB) (int, error) {
			return 1, a.Publish(ctx, tx, test.events...)
		})
		a.Must(err)
		apptest.Equal(t, name, strings.Count(a.Logs.String(), "Event.ID"), test.warnings)
	}
}
