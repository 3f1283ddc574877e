package scenarios

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// settlement is a job whose function can start the mail, which stands for a payout.
type settlement struct {
	*apptest.Mailer
	job      *retryproof.Job[store.DB, int]
	runs     int
	failures int
}

// newSettlement defines the job. work receives the number of its run, from 1.
func newSettlement(m *apptest.Mailer, maxAttempts int, work func(ctx context.Context, run int) error) *settlement {
	s := &settlement{Mailer: m}
	run := func(ctx context.Context, _ int) error {
		s.runs++
		return work(ctx, s.runs)
	}
	onFailure := func(context.Context, store.DB, int, *retryproof.Failure) error {
		s.failures++
		return nil
	}

	var err error
	config := retryproof.JobConfig{MaxAttempts: maxAttempts}
	hooks := retryproof.JobHooks[store.DB, int]{OnFailure: onFailure}
	s.job, err = retryproof.DefineJobWithHooks(m.Client, "settle", run, config, hooks)
	m.Must(err)
	return s
}

var invoice = retrytype.Scope{Key: "invoice"}

func (s *settlement) start(opts ...retryproof.StartOption) {
	s.Must(s.Transact(s.Context(), func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(s.job.Start(ctx, tx, 0, append(opts, retryproof.OncePer(invoice))...))
	}))
}

// wantSuccess runs the job, and checks that it succeeds after the given number of runs.
func (s *settlement) wantSuccess(runs int) {
	s.Helper()
	s.WantStep("recover:settle", 1)
	apptest.Idle(10*time.Minute, s.App)

	record, err := s.job.Get(s.Context(), s.job.ID(invoice))
	s.Must(err)
	apptest.Equal(s, "state", record.State, retrytype.StateSucceeded)
	apptest.Equal(s, "runs", s.runs, runs)
	apptest.Equal(s, "calls of OnFailure", s.failures, 0)
}

func startPayout(ctx context.Context, m *apptest.Mailer) error {
	return m.Transact(ctx, func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(m.Op.Start(ctx, tx, apptest.Scope, "ann"))
	})
}

const keptSuccessWarning = "keeps its success"

func TestJob_RunsAgainIfItsCommitsMayBeLost(t *testing.T) {
	t.Parallel()
	for _, lostSince := range []string{"the start", "the claim", "the run"} {
		for _, paid := range []bool{false, true} {
			var bank searchableBank
			m := apptest.WatchedMailer(apptest.NewApp(t), bank.configure)
			backups := map[string]func(){}
			s := newSettlement(m, 1, func(ctx context.Context, run int) error {
				if run > 1 {
					return startPayout(ctx, m)
				}
				backups["the run"] = m.Snapshot()
				m.Must(startPayout(ctx, m))
				if paid {
					m.RunDue()
				}
				backups[lostSince]()
				m.SwitchOver()
				return nil
			})
			backups["the start"] = m.Snapshot()
			s.start()
			backups["the claim"] = m.Snapshot()

			s.wantSuccess(2)
			apptest.Equal(t, "transfers after losing "+lostSince, bank.transfers.Load(), 1)
			apptest.Equal(t, "warned", strings.Contains(m.Logs.String(), keptSuccessWarning), false)
		}
	}
}

func TestJob_RunsAgainIfStoringItsResultRevealsTheFailover(t *testing.T) {
	t.Parallel()
	for name, firstWrite := range map[string]func(write func() error) error{
		"the write reaches the new primary": func(write func() error) error { return write() },
		"the result waits for the database": func(func() error) error { return store.Unavailable(apptest.ErrBoom) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.WatchedMailer(apptest.NewApp(t))
			s := newSettlement(m, 1, func(context.Context, int) error { return nil })
			s.start()
			m.Database.Intercept = func(name string, call func() error) error {
				if name != "operation.transition" {
					return call()
				}
				m.Database.Intercept = nil
				m.SwitchOver()
				return firstWrite(call)
			}

			_, _ = m.Step("recover:settle") // storing may fail
			apptest.Idle(time.Minute, m.App)
			apptest.Equal(t, "runs", s.runs, 2)
		})
	}
}

func TestJob_KeepsItsSuccessIfTheRerunCannotSucceed(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		maxAttempts int
		firstTakes  time.Duration // the deadline is five minutes away
		rerun       error
		runs        int
	}{
		"past its deadline":      {firstTakes: 5 * time.Minute, runs: 1},
		"its only attempt fails": {maxAttempts: 1, rerun: apptest.ErrBoom, runs: 2},
		"every attempt fails":    {maxAttempts: 2, rerun: apptest.ErrBoom, runs: 3},
		"it returns a Failure":   {rerun: &retryproof.Failure{Code: "already-sent"}, runs: 2},
		"it is throttled":        {rerun: retryproof.Throttled(6 * time.Minute), runs: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.WatchedMailer(apptest.NewApp(t))
			s := newSettlement(m, test.maxAttempts, func(_ context.Context, run int) error {
				if run > 1 {
					return test.rerun
				}
				m.Clock.Advance(test.firstTakes)
				m.SwitchOver()
				return nil
			})
			s.start(retryproof.GiveUpAt(m.Clock.Now().Add(5 * time.Minute)))

			s.wantSuccess(test.runs)
			apptest.Equal(t, "warnings", strings.Count(m.Logs.String(), keptSuccessWarning), 1)

			// Nothing was lost, and the kept success must not count as proof of the opposite.
			m.Submit(admin.NothingLost, admin.Done)
		})
	}
}

func TestJob_RunsOnceAcrossALosslessFailover(t *testing.T) {
	t.Parallel()
	lossless := func(c *retryproof.Config) { c.Topology.LosslessFailovers = true }
	m := apptest.WatchedMailer(apptest.NewApp(t, lossless))
	s := newSettlement(m, 1, func(context.Context, int) error {
		m.SwitchOver()
		return nil
	})
	m.Drain()
	s.start()
	s.wantSuccess(1)
}

func TestJob_RunsOnceIfItBeginsAfterTheLoss(t *testing.T) {
	t.Parallel()
	m := apptest.WatchedMailer(apptest.NewApp(t))
	s := newSettlement(m, 1, func(context.Context, int) error { return nil })
	s.start()
	m.SwitchOver()
	s.wantSuccess(1)
}

// A failover usually takes longer than a lease. Afterwards, the claim of any replica races with the
// result that the job's process has kept in memory.
func TestJob_SuccessThatOutlastsItsLeaseIsNotAFailure(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		failsOver bool
		deadline  time.Duration
		runs      int
	}{
		"restart":                     {deadline: time.Hour, runs: 1},
		"failover":                    {failsOver: true, deadline: time.Hour, runs: 2},
		"failover, past its deadline": {failsOver: true, deadline: 30 * time.Second, runs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.WatchedMailer(apptest.NewApp(t))
			s := newSettlement(m, 1, func(context.Context, int) error { return nil })
			s.start(retryproof.GiveUpAt(m.Clock.Now().Add(test.deadline)))
			m.Database.Intercept = func(name string, call func() error) error {
				if name == "operation.transition" {
					return store.Unavailable(apptest.ErrBoom)
				}
				return call()
			}
			_, _ = m.Step("recover:settle") // storing fails
			m.Database.Intercept = nil

			m.Clock.Advance(time.Minute)
			if test.failsOver {
				m.SwitchOver()
			}
			s.wantSuccess(test.runs) // the claim comes first
		})
	}
}
