package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// These tests share one database, as if replication had no lag. Package test/regions has the lag.

func inRegion(name string, keys store.DB) func(*retryproof.Config) {
	return func(c *retryproof.Config) {
		c.Service, c.KeyStore, c.Topology.StrongClaims = "shop@"+name, keys, true
	}
}

func TestRegion_KeysFromBeforeStayValid(t *testing.T) {
	t.Parallel()
	before := apptest.NewApp(t)
	after := before.Replica(inRegion("east", memory.New()))

	runs, report := 0, retrytype.Scope{Endpoint: "report", Key: "k"}
	for _, a := range []*apptest.App{before, after} {
		_, err := retryproof.Once(t.Context(), a.Client, report, 1, func(context.Context, store.DB) (int, error) {
			runs++
			return runs, nil
		})
		a.Must(err)
	}
	apptest.Equal(t, "runs", runs, 1)

	first, second := apptest.NewTopUp(before), apptest.NewTopUp(after)
	first.Must(first.Do())
	second.Must(second.Do())
	apptest.Equal(t, "calls after the change", len(second.Keys), 0)
	second.Must(apptest.ErrOf(extend.Record(t.Context(), after.Client, second.Op.ID(apptest.Scope))))
}

// A request that is lost in one Region may run again in another, and publish the same event.
func TestRegion_EventHasOneIdentity(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	east := apptest.NewApp(t, inRegion("east", keys))
	west := east.Replica(inRegion("west", keys))

	var scopes []retrytype.Scope
	for _, a := range []*apptest.App{east, west} {
		a.Must(a.Subscribe("mail", func(_ context.Context, _ store.DB, m retryproof.Message) error {
			scopes = append(scopes, m.Scope())
			apptest.Equal(t, "Message.Service", m.Service, "shop")
			return nil
		}))
		a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return a.Publish(ctx, tx, retryproof.Event{ID: "order-1"})
		}))

		for range 2 {
			for _, task := range a.Tasks() {
				a.Must(apptest.ErrOf(task.RunOnce(t.Context())))
			}
		}
	}

	apptest.Equal(t, "messages handled", len(scopes), 1)
	apptest.Equal(t, "endpoint", scopes[0].Endpoint, "subscription shop/mail")
}

func TestNew_RejectsMalformedRegion(t *testing.T) {
	t.Parallel()
	for _, service := range []string{"shop@", "@east", "shop@east@west", "shop@east/1"} {
		_, err := retryproof.New(memory.New(), retryproof.Config{Service: service, KeyStore: memory.New(), Topology: retryproof.TopologyConfig{StrongClaims: true}})
		apptest.Equal(t, service, retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}

func TestRegion_FirstStartWaitsForUnfinishedWork(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*apptest.App, context.Context, store.DB) error{
		"event": func(a *apptest.App, ctx context.Context, tx store.DB) error {
			return a.Publish(ctx, tx, retryproof.Event{ID: "order-1"})
		},
		"operation": func(a *apptest.App, ctx context.Context, tx store.DB) error {
			_, err := apptest.Counted(a, "mail", new(1), apptest.IntOperation{}).Start(ctx, tx, retrytype.Scope{Key: "k"}, 1)
			return err
		},
	} {
		before := apptest.NewApp(t)
		before.Must(before.Subscribe("ship", func(context.Context, store.DB, retryproof.Message) error { return nil }))
		before.Must(before.Transact(t.Context(), func(ctx context.Context, tx store.DB) error { return leave(before, ctx, tx) }))

		after := before.Replica(inRegion("east", memory.New()))
		apptest.Equal(t, name+": request", retrytype.CodeOf(apptest.OnceReturning(after, 1, 1)), retrytype.CodeUnavailable)
		apptest.Equal(t, name+": background work", retrytype.CodeOf(apptest.ErrOf(after.Step("admin"))), retrytype.CodeUnavailable)

		for range 2 {
			for _, task := range before.Tasks() {
				before.Must(apptest.ErrOf(task.RunOnce(t.Context())))
			}
		}
		after.Must(apptest.OnceReturning(after, 1, 1))
	}
}

// The Regions have separate databases here, as if nothing had replicated yet.
func TestRegion_RestoreDoesNotTakeLagForLoss(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	east := apptest.NewTopUp(apptest.NewApp(t, inRegion("east", keys)))
	east.Must(east.Do())

	calledAt := apptest.Epoch.Add(-time.Minute)
	for name, own := range map[string]bool{"west": false, "east": true} {
		u := apptest.NewTopUp(apptest.NewApp(t, inRegion(name, keys)))
		rebuilt, err := restore.Request(t.Context(), u.Op, apptest.Scope, 10, calledAt)
		u.Must(err)
		apptest.Equal(t, name+" has rebuilt it", rebuilt, own)
		apptest.Equal(t, name+" has recorded a loss", restore.MayHaveLost(u.Op, calledAt), own)
	}
}

// The other Region's record looks as if it had never been called until the call's commit arrives.
func TestRegion_RestoreLeavesStaleRecordToItsRegion(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	a := apptest.NewApp(t, inRegion("east", keys))
	east, west := apptest.NewTopUp(a), apptest.NewTopUp(a.Replica(inRegion("west", keys)))
	a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := east.Op.Start(ctx, tx, apptest.Scope, 10)
		return err
	}))

	calledAt := apptest.Epoch.Add(-time.Minute)
	a.Must(apptest.ErrOf(restore.Request(t.Context(), west.Op, apptest.Scope, 10, calledAt)))
	apptest.Equal(t, "west has recorded a loss", restore.MayHaveLost(west.Op, calledAt), false)
	a.Must(apptest.ErrOf(restore.Request(t.Context(), east.Op, apptest.Scope, 10, calledAt)))
	apptest.Equal(t, "east has recorded a loss", restore.MayHaveLost(east.Op, calledAt), true)
}

// Starting work reserves its key for the Region, and a rollback does not undo that.
func TestRegion_WebhookInTheWrongRegionDoesNotBlockFollowUpWork(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	define := func(a *apptest.App) *apptest.TopUp {
		mail := apptest.NewMailer(a)
		return apptest.NewTopUp(a, func(op *apptest.TopUpOperation) {
			op.Commit = func(ctx context.Context, tx store.DB, _ int, charge string) (string, error) {
				_, err := mail.Op.Start(ctx, tx, retrytype.Scope{Caller: "ann", Key: "receipt"}, "ann")
				return charge, err
			}
		})
	}
	east := define(apptest.NewApp(t, inRegion("east", keys)))
	west := define(east.Replica(inRegion("west", keys)))

	east.Call = func() error { return apptest.ErrBoom }
	east.WantUnknown(east.Do())

	webhook := retryproof.Report[string]{Source: "webhook", Reply: "ch_1"}
	_, err := west.Op.Report(t.Context(), east.ID, webhook)
	apptest.Equal(t, "accepted in the west", err == nil, false)

	east.Must(apptest.ErrOf(east.Op.Report(t.Context(), east.ID, webhook)))
	east.Must(east.Do())
}
