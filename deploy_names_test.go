package retryproof_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type intOperation = retryproof.Operation[store.DB, int, int, int]

func asRenamedService(c *retryproof.Config) { c.Service = "store" }

func withSystemClock(c *retryproof.Config) { c.Clock, c.Logger = nil, slog.New(slog.DiscardHandler) }

// wantUnsafe checks that err rejects the release, and contains the line to add.
func (a *app) wantUnsafe(err error, line string) {
	a.Helper()
	a.wantError(err, retrytype.Unknown, retrytype.CodeUnavailable)
	if !errors.Is(err, retryproof.ErrUnsafeRelease) || !strings.Contains(err.Error(), line) {
		a.Errorf("got %v, want ErrUnsafeRelease with %s", err, line)
	}
}

func (a *app) readiness() int {
	w := httptest.NewRecorder()
	admin.New(a.Client).ReadyHandler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	return w.Code
}

// inOwnTx runs f in a transaction that the client did not begin.
func (a *app) inOwnTx(f func(tx store.DB) error) error {
	return a.db.Transact(a.Context(), store.TxOptions{}, func(_ context.Context, tx store.DB) error { return f(tx) })
}

func (a *app) notRunning() string {
	a.Helper()
	status, err := admin.New(a.Client).Status(a.Context())
	a.must(err)
	return strings.Join(status.NotRunning, " ")
}

func TestRelease_RenamedServiceIsRejectedAtEveryEntryPoint(t *testing.T) {
	t.Parallel()
	a, ctx := newApp(t), t.Context()
	a.must(onceReturning(a, 1, 1))

	charge := func(b *app) *retryproof.Runner[store.DB, int, int, int] {
		return counted(b, "charge", new(1), intOperation{})
	}
	for _, enter := range []func(*app) error{
		func(b *app) error { return onceReturning(b, 1, 1) },
		func(b *app) error { return errOf(charge(b).Do(ctx, scope, 1)) },
		func(b *app) error { return b.Checked(ctx) },
		func(b *app) error {
			return b.inOwnTx(func(tx store.DB) error { return charge(b).Start(ctx, tx, scope, 1) })
		},
		func(b *app) error {
			return b.inOwnTx(func(tx store.DB) error { return b.Publish(ctx, tx, retryproof.Event{}) })
		},
	} {
		a.wantUnsafe(enter(a.replica(asRenamedService)), `Unrelated: []string{"service shop"}`)
	}

	equal(t, "readiness", a.replica(asRenamedService).readiness(), http.StatusServiceUnavailable)
	equal(t, "readiness of a declared service", a.replica(asOtherService).readiness(), http.StatusOK)
	equal(t, "readiness after the rollback", a.replica().readiness(), http.StatusOK)
}

func TestRelease_ChangedIDPrefixesAreRejected(t *testing.T) {
	t.Parallel()
	a := newApp(t, func(c *retryproof.Config) { c.IDPrefixes = map[string]string{"top": "top-up"} })
	a.must(onceReturning(a, 1, 1))
	a.wantUnsafe(onceReturning(a.replica(), 1, 1), `IDPrefixes: map[string]string{"top":"top-up"}`)
}

func TestRun_WaitsForDatabaseAndThenRejectsRename(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, withSystemClock)
		a.must(errOf(counted(a, "charge", new(1), intOperation{}).Do(t.Context(), scope, 1)))

		db := &lateDB{Store: a.db.Store}
		client, err := retryproof.New(db, a.Config())
		a.must(err)
		b := &app{T: t, Client: client}
		counted(b, "pay", new(1), intOperation{})

		ended := make(chan error, 1)
		go func() { ended <- client.Run(t.Context()) }()
		time.Sleep(time.Minute)
		equal(t, "results of Run during the outage", len(ended), 0)

		db.up.Store(true)
		time.Sleep(5 * time.Second)
		if len(ended) == 0 {
			t.Fatal("Run has not returned")
		}
		a.wantUnsafe(<-ended, `RenamedFrom: "charge"`)

		counted(b, "charge", new(1), intOperation{})
		equal(t, "readiness once Run has ended", b.readiness(), http.StatusServiceUnavailable)
	})
}

// lateDB cannot list rows until it is up.
type lateDB struct {
	*memory.Store
	up atomic.Bool
}

func (db *lateDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if !db.up.Load() {
		return nil, store.Unavailable(errBoom)
	}
	return db.Store.List(ctx, l)
}

func TestRelease_IsStoredAgainAfterRestore(t *testing.T) {
	t.Parallel()
	for _, work := range []func(*app) error{
		func(a *app) error { return errOf(a.step("manifest")) },
		func(a *app) error { return onceReturning(a, 1, 1) },
	} {
		a := newApp(t)
		a.must(work(a))

		// The backup has only a service that this one has never declared.
		a.db.Store = memory.New()
		a.replica(func(c *retryproof.Config) { c.Service = "billing" }).wantStep("manifest", 0)

		a.clock.Advance(2 * time.Minute)
		a.must(work(a))
		services, err := manifest.Services(t.Context(), a.db)
		a.must(err)
		equal(t, "services", strings.Join(services, " "), "billing shop")
	}
}

func TestRelease_AdditionLongAfterRemovalStarts(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	deploy[withCurrency](a).wantStep("manifest", 0)
	idle(6*time.Minute, a)

	b := a.replica()
	counted(b, "mail", new(1), intOperation{})
	b.wantStep("manifest", 0)
}

func TestStart_WithoutRunIsReported(t *testing.T) {
	t.Parallel()
	web := newApp(t)
	mail, sms := counted(web, "mail", new(1), intOperation{}), counted(web, "sms", new(1), intOperation{})
	web.clock.Advance(time.Minute)
	web.must(web.inOwnTx(func(tx store.DB) error {
		key := retrytype.Scope{Key: "k1"}
		return errors.Join(mail.Start(t.Context(), tx, key, 1), sms.Start(t.Context(), tx, key, 1))
	}))
	web.wantLog("Client.Run")
	equal(t, "without a worker", web.notRunning(), "operation/mail operation/sms")

	worker := web.replica()
	counted(worker, "mail", new(1), intOperation{})
	worker.wantStep("manifest", 0)
	equal(t, "with a worker that lacks one", web.notRunning(), "operation/sms")

	idle(3*time.Minute, worker)
	equal(t, "conflicts", web.stats().Conflicts, 1)
}

func TestCancel_OfRemovedOperationEnds(t *testing.T) {
	t.Parallel()
	old := newApp(t)
	mail := counted(old, "mail", new(1), intOperation{})
	old.wantStep("manifest", 0)
	old.must(old.inOwnTx(func(tx store.DB) error { return mail.Start(t.Context(), tx, scope, 1) }))

	a := old.replica()
	cancel := func() *control.Action {
		action := &control.Action{Kind: control.Cancel, Target: string(mail.ID(scope)), Actor: "ann", Reason: "obsolete"}
		a.must(a.Control().Submit(t.Context(), action, true))
		return action
	}
	first := cancel()
	equal(t, "status while the old release may run", first.Status, control.Queued)

	idle(7*time.Minute, a)
	first, err := control.Actions.Find(t.Context(), a.db, store.S("shop"), store.S(first.ID))
	a.must(err)
	equal(t, "its status later", first.Status, control.Failed)
	equal(t, "status of a new action", cancel().Status, control.Failed)
}
