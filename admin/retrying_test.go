package admin_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/webhook"
)

// The web release has added a field that the worker's release lacks.
type (
	oldOrder struct{ Item string }
	newOrder struct{ Item, Coupon string }
)

// A starter starts work in the transaction tx.
type starter func(ctx context.Context, tx store.DB, opts ...retryproof.StartOption) error

func defineRefund[In any](a *apptest.App, input In, call func() error) starter {
	refund := must(retryproof.Define(a.Client, "refund", retryproof.Operation[store.DB, In, int, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call:      func(context.Context, string, In) (int, error) { return 0, call() },
	}))
	return func(ctx context.Context, tx store.DB, opts ...retryproof.StartOption) error {
		return apptest.ErrOf(refund.Start(ctx, tx, apptest.Scope, input, opts...))
	}
}

func defineReceipt[In any](a *apptest.App, input In, call func() error) starter {
	job := must(retryproof.DefineJob(a.Client, "receipt", func(context.Context, In) error { return call() }))
	return func(ctx context.Context, tx store.DB, opts ...retryproof.StartOption) error {
		return apptest.ErrOf(job.Start(ctx, tx, input, opts...))
	}
}

func defineCheckout[In any](a *apptest.App, input In, call func() error) starter {
	checkout := must(saga.Define(a.Client, "checkout", saga.Call("ship", saga.Operation[store.DB, In, int]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call:      func(context.Context, string, In) (int, error) { return 0, call() },
	})))
	return func(ctx context.Context, tx store.DB, _ ...retryproof.StartOption) error {
		return apptest.ErrOf(checkout.Start(ctx, tx, apptest.Scope, input))
	}
}

func defineWebhooks(a *apptest.App, call func() error) starter {
	endpoint := func(context.Context, string) (webhook.Endpoint, error) { return webhook.Endpoint{}, call() }
	webhooks := must(webhook.New(a.Client, webhook.Config{Endpoint: endpoint}))
	return func(ctx context.Context, tx store.DB, _ ...retryproof.StartOption) error {
		return webhooks.Publish(ctx, tx, retryproof.Event{Type: "paid", Group: "acme", Body: []byte("{}")})
	}
}

func startWork(a *apptest.App, start starter, opts ...retryproof.StartOption) {
	a.Must(a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error { return start(ctx, tx, opts...) }))
}

// workFor runs the worker's tasks once per interval, for the duration d.
func workFor(worker *apptest.App, d, interval time.Duration) {
	for range d / interval {
		for _, task := range worker.Tasks() {
			_, _ = task.RunOnce(worker.Context()) // the work is meant to fail
		}
		worker.Clock.Advance(interval)
	}
}

func statusOf(a *apptest.App) admin.Status { return must(admin.New(a.Client).Status(a.Context())) }

// needsYou reports whether the overview links to retrying work under "Needs attention".
func needsYou(a *apptest.App) bool {
	console := must(admin.New(a.Client).Handler(admin.Config{
		Authorize: func(*http.Request) (string, error) { return "olga", nil },
	}))
	_, needs, _ := strings.Cut(send(console, "GET /", "").Body.String(), `id="needs"`)
	needs, _, _ = strings.Cut(needs, "</ul>")
	return strings.Contains(needs, `href="work?state=retrying&amp;name=`)
}

func TestStatus_AgeOfFailingWorkNeverRestarts(t *testing.T) {
	t.Parallel()
	unavailable := func() error { return retryproof.NoEffect(errTimeout) }
	same := func(define func(*apptest.App) starter) [2]func(*apptest.App) starter {
		return [2]func(*apptest.App) starter{define, define}
	}
	added := newOrder{Item: "tea", Coupon: "free"}

	for name, releases := range map[string][2]func(*apptest.App) starter{
		"operation": same(func(a *apptest.App) starter { return defineRefund(a, added, unavailable) }),
		"job":       same(func(a *apptest.App) starter { return defineReceipt(a, added, unavailable) }),
		"saga step": same(func(a *apptest.App) starter { return defineCheckout(a, added, unavailable) }),
		"webhook":   same(func(a *apptest.App) starter { return defineWebhooks(a, unavailable) }),
		"operation in an older worker": {
			func(a *apptest.App) starter { return defineRefund(a, added, nil) },
			func(a *apptest.App) starter { return defineRefund(a, oldOrder{}, nil) },
		},
		"job in an older worker": {
			func(a *apptest.App) starter { return defineReceipt(a, added, nil) },
			func(a *apptest.App) starter { return defineReceipt(a, oldOrder{}, nil) },
		},
		"saga step in an older worker": {
			func(a *apptest.App) starter { return defineCheckout(a, added, nil) },
			func(a *apptest.App) starter { return defineCheckout(a, oldOrder{}, nil) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			web := apptest.NewApp(t)
			startWork(web, releases[0](web))
			restartWorker := func() *apptest.App {
				worker := web.Replica()
				releases[1](worker)
				return worker
			}

			workFor(restartWorker(), 14*time.Minute, 20*time.Second)
			equal(t, "listed after 14 minutes", needsYou(web), false)
			since := statusOf(web).OldestRetryingAt
			if since.IsZero() || since.Sub(apptest.Epoch) > time.Minute {
				t.Fatalf("failing since %v, want the first attempt", since)
			}

			workFor(restartWorker(), 2*time.Minute, 20*time.Second)
			equal(t, "listed after 16 minutes", needsYou(web), true)

			for range 4 {
				worker := restartWorker()
				workFor(worker, 6*time.Hour, 30*time.Minute)
				workFor(worker, time.Minute, time.Minute)
				status := statusOf(web)
				equal(t, "failing since", status.OldestRetryingAt, since)
				equal(t, "also waiting", !status.OldestWaitingAt.IsZero(), false)
				equal(t, "also unknown", status.Unknown, 0)
			}
			equal(t, "listed after a day", needsYou(web), true)
		})
	}
}

