package scenarios

// These tests use the fixtures of backlog_test.go.

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// The search works and stays empty, so it keeps allowing calls that can only fail.
func TestSearchLag_OutageDoesNotUseUpTheCallsOfABacklog(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs a backlog for hours; set -short=false")
	}
	const backlog = 40

	for _, outage := range []time.Duration{15 * time.Minute, 2 * time.Hour} {
		t.Run(outage.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var effects atomic.Int64
				ends := time.Now().Add(outage)

				w := newWorker(t, memory.New(), &provider{}, func(op *apptest.MailOperation) {
					op.Repeat = retryproof.Never()
					op.SearchLag = time.Minute
					op.Lookup = func(context.Context, string, string) (string, error) {
						return "", retryproof.ErrNotFound
					}
					op.Call = func(context.Context, string, string) (string, error) {
						apptest.Elapse(latency)
						if time.Now().Before(ends) {
							return "", apptest.ErrBoom
						}
						effects.Add(1)
						return "sent", nil
					}
				})
				w.start(backlog, "a", "")
				w.run()

				// The next probe can be 10 minutes away, and a record's next attempt 15.
				apptest.Elapse(outage + 45*time.Minute)
				apptest.Equal(t, "succeeded", w.count("a", retrytype.StateSucceeded), backlog)
				apptest.Equal(t, "effects", effects.Load(), backlog)
			})
		})
	}
}
