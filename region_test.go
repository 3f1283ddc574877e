package retryproof_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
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
	before := newApp(t)
	after := before.replica(inRegion("east", memory.New()))

	runs, report := 0, retrytype.Scope{Endpoint: "report", Key: "k"}
	for _, a := range []*app{before, after} {
		_, err := retryproof.Once(t.Context(), a.Client, report, 1, func(context.Context, store.DB) (int, error) {
			runs++
			return runs, nil
		})
		a.must(err)
	}
	equal(t, "runs", runs, 1)

	first, second := newTopUp(before), newTopUp(after)
	first.must(first.do())
	second.must(second.do())
	equal(t, "calls after the change", len(second.keys), 0)
	second.must(errOf(after.Record(t.Context(), second.op.ID(scope))))
}

// A request that is lost in one Region may run again in another, and publish the same event.
func TestRegion_EventHasOneIdentity(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	east := newApp(t, inRegion("east", keys))
	west := east.replica(inRegion("west", keys))

	var scopes []retrytype.Scope
	for _, a := range []*app{east, west} {
		a.must(a.Subscribe("mail", func(_ context.Context, _ store.DB, m retryproof.Message) error {
			scopes = append(scopes, m.Scope())
			equal(t, "Message.Service", m.Service, "shop")
			return nil
		}))
		a.must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return a.Publish(ctx, tx, retryproof.Event{ID: "order-1"})
		}))

		for range 2 {
			for _, task := range a.Tasks() {
				a.must(errOf(task.RunOnce(t.Context())))
			}
		}
	}

	equal(t, "messages handled", len(scopes), 1)
	equal(t, "endpoint", scopes[0].Endpoint, "subscription shop/mail")
}

func TestNew_RejectsMalformedRegion(t *testing.T) {
	t.Parallel()
	for _, service := range []string{"shop@", "@east", "shop@east@west", "shop@east/1"} {
		_, err := retryproof.New(memory.New(), retryproof.Config{Service: service, KeyStore: memory.New(), Topology: retryproof.TopologyConfig{StrongClaims: true}})
		equal(t, service, retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}

func TestRegion_FirstStartWaitsForUnfinishedWork(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*app, context.Context, store.DB) error{
		"event": func(a *app, ctx context.Context, tx store.DB) error {
			return a.Publish(ctx, tx, retryproof.Event{ID: "order-1"})
		},
		"operation": func(a *app, ctx context.Context, tx store.DB) error {
			return counted(a, "mail", new(1), intOperation{}).Start(ctx, tx, retrytype.Scope{Key: "k"}, 1)
		},
	} {
		before := newApp(t)
		before.must(before.Subscribe("ship", func(context.Context, store.DB, retryproof.Message) error { return nil }))
		before.must(before.Transact(t.Context(), func(ctx context.Context, tx store.DB) error { return leave(before, ctx, tx) }))

		after := before.replica(inRegion("east", memory.New()))
		equal(t, name+": request", retrytype.CodeOf(onceReturning(after, 1, 1)), retrytype.CodeUnavailable)
		equal(t, name+": background work", retrytype.CodeOf(errOf(after.step("admin"))), retrytype.CodeUnavailable)

		for range 2 {
			for _, task := range before.Tasks() {
				before.must(errOf(task.RunOnce(t.Context())))
			}
		}
		after.must(onceReturning(after, 1, 1))
	}
}

// The Regions have separate databases here, as if nothing had replicated yet.
func TestRegion_RestoreDoesNotTakeLagForLoss(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	east := newTopUp(newApp(t, inRegion("east", keys)))
	east.must(east.do())

	calledAt := start.Add(-time.Minute)
	for name, own := range map[string]bool{"west": false, "east": true} {
		u := newTopUp(newApp(t, inRegion(name, keys)))
		rebuilt, err := u.op.Restore(t.Context(), scope, 10, calledAt)
		u.must(err)
		equal(t, name+" has rebuilt it", rebuilt, own)
		equal(t, name+" has recorded a loss", u.op.MayHaveLost(calledAt), own)
	}
}

// The other Region's record looks as if it had never been called until the call's commit arrives.
func TestRegion_RestoreLeavesStaleRecordToItsRegion(t *testing.T) {
	t.Parallel()
	keys := memory.New()
	a := newApp(t, inRegion("east", keys))
	east, west := newTopUp(a), newTopUp(a.replica(inRegion("west", keys)))
	a.must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error { return east.op.Start(ctx, tx, scope, 10) }))

	calledAt := start.Add(-time.Minute)
	a.must(errOf(west.op.Restore(t.Context(), scope, 10, calledAt)))
	equal(t, "west has recorded a loss", west.op.MayHaveLost(calledAt), false)
	a.must(errOf(east.op.Restore(t.Context(), scope, 10, calledAt)))
	equal(t, "east has recorded a loss", east.op.MayHaveLost(calledAt), true)
}
