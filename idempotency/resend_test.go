package idempotency_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store/memory"
)

func TestMiddleware_LooksUpAFailureThatMayFollowAResend(t *testing.T) {
	t.Parallel()
	tests := []struct {
		usesKey, trusted bool
		want             int
	}{
		{usesKey: true, want: http.StatusCreated},
		{usesKey: true, trusted: true, want: http.StatusConflict},
		{want: http.StatusConflict},
	}
	for _, tt := range tests {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		keys := idempotency.New(client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
		middleware, err := keys.Middleware("pay", idempotency.External{
			Repeat:          retryproof.Within(time.Hour),
			TrustRejections: tt.trusted,
			Lookup: func(context.Context, string, string) (*idempotency.Response, error) {
				return &idempotency.Response{Status: http.StatusCreated}, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		route := middleware.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tt.usesKey {
				idempotency.DerivedKey(r.Context())
			}
			w.WriteHeader(http.StatusConflict)
		}))

		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", http.NoBody)
		r.Header.Set(idempotency.HeaderKey, "k1")
		route.ServeHTTP(w, r)
		if w.Code != tt.want {
			t.Errorf("%+v: got the status %d", tt, w.Code)
		}
	}
}

func TestMiddleware_WeighsRejectionByRequestsSeen(t *testing.T) {
	t.Parallel()
	provider := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(provider.Close)

	never, within := retryproof.Never(), retryproof.Within(time.Hour)
	tests := []struct {
		repeat   retryproof.Repeat
		requests int
		reported error
		trusted  bool
	}{
		{within, 0, retryproof.Throttled(0), false},
		{within, 1, retryproof.Throttled(0), true},
		{never, 2, retryproof.Throttled(0), false},
		{never, 1, &retryproof.Failure{}, true},
		{never, 2, &retryproof.Failure{}, false},
	}
	for _, tt := range tests {
		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		keys := idempotency.New(client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
		middleware, err := keys.Middleware("pay", idempotency.External{Repeat: tt.repeat})
		if err != nil {
			t.Fatal(err)
		}
		route := middleware.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			idempotency.DerivedKey(r.Context())
			for range tt.requests {
				request, _ := http.NewRequestWithContext(r.Context(), http.MethodPost, provider.URL, nil)
				if response, err := provider.Client().Do(request); err == nil {
					_ = response.Body.Close()
				}
			}
			idempotency.Report(r.Context(), tt.reported)
			w.WriteHeader(http.StatusTeapot)
		}))

		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", http.NoBody)
		r.Header.Set(idempotency.HeaderKey, "k1")
		route.ServeHTTP(w, r)
		if delivered := w.Code == http.StatusTeapot; delivered != tt.trusted {
			t.Errorf("%+v: got the status %d", tt, w.Code)
		}
	}
}

// The handler's response may only describe the provider's objection to its SDK's resend.
func TestMiddleware_StoresTheLookupsFailureIfTheHandlersMayFollowAResend(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		reference    string
		status, want int
	}{
		"bad gateway":      {status: 502, want: 410},
		"rate limit":       {status: 429, want: 410},
		"decline":          {status: 402, want: 402},
		"decline as 422":   {status: 422, want: 422},
		"RPC or GraphQL":   {status: 200, want: 200},
		"form's redirect":  {status: 303, want: 303},
		"with a reference": {reference: "ch_1", status: 400, want: 400},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			external := idempotency.External{
				Repeat: retryproof.Within(time.Hour),
				Lookup: func(context.Context, string, string) (*idempotency.Response, error) {
					return &idempotency.Response{Status: http.StatusGone}, nil
				},
			}
			w := newExternal(t, external, func(rw http.ResponseWriter, r *http.Request) {
				idempotency.DerivedKey(r.Context())
				idempotency.Report(r.Context(), &retryproof.Failure{Code: "conflict", Reference: tc.reference})
				rw.WriteHeader(tc.status)
			})

			wantStored(t, w.send(req{key: "K1"}), tc.want, false)
			wantStored(t, w.send(req{key: "K1"}), tc.want, true)
			w.wantRuns(1)
		})
	}
}
