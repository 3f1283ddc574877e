package retrytest_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestEnv_ListsOnlyCommittedWorkInOrder(t *testing.T) {
	t.Parallel()
	env := retrytest.New(t, memory.New())
	app := newApp(t, env.Client, &fakeMail{})
	_ = env.Client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		must(t, app.addUser(ctx, tx, "eve"))
		return errDown
	})
	for _, user := range []string{"cy", "ann", "bob", "cy"} {
		must(t, app.SignUp(t.Context(), user))
	}

	for range 2 {
		wantList(t, retrytest.Started[Email](env, "welcome"), Email{"cy"}, Email{"ann"}, Email{"bob"})
		wantList(t, bodies(env.Published()), "cy", "ann", "bob", "cy")
		wantList(t, bodies(env.Published("other")))
		env.Drain()
	}
	must(t, env.Errors())
}

func TestEnv_EnsureReturnsItsResultAfterDrain(t *testing.T) {
	t.Parallel()
	env := retrytest.New(t, memory.New())
	double, err := retryproof.Define(env.Client, "double", retryproof.Operation[store.DB, int, int, int]{
		Repeat: retryproof.Never(),
		Call:   func(_ context.Context, _ string, n int) (int, error) { return 2 * n, nil },
	})
	must(t, err)

	if _, err := double.Ensure(t.Context(), scopeOf("ann"), 2); retrytype.CodeOf(err) != retrytype.CodeInProgress {
		t.Fatalf("before Drain: got %v, want CodeInProgress", err)
	}
	env.Drain()
	if got, err := double.Ensure(t.Context(), scopeOf("ann"), 2); got != 4 || err != nil {
		t.Errorf("after Drain: got %d, %v; want 4", got, err)
	}
}

func TestEnv_DrainFollowsEventsThroughSagasToJobs(t *testing.T) {
	t.Parallel()
	env, mail := retrytest.New(t, memory.New()), &fakeMail{}
	app := newApp(t, env.Client, mail)
	config := retryproof.JobConfig{RenamedFrom: "bill"}
	hooks := retryproof.JobHooks[store.DB, Email]{
		Redact: func(Email) Email { return Email{} },
	}
	receipt, err := retryproof.DefineJobWithHooks(env.Client, "receipt", mail.Send, config, hooks)
	must(t, err)
	trial, err := saga.Define(env.Client, "trial", saga.Call("open", saga.Operation[store.DB, Email, int]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(context.Context, string, Email) (int, error) { return 1, nil },
		Commit: func(ctx context.Context, tx store.DB, in Email, _ int) (Email, error) {
			_, err := receipt.Start(ctx, tx, in, retryproof.OncePer(scopeOf(in.To)))
			return in, err
		},
	}))
	must(t, err)
	must(t, env.Client.Subscribe("trials", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
		_, err := trial.Start(ctx, tx, m.Scope(), Email{To: string(m.Body)})
		return err
	}))

	const users = 200
	began := env.Now()
	for i := range users {
		must(t, app.SignUp(t.Context(), strconv.Itoa(i)))
	}
	env.Drain()

	must(t, env.Errors())
	if len(mail.sent) != 2*users || !env.Now().Equal(began) {
		t.Errorf("sent %d emails in %v, want %d in no time", len(mail.sent), env.Now().Sub(began), 2*users)
	}
	for _, name := range []string{"trial", "receipt"} {
		if got := retrytest.Started[Email](env, name); len(got) != users || got[0].To == "" {
			t.Errorf("%s was started with %v, want %d addresses", name, got, users)
		}
	}
}

