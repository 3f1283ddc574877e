package retryproof_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func systemClock(c *retryproof.Config) { c.Clock = nil }

func TestNew_NamesEveryInvalidField(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	_, err := retryproof.New[store.DB](nil, retryproof.Config{
		Service:   "a/b",
		Retention: retryproof.RetentionConfig{Inbox: -1},
		Timeout:   -1,
		ClockSkew: -1,
		Topology:  retryproof.TopologyConfig{StrongClaims: true},
		Outbox:    retryproof.OutboxConfig{Relays: -1, PollInterval: -1, Lease: -1, MaxAttempts: -1},
	})
	a.wantInvalid(err, "db", "Service", "Retention.Inbox", "Timeout", "ClockSkew", "KeyStore",
		"Relays", "PollInterval", "Lease", "MaxAttempts")

	config := retryproof.Config{Service: "a", Retention: retryproof.RetentionConfig{Results: 11 * time.Second}}
	a.must(errOf(retryproof.New(a.db, config)))
	config.Retention.Results--
	a.wantInvalid(errOf(retryproof.New(a.db, config)), "Retention")
}

func TestDefine_NamesEveryInvalidField(t *testing.T) {
	t.Parallel()
	u := newTopUp(newApp(t))
	_, err := retryproof.Define(u.Client, "a:b", retryproof.Operation[store.DB, account, int, error]{
		Timeout:  -1,
		Recovery: retryproof.RecoveryConfig{Rate: -1, Concurrency: -1},
	})
	u.wantInvalid(err, "a:b", "Call", "Commit", "Timeout", "Rate", "Concurrency", "input", "result")

	op := topUpOperation{Repeat: retryproof.Never(), Call: func(context.Context, string, int) (string, error) { return "", nil }}
	u.wantInvalid(errOf(retryproof.Define(u.Client, "top-up", op)), "top-up")
}

func TestTasks_Defaults(t *testing.T) {
	t.Parallel()
	u := newTopUp(newSubscriber(t, nil).app)
	u.wantInvalid(u.AddTask(retryproof.Task{Interval: -1, Concurrency: -1}), "Name", "RunOnce", "Interval", "Concurrency")

	var got []string
	for _, task := range u.Tasks() {
		got = append(got, fmt.Sprintf("%s %v %d", task.Name, task.Interval, task.Concurrency))
	}
	equal(t, "tasks", strings.Join(got, ", "),
		"manifest 1m0s 1, poll:action 5s 1, admin 5s 1, prune 1m0s 1, subscriptions 1m0s 1, relay 1s 1, queue 1m0s 1, consume:billing 20ms 16, results:top-up 250ms 1, poll:operation 1s 1, recover:top-up 1s 1, lookups:top-up 10m0s 1")
}

func TestRun_StartsLateTasksAndDrains(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newApp(t, systemClock)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- a.Client.Run(ctx) }()
		synctest.Wait()
		equal(t, "second Run fails", a.Client.Run(ctx) != nil, true)

		a.must(a.AddTask(retryproof.Task{Name: "slow", RunOnce: func(ctx context.Context) (int, error) {
			cancel()
			time.Sleep(9 * time.Second)
			return 1, credit(ctx, a.db, "ann", 1)
		}}))
		a.must(<-done)
		a.wantBalance("ann", 1)
	})
}

func TestTransact_RecoveredNestedPanicRollsBack(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	err := a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		defer func() { _ = recover() }()
		return errOf(a.deposit(ctx, scope, 10, func(context.Context) error { panic(errBoom) }))
	})
	equal(t, "outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
	a.wantBalance("ann", 0)
}

func TestTransact_BacksOffBetweenConflicts(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	err := a.Transact(t.Context(), func(ctx context.Context, _ store.DB) error {
		a.must(errOf(a.deposit(ctx, scope, 10, nil, retryproof.WithIsolation(store.ReadCommitted))))
		return store.Conflict(nil)
	})
	a.wantError(err, retrytype.NotDone, retrytype.CodeConflict)
	equal(t, "waited over a second", a.clock.Now().Sub(start) > time.Second, true)
}
