package client_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestLog_AddedInputFieldIsQuietUntilItLasts(t *testing.T) {
	t.Parallel()
	type oldEmail struct{ To string }
	type newEmail struct{ To, Language string }
	web := apptest.NewApp(t)
	mail, err := retryproof.DefineJob(web.Client, "mail", func(context.Context, newEmail) error { return nil })
	web.Must(err)
	web.Must(web.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(mail.Start(ctx, tx, newEmail{"ann", "fr"}))
	}))

	old := web.Replica()
	old.Must(apptest.ErrOf(retryproof.DefineJob(old.Client, "mail", func(context.Context, oldEmail) error { return nil })))
	old.WantStep("manifest", 0)
	stepFor(old, "recover:mail", 4*time.Minute)
	apptest.Equal(t, "log during the deploy", old.Logs.String(), "")
	stepFor(old, "recover:mail", 10*time.Minute)
	apptest.Equal(t, "errors later", logLines(old, "level=ERROR", "Language"), 1)
}

func TestLog_AddedEventTypeIsQuietUntilItIsDeadLettered(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		a.Must(a.Subscribe("mail", func(context.Context, store.DB, retryproof.Message) error { return retryproof.ErrUnknownType }))
		a.Background()
		a.Must(a.PublishInTx(nil, retryproof.Event{Type: "refunded"}))

		a.Pass(time.Minute)
		apptest.Equal(t, "log during the deploy", a.Logs.String(), "")
		a.Pass(20 * time.Minute)
		apptest.Equal(t, "errors later", logLines(a, "level=ERROR", "refunded"), 1)
	})
}

func TestLog_CountsEveryFinalFailure(t *testing.T) {
	t.Parallel()
	for _, stopAfter := range []time.Duration{30 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			a := apptest.NewApp(t, apptest.SystemClock)
			mail := defineNumbered(a, nil, func(context.Context, int) error { return errBounced })
			a.Must(a.Subscribe("bill", func(context.Context, store.DB, retryproof.Message) error { return errBounced }))
			ctx, stop := context.WithTimeout(t.Context(), stopAfter)
			ended := make(chan error)
			go func() { ended <- a.Client.Run(ctx) }()
			synctest.Wait()

			for n := range 30 {
				mail.start(ctx, "shop", n)
				a.Must(a.PublishInTx(nil, retryproof.Event{Type: "paid", Group: strconv.Itoa(n)}))
			}
			a.Pass(3 * time.Minute)
			apptest.Equal(t, "failed jobs with a line", logLines(a, "needs_review"), 5)
			apptest.Equal(t, "counts of the other jobs", logLines(a, "operation=mail", "omitted=25"), 1)
			apptest.Equal(t, "counts of the other dead letters", logLines(a, "level=ERROR", "omitted=25"), 1)
			stop()
			a.Must(<-ended)
		})
	}
}

func TestLog_ScheduleRecoversOnlyBySucceeding(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := apptest.NewApp(t, apptest.SystemClock)
		var fixed atomic.Bool
		a.Must(a.Every("report", retryproof.Interval(time.Minute), func(context.Context, store.DB, time.Time) error {
			if fixed.Load() {
				return nil
			}
			return apptest.ErrBoom
		}))
		a.Background()

		a.Pass(20 * time.Minute)
		apptest.Equal(t, "recoveries while it fails", logLines(a, "after_failures"), 0)
		apptest.Equal(t, "the warning repeats", logLines(a, "level=WARN", "boom") > 1, true)
		fixed.Store(true)
		a.Pass(13 * time.Minute)
		apptest.Equal(t, "recoveries after the fix", logLines(a, "after_failures"), 1)
	})
}

// postRepeatedly sends one request 20 times to a route whose call times out, and expects 503.
func postRepeatedly(a *apptest.App) {
	pay, err := retryproof.Define(a.Client, "pay", apptest.IntOperation{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, int) (int, error) { return 0, context.DeadlineExceeded },
	})
	a.Must(err)
	keys := idempotency.New(a.Client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	handler := idempotency.Serve(keys, pay, func(_ *http.Request, _ retryproof.Scope, in int) (int, error) { return in, nil })

	for range 20 {
		r := httptest.NewRequest(http.MethodPost, "/pay", strings.NewReader("1"))
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Idempotency-Key", "k1")
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		apptest.Equal(a, "status", w.Code, http.StatusServiceUnavailable)
	}
}

func TestLog_PollsOfAnUnknownOutcomeAreQuiet(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	postRepeatedly(a)
	apptest.Equal(t, "lines about requests", logLines(a, "path=/pay"), 1)
}

func TestLog_RejectedReleaseIsReportedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := apptest.NewApp(t, apptest.SystemClock)
		old.Must(apptest.ErrOf(apptest.Counted(old, "charge", new(1), apptest.IntOperation{}).Do(t.Context(), apptest.Scope, 1)))

		a := old.Replica(apptest.SystemClock)
		a.Must(a.Subscribe("bill", func(context.Context, store.DB, retryproof.Message) error { return nil }))
		a.Must(a.Every("report", retryproof.Interval(time.Hour), func(context.Context, store.DB, time.Time) error { return nil }))
		postRepeatedly(a)
		a.WantUnsafe(a.Client.Run(t.Context()), "RenamedFrom")
		apptest.Equal(t, "readiness", readiness(a), http.StatusServiceUnavailable)
		apptest.Equal(t, "lines", logLines(a, "RenamedFrom"), 1)
	})
}