func TestEnv_AdvanceRunsWorkAtItsTime(t *testing.T) {
	t.Parallel()
	noon := time.Date(2020, time.March, 1, 12, 0, 0, 0, time.UTC)
	env := retrytest.New(t, memory.New(), retryproof.Config{Clock: clocktest.New(noon)})

	var times []string
	remind, err := retryproof.DefineJob(env.Client, "remind", func(context.Context, int) error {
		times = append(times, env.Now().Format("02 15:04:05"))
		return nil
	})
	must(t, err)
	nightly := func(ctx context.Context, tx store.DB, due time.Time) error {
		_, err := remind.Start(ctx, tx, 0, retryproof.OncePer(scopeOf(due.Format(time.DateOnly))), retryproof.At(due.Add(time.Hour)))
		return err
	}
	must(t, env.Client.Every("nightly", retryproof.Daily(2, 0, time.UTC), nightly))

	env.Advance(39*time.Hour - time.Second)
	wantList(t, times, "02 03:00:00")
	env.Advance(time.Second)
	wantList(t, times, "02 03:00:00", "03 03:00:00")
}

func TestEnv_AdvanceRetriesSubscribersAndOutlastsABreaker(t *testing.T) {
	t.Parallel()
	env, mail := retrytest.New(t, memory.New()), &fakeMail{err: errDown}
	app := newApp(t, env.Client, mail)
	errEarly := errors.New("too early")
	must(t, env.Client.Subscribe("slow", func(ctx context.Context, tx store.DB, m retryproof.Message) error {
		if m.Attempt < 3 {
			return errEarly
		}
		return env.Client.Publish(ctx, tx, retryproof.Event{Type: "handled"})
	}, retryproof.SubscriptionConfig{Types: []string{"user.created"}}))

	for i := range 20 {
		must(t, app.SignUp(t.Context(), strconv.Itoa(i)))
	}
	env.Advance(time.Minute)
	mail.err = nil
	env.Advance(time.Hour)

	wantList(t, []int{len(mail.sent), len(env.Published("handled"))}, 20, 20)
	if err := env.Errors(); !errors.Is(err, errEarly) {
		t.Errorf("got the errors %v, want %v", err, errEarly)
	}
}

// stoppable is a test whose Fatalf only ends the goroutine.
type stoppable struct{ testing.TB }

func (stoppable) Fatalf(string, ...any) { runtime.Goexit() }

func TestEnv_MisuseFailsTheTest(t *testing.T) {
	t.Parallel()
	env := retrytest.New(stoppable{t}, memory.New())
	newApp(t, env.Client, &fakeMail{})
	endless := func(context.Context) (int, error) { return 1, nil }
	must(t, extend.AddTask(env.Client, extend.Task{Name: "endless", RunOnce: endless, Drain: true}))

	for name, misuse := range map[string]func(){
		"an unknown name": func() { retrytest.Started[Email](env, "goodbye") },
		"another type":    func() { retrytest.Started[string](env, "welcome") },
		"endless work":    env.Drain,
	} {
		var call sync.WaitGroup
		call.Go(func() {
			misuse()
			t.Errorf("%s did not fail the test", name)
		})
		call.Wait()
	}
}

func TestEnv_AdvanceEndsTheSleepOfASaga(t *testing.T) {
	t.Parallel()
	env, mail := retrytest.New(t, memory.New()), &fakeMail{}
	wakeAt := env.Now().Add(14 * 24 * time.Hour)
	trial, err := saga.Define(env.Client, "trial",
		saga.Sleep[store.DB]("free", func(Email) time.Time { return wakeAt }),
		saga.Call("bill", saga.Operation[store.DB, Email, int]{
			Repeat: retryproof.Within(time.Hour),
			Call:   func(ctx context.Context, _ string, in Email) (int, error) { return 1, mail.Send(ctx, in) },
		}))
	must(t, err)
	must(t, env.Client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		_, err := trial.Start(ctx, tx, scopeOf("ann"), Email{"ann"})
		return err
	}))

	env.Advance(wakeAt.Sub(env.Now()) - time.Second)
	wantList(t, mail.sent)
	env.Advance(time.Second)
	wantList(t, mail.sent, Email{"ann"})
	must(t, env.Errors())
}
