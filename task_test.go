package retryproof_test

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestTask_HungStepIsCanceledAndReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		config := retryproof.Config{Service: "test", Logger: slog.New(slog.DiscardHandler)}
		client, err := retryproof.New(store.Portable(memory.New()), config)
		if err != nil {
			t.Fatal(err)
		}

		var repaired atomic.Bool
		err = client.AddTask(retryproof.Task{Name: "export", RunOnce: func(ctx context.Context) (int, error) {
			if _, ok := ctx.Deadline(); ok {
				t.Error("the step has a deadline, which would replace Config.Timeout")
			}
			if !repaired.Load() {
				<-ctx.Done()
			}
			return 0, ctx.Err()
		}})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = client.Run(t.Context()) }()

		time.Sleep(12 * time.Minute)
		if got := client.Control().FailingTasks(time.Minute); !slices.Equal(got, []string{"export"}) {
			t.Errorf("failing for a minute: got %v, want export", got)
		}
		if got := client.Control().FailingTasks(time.Hour); got != nil {
			t.Errorf("failing for an hour: got %v, want none", got)
		}

		repaired.Store(true)
		time.Sleep(12 * time.Minute)
		if got := client.Control().FailingTasks(0); got != nil {
			t.Errorf("after the repair: got %v, want none", got)
		}
	})
}

func TestTask_RepeatsImmediatelyOnlyWithDrain(t *testing.T) {
	t.Parallel()
	for drain, want := range map[bool]int64{false: 1, true: 100} {
		synctest.Test(t, func(t *testing.T) {
			client := newClient(retryproof.Config{Service: "test"})
			var calls atomic.Int64
			count := func(context.Context) (int, error) { return int(100 - calls.Add(1)), nil }
			equal(t, "error", client.AddTask(retryproof.Task{Name: "count", RunOnce: count, Drain: drain, Interval: time.Hour}), nil)
			go func() { _ = client.Run(t.Context()) }()

			time.Sleep(time.Minute)
			equal(t, "calls", calls.Load(), want)
		})
	}
}
