package txtest

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// hook is application code that the library runs in a transaction.
type hook[T any] = func(context.Context, T) error

// RunDeadline tests that a transaction gives up its connection at the deadline although its function
// does not return. open returns a Fixture whose pool has one connection for transactions. slow is a
// statement that runs for minutes.
func RunDeadline[T any](t *testing.T, slow string, open func(*testing.T) Fixture) {
	for name, run := range map[string]func(*testing.T, *retryproof.Client[T], hook[T]){
		"Transact":  func(t *testing.T, c *retryproof.Client[T], f hook[T]) { _ = c.Transact(t.Context(), f) },
		"Once":      inOnce[T],
		"HTTP":      inHandler[T],
		"Prepare":   inPrepare[T],
		"Commit":    inCommit[T],
		"Subscribe": inSubscriber[T],
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			starve(t, open(t), run)
		})
	}

	t.Run("StatementWithoutContext", func(t *testing.T) {
		t.Parallel()
		fx := open(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		began := time.Now()
		err := fx.Transact(ctx, store.TxOptions{}, func(ctx context.Context, tx Tx) error {
			Must(t, tx.Exec(ctx, Insert(1)))
			time.AfterFunc(100*time.Millisecond, cancel)
			_ = fx.Exec(context.WithoutCancel(ctx), slow)
			return nil
		})
		if took := time.Since(began); retrytype.OutcomeOf(err) != retrytype.NotDone || took > patience/2 {
			t.Errorf("got %v after %v, want NotDone soon after the cancellation", err, took)
		}
		fx.Want(t, "[]", "[]")
	})
}

// starve tests that a transaction loses its connection at the deadline. run makes the library call
// a hook in a transaction. That hook waits for a second transaction, which needs the pool's only
// connection, and so can finish only after the first has been rolled back.
//
// Only the second transaction's order may commit.
func starve[T any](t *testing.T, fx Fixture, run func(*testing.T, *retryproof.Client[T], hook[T])) {
	db := fx.DB.(store.Transactor[T])
	client, err := retryproof.New(db, retryproof.Config{Service: "orders", Timeout: 2 * time.Second, Logger: slog.New(slog.DiscardHandler)})
	Must(t, err)

	var ran atomic.Bool
	run(t, client, func(ctx context.Context, tx T) error {
		if ran.Swap(true) { // The library may retry the hook.
			return errHandler
		}
		if err := errors.Join(fx.Exec(ctx, Insert(1)), Publish(ctx, db.Within(tx), 1)); err != nil {
			t.Errorf("before the deadline: %v", err)
		}

		unrelated, cancel := context.WithTimeout(t.Context(), patience/3)
		defer cancel()
		other := make(chan error)
		go func() {
			other <- fx.Transact(unrelated, store.TxOptions{}, func(own context.Context, next Tx) error {
				late := context.WithoutCancel(ctx)
				if fx.Exec(late, Insert(2)) == nil || Publish(late, db.Within(tx), 2) == nil {
					t.Error("the transaction accepted a write after it had lost its connection")
				}
				return next.Exec(own, Insert(1))
			})
		}()
		if err := <-other; err != nil {
			t.Errorf("the connection was not freed: %v", err)
		}
		return nil
	})
	fx.Want(t, "[1]", "[]")
}

// inOnce runs f in the transaction of retryproof.Once, and expects that transaction to time out.
func inOnce[T any](t *testing.T, c *retryproof.Client[T], f hook[T]) {
	scope := retrytype.Scope{Endpoint: "orders", Key: "k1"}
	_, err := retryproof.Once(t.Context(), c, scope, 0, func(ctx context.Context, tx T) (int, error) { return 0, f(ctx, tx) })
	WantNotDone(t, err, retrytype.CodeUnavailable)
}

// inHandler runs f in the transaction of an HTTP handler, and expects that transaction to time out.
func inHandler[T any](t *testing.T, c *retryproof.Client[T], f hook[T]) {
	keys := idempotency.New(c, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", nil)
	r.Header.Set("Idempotency-Key", "k1")

	w := httptest.NewRecorder()
	keys.Tx(func(_ http.ResponseWriter, r *http.Request, tx T) error { return f(r.Context(), tx) }).ServeHTTP(w, r)
	if w.Code != http.StatusServiceUnavailable {
		t.Errorf("got status %d, want 503", w.Code)
	}
}

// inPrepare runs f as an operation's Prepare hook, and expects the operation to fail.
func inPrepare[T any](t *testing.T, c *retryproof.Client[T], f hook[T]) {
	wantFailure(t, c, operation[T]{
		Repeat:  retryproof.Never(),
		Prepare: func(ctx context.Context, tx T, _ int) error { return f(ctx, tx) },
		Call:    charge,
		Commit:  func(context.Context, T, int, []byte) ([]byte, error) { return nil, nil },
	})
}

// inCommit runs f as an operation's Commit hook, and expects Do to return an error.
func inCommit[T any](t *testing.T, c *retryproof.Client[T], f hook[T]) {
	wantFailure(t, c, operation[T]{
		Repeat: retryproof.Never(),
		Call:   charge,
		Commit: func(ctx context.Context, tx T, _ int, _ []byte) ([]byte, error) { return nil, f(ctx, tx) },
	})
}

// wantFailure defines an operation and checks that Do returns an error for it.
func wantFailure[T any](t *testing.T, c *retryproof.Client[T], definition operation[T]) {
	op, err := retryproof.Define(c, "charge", definition)
	Must(t, err)
	if _, err := op.Do(t.Context(), scopeOf(1), 1); err == nil {
		t.Error("Do succeeded although its transaction was rolled back")
	}
}

// inSubscriber runs f as the handler of a published event, and returns once f has.
func inSubscriber[T any](t *testing.T, c *retryproof.Client[T], f hook[T]) {
	var handled atomic.Bool
	Must(t, c.Subscribe("billing", func(ctx context.Context, tx T, _ retryproof.Message) error {
		defer handled.Store(true)
		return f(ctx, tx)
	}, retryproof.SubscriptionConfig{Timeout: 2 * time.Second}))
	Must(t, c.Transact(t.Context(), func(ctx context.Context, tx T) error {
		return c.Publish(ctx, tx, retryproof.Event{Type: "placed"})
	}))
	service[T]{Client: c}.runUntil(t, handled.Load)
}
