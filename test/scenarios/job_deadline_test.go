package scenarios

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/store"
)

func TestJob_IsTriedShortlyBeforeItsDeadline(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err                error // until minute 7
		maxAttempts, codes int
		sent               int64
	}{
		"errors":          {err: apptest.ErrBoom, codes: 20, sent: 20},
		"rejections":      {err: retryproof.NoEffect(apptest.ErrBoom), codes: 20, sent: 20},
		"no attempt left": {err: apptest.ErrBoom, maxAttempts: 7, codes: 1},
		"Retry-After":     {err: retryproof.Throttled(11 * time.Minute), codes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a := apptest.NewApp(t, apptest.SystemClock)
				began := time.Now()
				var sent atomic.Int64
				code, err := retryproof.DefineJobWithHooks(a.Client, "code", func(context.Context, int) error {
					if time.Since(began) < 7*time.Minute {
						return test.err
					}
					sent.Add(1)
					return nil
				}, retryproof.JobConfig{MaxAttempts: test.maxAttempts}, retryproof.JobHooks[store.DB, int]{})
				a.Must(err)

				for i := range test.codes {
					a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
						return apptest.ErrOf(code.Start(ctx, tx, i, retryproof.GiveUpAt(began.Add(10*time.Minute))))
					}))
				}
				a.Background()
				a.Pass(12 * time.Minute)
				apptest.Equal(t, "sent", sent.Load(), test.sent)
			})
		})
	}
}
