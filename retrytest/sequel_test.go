package retrytest_test

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// checkout charges and then publishes an event.
type checkout struct {
	repeat         retryproof.Repeat
	keyLifetime    time.Duration // at the provider
	publishAfterDo bool
	alwaysRetries  bool

	mu       sync.Mutex
	firstUse map[string]time.Time
	counts   retrytest.Counts
}

func (c *checkout) charge(key string, now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.firstUse[key]) >= c.keyLifetime {
		c.firstUse[key] = now
		c.counts["charges"]++
	}
	return nil
}

func (c *checkout) count() retrytest.Counts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

func (c *checkout) start(p *process) (http.Handler, error) {
	publish := func(ctx context.Context, tx store.DB) (bool, error) {
		return true, p.Client.Publish(ctx, tx, retryproof.Event{Type: "paid"})
	}
	op := retryproof.Operation[store.DB, int, bool, bool]{
		Repeat: c.repeat,
		Call: func(ctx context.Context, key string, _ int) (bool, error) {
			return true, p.Call(ctx, "charge", func() error { return c.charge(key, p.Now()) })
		},
	}
	if !c.publishAfterDo {
		op.Commit = func(ctx context.Context, tx store.DB, _ int, _ bool) (bool, error) { return publish(ctx, tx) }
	}
	runner, err := retryproof.Define(p.Client, "charge", op)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scope := retrytype.Scope{Key: retrytype.Key(r.Header.Get("Idempotency-Key"))}
		_, err := runner.Do(r.Context(), scope, 1)
		if err == nil && c.publishAfterDo {
			scope.Endpoint = "publish"
			_, err = retryproof.Once(r.Context(), p.Client, scope, 1, publish)
		}
		if err != nil {
			idempotency.ProblemOf(err).Write(w)
		}
	}), err
}

func TestRun_LateOrMissingRetry(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	safe := retryproof.Within(23 * time.Hour)

	for name, test := range map[string]struct {
		app  *checkout
		want string // empty if the case passes
	}{
		"correct":             {&checkout{repeat: safe, keyLifetime: day}, ""},
		"work after Do":       {&checkout{repeat: safe, keyLifetime: day, publishAfterDo: true}, "half done"},
		"sender never stops":  {&checkout{repeat: safe, keyLifetime: day, publishAfterDo: true, alwaysRetries: true}, ""},
		"window outlasts key": {&checkout{repeat: retryproof.Within(7 * day), keyLifetime: day}, "until the next day"},
		"copies are allowed":  {&checkout{repeat: retryproof.UpTo(2)}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			app := test.app
			app.firstUse, app.counts = map[string]time.Time{}, retrytest.Counts{"charges": 0}

			got := run(t, testCase{
				Start:   app.start,
				Request: func(string) *http.Request { return httptest.NewRequest(http.MethodPost, "/", http.NoBody) },
				Count:   app.count,
				Want:    retrytest.Counts{"event:paid": 1},

				ClientAlwaysRetries: app.alwaysRetries,
			})
			if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
				t.Errorf("want %q, got:\n%s", test.want, got)
			}
		})
	}
}
