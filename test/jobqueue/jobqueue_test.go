package jobqueue

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

var errDown = errors.New("the mail server is down")

func TestInsert_NeedsACommittedTransaction(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		mail := a.define("mail", takes(0))
		_, err := mail.Start(a.Context(), nil, "no transaction")
		equal(a, "code", retrytype.CodeOf(err), retrytype.CodeInvalid)

		err = a.client.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := mail.Start(ctx, tx, "rolled back")
			a.must(err)
			return errDown
		})
		equal(a, "rolled back", errors.Is(err, errDown), true)

		id := a.start(mail, "committed").ID
		a.runFor(time.Second)
		a.wantState(mail, id, retryproof.StateSucceeded)
		equal(a, "jobs that ran", len(a.began), 1)
	})
}

func TestInsert_WorksWithoutRun(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		web := a.define("mail", takes(0))
		id := a.start(web, "ann").ID
		a.sleep(time.Minute)
		a.wantState(web, id, retryproof.StateScheduled)

		a.connect(a.client.DB())
		a.define("mail", takes(0))
		a.runFor(time.Second)
		a.wantState(web, id, retryproof.StateSucceeded)
	})
}

func TestInsert_NeitherMergesNorSerializesEqualJobs(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		reindex := a.define("reindex", takes(30*time.Second))
		for range 3 {
			a.start(reindex, "product 3")
		}
		a.runFor(5 * time.Second)
		equal(a, "concurrent runs", len(a.began["product 3"]), 3)
	})
}

func TestUnique_OutlastsFailureAndRetention(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		mail := a.define("mail", func(context.Context, string) error {
			return fmt.Errorf("sending: %w", &retryproof.Failure{Code: "bounced"})
		})
		once := retryproof.OncePer(retryproof.Scope{Key: "user-7"})
		id := a.start(mail, "ann", once).ID
		a.runFor(time.Second)
		a.sleep(365 * 24 * time.Hour)
		a.runFor(time.Minute)

		want := retryproof.StartResult{ID: id, Duplicate: true, State: retryproof.StateFailed}
		equal(a, "result", a.start(mail, "ann", once), want)
		a.runFor(time.Second)
		equal(a, "runs", len(a.began["ann"]), 1)

		other := a.define("sms", takes(0))
		equal(a, "duplicate in another kind of job", a.start(other, "ann", once).Duplicate, false)
	})
}

func TestRetry_BacksOffUntilMaxAttempts(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		fail := func(context.Context, string) error { return errDown }
		mail := a.define("mail", fail, retryproof.JobConfig{MaxAttempts: 4})
		id := a.start(mail, "ann").ID
		a.runFor(time.Minute)
		a.wantState(mail, id, retryproof.StateFailed)

		began := a.began["ann"]
		equal(a, "runs", len(began), 4)
		for i := range len(began) - 1 {
			pause, want := began[i+1].Sub(began[i]), 5*time.Second<<i
			if (pause - want).Abs() > want/2 {
				a.Errorf("pause %d: got %v, want about %v", i, pause, want)
			}
		}
	})
}

func buggyTemplate(context.Context, string) error { panic("no such field") }

func TestPanic_IsRetriedAndLoggedWithItsStack(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		mail := a.define("mail", buggyTemplate)
		id := a.start(mail, "ann").ID
		a.runFor(9 * time.Second)
		a.wantState(mail, id, retryproof.StateRetrying)
		equal(a, "runs", len(a.began["ann"]), 2)
		for _, want := range []string{"no such field", "buggyTemplate", string(id)} {
			if !strings.Contains(a.log.String(), want) {
				a.Errorf("the log lacks %q:\n%s", want, a.log.String())
			}
		}
	})
}

func TestTimeout_IsAMinuteForEveryAttempt(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		export := a.define("export", func(ctx context.Context, _ string) error {
			began := time.Now()
			<-ctx.Done()
			equal(a, "time allowed", time.Since(began), time.Minute)
			return ctx.Err()
		})
		long := a.define("long", takes(5*time.Minute), retryproof.JobConfig{Timeout: time.Hour})
		a.start(export, "hangs")
		id := a.start(long, "slow").ID

		a.runFor(2 * time.Minute)
		equal(a, "runs that timed out", len(a.began["hangs"]), 2)
		equal(a, "runs with a longer timeout", len(a.began["slow"]), 1)
		a.wantState(long, id, retryproof.StateSucceeded) // Run has waited for it
	})
}

func TestAt_CanBeMovedUntilTheFirstAttempt(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		mail := a.define("mail", func(context.Context, string) error { return errDown })
		soon := time.Now().Add(10 * time.Second)
		id := a.start(mail, "ann", retryproof.At(soon.Add(time.Hour))).ID
		move := func(ctx context.Context, tx store.DB) error {
			return mail.Reschedule(ctx, tx, id, retryproof.At(soon))
		}
		a.must(a.client.Transact(a.Context(), move))

		a.runFor(9 * time.Second)
		equal(a, "early runs", len(a.began["ann"]), 0)
		a.runFor(3 * time.Second)
		equal(a, "runs", len(a.began["ann"]), 1)

		err := a.client.Transact(a.Context(), move)
		equal(a, "code", retrytype.CodeOf(err), retrytype.CodeStateChanged)
	})
}