func TestStatus_TimeBeforeTheFirstAttemptIsNotFailure(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]retryproof.StartOption{
		"scheduled":    {retryproof.At(apptest.Epoch.Add(day))},
		"in a backlog": nil,
	} {
		a := apptest.NewApp(t)
		startWork(a, defineRefund(a, 1, func() error { return retryproof.NoEffect(errTimeout) }), opts...)
		a.Clock.Advance(day)

		workFor(a, time.Minute, 20*time.Second)
		age := a.Clock.Now().Sub(statusOf(a).OldestRetryingAt)
		equal(t, name+": failing for at most a minute", age <= time.Minute, true)
		equal(t, name+": listed", needsYou(a), false)
	}
}

func TestStatus_OneLongPauseIsNotFailure(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	startWork(a, defineRefund(a, 1, func() error { return retryproof.Throttled(30 * time.Minute) }))

	workFor(a, 20*time.Minute, time.Minute)
	equal(t, "failing after one attempt", statusOf(a).OldestRetryingAt, time.Time{})
	workFor(a, 20*time.Minute, time.Minute)
	equal(t, "failing after two", statusOf(a).OldestRetryingAt, apptest.Epoch)
}

func TestStatus_RescheduledWorkIsNotFailing(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	unavailable := func(context.Context, int) error { return retryproof.NoEffect(errTimeout) }
	job := must(retryproof.DefineJob(a.Client, "receipt", unavailable))
	startWork(a, func(ctx context.Context, tx store.DB, _ ...retryproof.StartOption) error {
		return apptest.ErrOf(job.Start(ctx, tx, 1, retryproof.OncePer(apptest.Scope)))
	})
	workFor(a, time.Second, time.Second)

	tomorrow := apptest.Epoch.Add(day)
	a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return job.Reschedule(ctx, tx, job.ID(apptest.Scope), retryproof.At(tomorrow))
	}))
	workFor(a, time.Hour, 4*time.Minute)
	equal(t, "failing before it is due", statusOf(a).OldestRetryingAt, time.Time{})

	a.Clock.Advance(tomorrow.Sub(a.Clock.Now()))
	workFor(a, time.Minute, 20*time.Second)
	equal(t, "failing since", statusOf(a).OldestRetryingAt, tomorrow)
}

func TestStatus_LongJobIsNotFailingAfterOneDeploy(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	var failing []bool
	startWork(a, defineReceipt(a, 1, func() error {
		failing = append(failing, !statusOf(a).OldestRetryingAt.IsZero())
		return retryproof.NoEffect(context.Canceled)
	}))

	workFor(a, 3*time.Minute, time.Minute)
	equal(t, "failing during each attempt", [3]bool(failing), [3]bool{false, false, true})
}

func TestStatus_UnknownOutcomeIsNotAlsoRetrying(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	startWork(a, defineRefund(a, 1, func() error { return errTimeout }))

	workFor(a, 20*time.Minute, time.Minute)
	status := statusOf(a)
	equal(t, "unknown since", status.OldestUnknownAt, apptest.Epoch)
	equal(t, "failing since", status.OldestRetryingAt, time.Time{})
}

// A message whose error looks like an outage is retried for a day. Meanwhile the subscription handles
// the other groups, so it is neither failing nor stalled.
func TestStatus_OneFailingMessageIsRetrying(t *testing.T) {
	t.Parallel()
	web := apptest.NewApp(t)
	worker := web.Replica()
	cause := retryproof.NoEffect(errTimeout)
	worker.Must(worker.Subscribe("billing", func(_ context.Context, _ store.DB, m retryproof.Message) error {
		if m.Type == "refunded" {
			return cause
		}
		return nil
	}))
	worker.Drain()
	web.Must(web.PublishInTx(nil, retryproof.Event{Type: "refunded", Group: "ann"}))
	workWithTraffic := func(minutes int) {
		for range minutes {
			web.Must(web.PublishInTx(nil, retryproof.Event{Type: "paid", Group: "bob"}))
			workFor(worker, time.Minute, 10*time.Second)
		}
	}

	workWithTraffic(14)
	equal(t, "listed after 14 minutes", needsYou(web), false)
	since := statusOf(web).OldestRetryingAt
	equal(t, "has an age", since.IsZero(), false)

	workWithTraffic(30)
	status := statusOf(web)
	equal(t, "dead letters", status.InboxDeadLetters, 0)
	equal(t, "failing since", status.OldestRetryingAt, since)
	equal(t, "failing for long", status.LongRetrying, 1)
	equal(t, "listed after 44 minutes", needsYou(web), true)

	cause = nil
	workWithTraffic(2)
	equal(t, "failing after its success", statusOf(web).OldestRetryingAt, time.Time{})
}
