package client_test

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

func TestForTenant_PassesAnotherTenantsBacklog(t *testing.T) {
	t.Parallel()
	for tenant, passes := range map[string]bool{"acme": false, "globex": true} {
		synctest.Test(t, func(t *testing.T) {
			h := &hookJob{App: apptest.NewApp(t, apptest.SystemClock)}
			var sent atomic.Bool
			h.job, h.err = retryproof.DefineJob(h.Client, "mail", func(_ context.Context, in string) error {
				if in == "password reset" {
					sent.Store(true)
				}
				apptest.Elapse(time.Second)
				return nil
			})
			h.Must(h.err)
			for range 60 {
				h.startOne(t.Context(), "newsletter", retryproof.ForTenant("acme"))
			}
			h.Pass(time.Second)
			h.startOne(t.Context(), "password reset", retryproof.ForTenant(tenant))

			h.Background()
			h.Pass(2 * time.Second)
			apptest.Equal(t, "sent for "+tenant, sent.Load(), passes)
		})
	}
}

func TestForTenant_IsRejectedWhereItCannotApply(t *testing.T) {
	t.Parallel()
	h := defineHook(t, retryproof.JobConfig{})
	id := h.startOne(t.Context(), "ann").ID
	acme := retryproof.ForTenant("acme")
	h.Must(h.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		h.WantInvalid(h.job.Reschedule(ctx, tx, id, acme))
		h.WantInvalid(apptest.ErrOf(h.job.Start(ctx, tx, "ann", acme, retryproof.OncePer(apptest.Scope))))
		return nil
	}))
}
