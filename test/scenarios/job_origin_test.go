package scenarios

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// definePayingChain defines a job that starts itself again an hour later, as many times as its input
// says. The last one starts the mail.
func definePayingChain(m *apptest.Mailer) (start func(hops int, at time.Time)) {
	var job *retryproof.Job[store.DB, int]
	job, err := retryproof.DefineJob(m.Client, "settle", func(ctx context.Context, hops int) error {
		return m.Transact(ctx, func(ctx context.Context, tx store.DB) error {
			if hops > 0 {
				return apptest.ErrOf(job.Start(ctx, tx, hops-1, retryproof.At(m.Clock.Now().Add(time.Hour))))
			}
			return apptest.ErrOf(m.Op.Start(ctx, tx, apptest.Scope, "ann"))
		})
	})
	m.Must(err)

	return func(hops int, at time.Time) {
		m.Must(m.Transact(m.Context(), func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(job.Start(ctx, tx, hops, retryproof.At(at)))
		}))
	}
}

func TestJob_RerunAfterALossDoesNotRepeatTheCallThatItStarts(t *testing.T) {
	t.Parallel()
	for hops := range 3 {
		m := apptest.WatchedMailer(apptest.NewApp(t))
		definePayingChain(m)(hops, apptest.Epoch)
		rewind := m.Snapshot()
		apptest.Idle(3*time.Hour, m.App)
		m.After(0, 1, retrytype.StateSucceeded)

		rewind()
		m.SwitchOver()
		apptest.Idle(3*time.Hour, m.App)
		m.After(0, 1, retrytype.StateUnknown)
	}
}

func TestJob_StartsWorkNormallyIfItCannotHaveRunBeforeTheLoss(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		hops int
		at   time.Time
	}{
		"created before the loss, but due after it": {0, apptest.Epoch.Add(time.Hour)},
		"a delayed successor of a job that was due": {1, apptest.Epoch},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.WatchedMailer(apptest.NewApp(t))
			definePayingChain(m)(test.hops, test.at)
			m.SwitchOver()
			apptest.Idle(2*time.Hour, m.App)
			m.After(0, 1, retrytype.StateSucceeded)
		})
	}
}

func TestJob_PassesItsTenantOn(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)

	var sent []string
	email, err := retryproof.DefineJobWithHooks(a.Client, "email", func(_ context.Context, tenant string) error {
		sent = append(sent, tenant)
		return nil
	}, retryproof.JobConfig{Concurrency: 1}, retryproof.JobHooks[store.DB, string]{})
	a.Must(err)

	recipients := map[string]int{"large": 100, "small": 1}
	campaign, err := retryproof.DefineJob(a.Client, "campaign", func(ctx context.Context, tenant string) error {
		for range recipients[tenant] {
			a.Must(a.Transact(ctx, func(ctx context.Context, tx store.DB) error {
				return apptest.ErrOf(email.Start(ctx, tx, tenant))
			}))
		}
		return nil
	})
	a.Must(err)

	for _, tenant := range []string{"large", "small"} {
		once := retryproof.OncePer(retrytype.Scope{Caller: tenant, Key: "spring"})
		a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return apptest.ErrOf(campaign.Start(ctx, tx, tenant, once))
		}))
		a.WantStep("recover:campaign", 1)
		a.Clock.Advance(time.Second)
	}
	a.Drain()

	apptest.Equal(t, "emails", len(sent), 101)
	a.AtMost("emails before that of the small tenant", int64(slices.Index(sent, "small")), 2)
}

func TestFailover_IsLoggedAndSoIsTheFirstProofOfALoss(t *testing.T) {
	t.Parallel()
	var bank searchableBank
	first := apptest.WatchedMailer(apptest.NewApp(t), bank.configure)
	startPayouts(first, 20)
	first.Clock.Advance(time.Hour)

	m := apptest.NewMailer(first.Replica(), bank.configure)
	m.Database.Timeline.Store(1)
	rewind := m.Snapshot()
	m.Drain()
	apptest.Equal(t, "log after a plain restart", m.Logs.String(), "")

	rewind()
	m.SwitchOver()
	apptest.Idle(5*time.Minute, m.App)
	apptest.Equal(t, "transfers", bank.transfers.Load(), 20)
	apptest.Equal(t, "warnings", strings.Count(m.Logs.String(), "level=WARN"), 1)
	apptest.Equal(t, "errors", strings.Count(m.Logs.String(), "level=ERROR"), 1)
	m.WantLog("admin restored")
}
