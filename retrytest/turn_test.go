package retrytest_test

import (
	"context"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// A crash after the three emails were sent makes their copies due together.
func TestRun_AllowsCopiesThatAreDueTogether(t *testing.T) {
	t.Parallel()
	for name, repeat := range map[string]retryproof.Repeat{
		"Freely": retryproof.Freely(5),
		"UpTo":   retryproof.UpTo(5),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			recipients := []retrytype.Key{"ann", "bob", "cy"}
			var sent atomic.Int64
			var recorded sync.Map
			send := func() error {
				runtime.Gosched()
				sent.Add(1)
				runtime.Gosched()
				return nil
			}

			start := func(p *process) (http.Handler, error) {
				email, err := retryproof.Define(p.Client, "email", retryproof.Operation[store.DB, int, bool, bool]{
					Repeat: repeat,
					Call: func(ctx context.Context, _ string, _ int) (bool, error) {
						return true, p.Call(ctx, "send", send)
					},
					Commit: func(ctx context.Context, _ store.DB, _ int, _ bool) (bool, error) {
						runtime.Gosched()
						attempt, _ := retryproof.AttemptFromContext(ctx)
						recorded.Store(attempt.ID, true)
						return true, nil
					},
				})
				if err != nil {
					return nil, err
				}
				return nil, p.Client.Subscribe("receipts", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
					for _, to := range recipients {
						scope := m.Scope()
						scope.Key += to
						if _, err := email.Start(ctx, tx, scope, 0); err != nil {
							return err
						}
					}
					return nil
				})
			}

			count := func() retrytest.Counts {
				counts := retrytest.Counts{"emails": sent.Load(), "records": 0}
				for range recorded.Range {
					counts["records"]++
				}
				return counts
			}

			retrytest.Run(t, memory.New(), testCase{
				Start:     start,
				Message:   func(string) queue.Message { return queue.Message{Type: "order.placed"} },
				Count:     count,
				Want:      retrytest.Counts{"emails": 3, "records": 3},
				MaxFaults: 1,
			})
		})
	}
}
