package deadline_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestWithBudget_NeverExtends(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	if _, ok := deadline.Budget(ctx); ok {
		t.Error("got a budget, want none")
	}

	ctx = deadline.WithBudget(ctx, start.Add(5*time.Second))
	ctx = deadline.WithBudget(ctx, start.Add(9*time.Second))
	if got, ok := deadline.Budget(ctx); !ok || !got.Equal(start.Add(5*time.Second)) {
		t.Errorf("got %v, %v, want 5 s", got, ok)
	}
	if got, _ := deadline.Budget(deadline.WithBudget(ctx, start)); !got.Equal(start) {
		t.Errorf("got %v, want the earlier", got)
	}
}

func TestAllow_RequiresRemainingTime(t *testing.T) {
	t.Parallel()
	ctx := deadline.WithBudget(context.Background(), start.Add(5*time.Second))
	for _, c := range []struct {
		at, need time.Duration
		ok       bool
	}{
		{0, 5 * time.Second, true},
		{0, 5*time.Second + 1, false},
		{5*time.Second - time.Microsecond, 0, true},
		{5 * time.Second, 0, false},
		{5*time.Second + time.Microsecond, 0, false},
		{time.Hour, 0, false},
	} {
		err := deadline.Allow(ctx, clocktest.New(start.Add(c.at)), c.need)
		if (err == nil) != c.ok ||
			err != nil &&
				(retrytype.OutcomeOf(err) != retrytype.NotDone ||
					retrytype.CodeOf(err) != retrytype.CodeTooLate) {
			t.Errorf("at %v, need %v: got %v, want %v", c.at, c.need, err, c.ok)
		}
	}

	if err := deadline.Allow(context.Background(), clocktest.New(start), time.Hour); err != nil {
		t.Errorf("without a budget: got %v, want nil", err)
	}
}

func TestBudget_FollowsOperationDeadline(t *testing.T) {
	t.Parallel()
	c := clocktest.New(start)
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", Clock: c})
	if err != nil {
		t.Fatal(err)
	}

	op, err := retryproof.Define(client, "charge", retryproof.Operation[store.DB, time.Duration, time.Duration, time.Duration]{
		Repeat:  retryproof.Never(),
		Timeout: 5 * time.Second,
		Call: func(ctx context.Context, _ string, budget time.Duration) (time.Duration, error) {
			until, _ := deadline.Budget(deadline.WithBudget(ctx, start.Add(budget)))
			return until.Sub(start), nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	arrival := core.WithArrival(start.Add(-2 * time.Second))
	for budget, want := range map[time.Duration]time.Duration{
		time.Second: time.Second,
		time.Minute: 3 * time.Second,
	} {
		scope := retrytype.Scope{Key: retrytype.Key(budget.String())}
		if got, err := op.Do(t.Context(), scope, budget, arrival); got != want || err != nil {
			t.Errorf("budget %v: got %v, %v, want %v", budget, got, err, want)
		}
	}
}

func TestAllow_RejectsCallInsideTransaction(t *testing.T) {
	t.Parallel()
	err := memory.New().Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, _ store.DB) error {
		return deadline.Allow(ctx, clocktest.New(start), 0)
	})
	if retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("got %v, want CodePermanent", err)
	}
}