func TestCancel_DoesNotInterruptTheAttempt(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		export := a.define("export", func(ctx context.Context, _ string) error {
			a.sleep(50 * time.Second)
			equal(a, "the context's error", ctx.Err(), nil)
			return nil
		})
		id := a.start(export, "ann").ID
		time.AfterFunc(time.Second, func() {
			cancel := func(ctx context.Context, tx store.DB) error { return export.Cancel(ctx, tx, id) }
			equal(a, "Cancel", a.client.Transact(a.Context(), cancel), nil)
		})

		a.runFor(time.Minute)
		a.wantState(export, id, retryproof.StateCanceled)
		equal(a, "runs", len(a.began["ann"]), 1)
		equal(a, "log", a.log.String(), "")
	})
}

func failFirstAttempt(ctx context.Context) error {
	if attempt, _ := retryproof.AttemptFromContext(ctx); !attempt.Repeat {
		return errDown
	}
	return nil
}

func TestOnce_CommitsTheWritesOfARetriedJobOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		mail := a.define("mail", takes(0))
		bill := a.define("bill", func(ctx context.Context, in string) error {
			attempt, _ := retryproof.AttemptFromContext(ctx)
			scope := retryproof.Scope{Endpoint: "save-bill", Key: retryproof.Key(attempt.ID)}
			_, err := retryproof.Once(ctx, a.client, scope, in, func(ctx context.Context, tx store.DB) (bool, error) {
				_, err := mail.Start(ctx, tx, "receipt")
				return true, err
			})
			equal(a, "Once", err, nil)
			return failFirstAttempt(ctx)
		})

		a.start(bill, "ann")
		a.runFor(20 * time.Second)
		equal(a, "runs", len(a.began["ann"]), 2)
		equal(a, "receipts", len(a.began["receipt"]), 1)
	})
}

func TestWorkers_BelongToOneKindOfJob(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		bulk := a.define("bulk", takes(30*time.Second))
		narrow := a.define("narrow", takes(30*time.Second), retryproof.JobConfig{Concurrency: 1})
		wide := a.define("wide", takes(30*time.Second), retryproof.JobConfig{Concurrency: 20})
		urgent := a.define("urgent", takes(0))
		for range 30 {
			a.start(bulk, "bulk")
			a.start(narrow, "narrow")
			a.start(wide, "wide")
		}
		later := retryproof.At(time.Now().Add(time.Second))
		a.start(bulk, "same kind", later)
		a.start(urgent, "own kind", later)

		a.runFor(20 * time.Second)
		equal(a, "one tenant's workers by default", len(a.began["bulk"]), 6)
		equal(a, "one tenant's workers of 1", len(a.began["narrow"]), 1)
		equal(a, "one tenant's workers of 20", len(a.began["wide"]), 17)
		equal(a, "runs behind the backlog", len(a.began["same kind"]), 0)
		equal(a, "runs beside the backlog", len(a.began["own kind"]), 1)
	})
}

func TestContext_LacksTheValuesOfRun(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		type userKey struct{}
		mail := a.define("mail", func(ctx context.Context, _ string) error {
			equal(a, "value", ctx.Value(userKey{}), nil)
			return nil
		})
		id := a.start(mail, "ann").ID

		ctx, cancel := context.WithTimeout(a.Context(), time.Second)
		defer cancel()
		a.must(a.client.Run(context.WithValue(ctx, userKey{}, "ann")))
		a.wantState(mail, id, retryproof.StateSucceeded)
	})
}

func TestOutage_SlowsDownJobsThatHaveNotRun(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		const jobs = 50
		back := time.Now().Add(10 * time.Second)
		mail := a.define("mail", func(context.Context, string) error {
			if time.Now().Before(back) {
				return errDown
			}
			return nil
		})
		for n := range jobs {
			a.start(mail, fmt.Sprint(n))
		}

		a.runFor(30 * time.Second)
		delayed := 0
		for _, began := range a.began {
			if !began[0].Before(back) {
				delayed++
			}
		}
		equal(a, "most have waited", delayed > jobs/2, true)
		equal(a, "jobs that ran", len(a.began), jobs)
	})
}

func TestInput_WithAnUnknownFieldWaits(t *testing.T) {
	t.Parallel()
	simulate(t, func(a *app) {
		type oldEmail struct{ To string }
		type newEmail struct{ To, Language string }
		newRelease := a.client
		mail, err := retryproof.DefineJob(newRelease, "mail", func(_ context.Context, email newEmail) error {
			a.began[email.Language] = append(a.began[email.Language], time.Now())
			return nil
		})
		a.must(err)
		a.must(newRelease.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := mail.Start(ctx, tx, newEmail{To: "ann", Language: "fr"})
			return err
		}))

		a.connect(newRelease.DB())
		_, err = retryproof.DefineJob(a.client, "mail", func(context.Context, oldEmail) error { return nil })
		a.must(err)
		a.runFor(time.Second)

		a.client = newRelease
		a.runFor(time.Minute)
		equal(a, "runs in the new release", len(a.began["fr"]), 1)
	})
}
