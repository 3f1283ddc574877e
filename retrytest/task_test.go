package retrytest_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/retrytest"
)

// exportCase accepts orders, and exports them in a task of the application to a provider that ignores
// duplicates. The task first calls before, and fails if that does.
func exportCase(before func() error) testCase {
	var mu sync.Mutex
	pending, exported := "", map[string]bool{}
	locked := func(f func()) {
		mu.Lock()
		defer mu.Unlock()
		f()
	}

	start := func(p *process) (http.Handler, error) {
		export := func(ctx context.Context) (int, error) {
			if err := before(); err != nil {
				return 0, err
			}

			var order string
			locked(func() { order = pending })
			if order == "" {
				return 0, nil
			}
			err := p.Call(ctx, "export", func() error {
				locked(func() { exported[order] = true })
				return nil
			})
			if err != nil {
				return 0, err
			}
			locked(func() { pending = "" })
			return 1, nil
		}

		accept := func(_ http.ResponseWriter, r *http.Request) {
			locked(func() { pending = r.Header.Get("Idempotency-Key") })
		}
		return http.HandlerFunc(accept), extend.AddTask(p.Client, extend.Task{Name: "export", RunOnce: export})
	}

	return testCase{
		Start:   start,
		Request: func(string) *http.Request { return httptest.NewRequest(http.MethodPost, "/", http.NoBody) },
		Count: func() (counts retrytest.Counts) {
			locked(func() { counts = retrytest.Counts{"exports": int64(len(exported))} })
			return counts
		},
	}
}

func TestRun_RetriesAFailedTask(t *testing.T) {
	t.Parallel()
	if got := run(t, exportCase(func() error { return nil })); got != "" {
		t.Errorf("a correct task got the report:\n%s", got)
	}
}

func TestRun_ReportsTheMissingEffectOfATaskThatAlwaysFails(t *testing.T) {
	t.Parallel()
	got := run(t, exportCase(func() error { return errors.New("no such table") }))
	if !strings.Contains(got, `"exports" changed by 0`) || !strings.Contains(got, "no such table") {
		t.Errorf("want a report with the missing export and the task's error, got:\n%s", got)
	}
}

func TestRun_IgnoresAFailingTaskThatAffectsNoTotal(t *testing.T) {
	t.Parallel()
	c := exportCase(func() error { return nil })
	start := c.Start
	c.Start = func(p *process) (http.Handler, error) {
		fail := func(context.Context) (int, error) { return 0, errors.New("no metrics server") }
		handler, err := start(p)
		return handler, errors.Join(err, extend.AddTask(p.Client, extend.Task{Name: "metrics", RunOnce: fail}))
	}

	if got := run(t, c); got != "" {
		t.Errorf("got the report:\n%s", got)
	}
}
