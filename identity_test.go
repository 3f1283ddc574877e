package retryproof_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// notifier is an operation that records the attempts of its calls.
type notifier struct {
	*retryproof.Runner[store.DB, int, int, int]
	calls []retryproof.Attempt
}

func newNotifier(a *app, name string) *notifier {
	s := new(notifier)
	var err error
	s.Runner, err = retryproof.Define(a.Client, name, retryproof.Operation[store.DB, int, int, int]{
		Repeat: retryproof.Never(),
		Call: func(ctx context.Context, _ string, in int) (int, error) {
			attempt, _ := retryproof.AttemptFromContext(ctx)
			s.calls = append(s.calls, attempt)
			return in, nil
		},
	})
	a.must(err)
	return s
}

// inOnce runs fn as the request with the tests' scope.
func (a *app) inOnce(fn func(context.Context, store.DB) error) error {
	return errOf(retryproof.Once(a.Context(), a.Client, scope, 10, func(ctx context.Context, tx store.DB) (int, error) {
		return 0, fn(ctx, tx)
	}))
}

func creditAnn(ctx context.Context, tx store.DB) error { return credit(ctx, tx, "ann", 10) }

// wantTaken checks that s can neither run, start nor void the scope of a request that has succeeded.
func (s *notifier) wantTaken(a *app) {
	a.Helper()
	var info retryproof.Info
	a.wantError(errOf(s.Do(a.Context(), scope, 10, retryproof.WithInfo(&info))), retrytype.NotDone, retrytype.CodeKeyReused)
	equal(a, "state after Do", info.State, retrytype.StateSucceeded)

	_, info, err := s.Void(a.Context(), scope)
	a.wantError(err, retrytype.NotDone, retrytype.CodeKeyReused)
	equal(a, "state after Void", info.State, retrytype.StateSucceeded)

	if !a.Config().Topology.StrongClaims { // Start would need a Region
		err = a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error { return s.Start(ctx, tx, scope, 10) })
		a.wantError(err, retrytype.NotDone, retrytype.CodeKeyReused)
	}
	equal(a, "calls", len(s.calls), 0)
}

func TestKey_OfOnceStopsOperations(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		email := newNotifier(a, "email")
		a.must(a.inOnce(creditAnn))
		email.wantTaken(a)
	})
}

func TestKey_OfOperationStopsOthersEvenAsTombstone(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	u, email := newTopUp(a), newNotifier(a, "email")
	a.must(u.do())

	for range 2 {
		email.wantTaken(a)
		a.wantError(a.inOnce(creditAnn), retrytype.NotDone, retrytype.CodeKeyReused)
		a.clock.Advance(a.Config().Retention.Operations + time.Hour)
		a.must(errOf(a.step("prune")))
	}
	a.wantError(u.do(), retrytype.Done, retrytype.CodeResultExpired)
	a.wantBalance("ann", 10)
}

func TestKey_UnfinishedRequestIsNotReportedAsFinal(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u, email := newTopUp(a), newNotifier(a, "email")
		u.wantUnknown(u.doWith(errBoom))

		_, _, err := email.Void(a.Context(), scope)
		u.wantUnknown(err)
		u.wantUnknown(errOf(email.Do(a.Context(), scope, 10)))
		u.wantUnknown(a.inOnce(creditAnn))

		u.recoverAfter(time.Minute, 1)
		u.wantSucceeded(2)
	})
}

func TestKey_FreedByOneAPIIsFreeForAnother(t *testing.T) {
	t.Parallel()
	eachKeyStore(t, func(a *app) {
		u := newTopUp(a)
		a.wantError(u.doWith(retryproof.NoEffect(nil)), retrytype.NotDone, retrytype.CodeUnavailable)
		a.must(a.inOnce(creditAnn))
		a.wantError(u.do(), retrytype.NotDone, retrytype.CodeKeyReused)
		a.wantBalance("ann", 10)
	})
}

func TestStart_ChildrenOfOneRequestAreDistinctAndFoundLater(t *testing.T) {
	t.Parallel()
	for _, parent := range []string{"Once", "Commit"} {
		a := newApp(t)
		email, sms, push := newNotifier(a, "email"), newNotifier(a, "sms"), newNotifier(a, "push")
		later := retryproof.At(a.clock.Now().Add(time.Hour))
		start := func(ctx context.Context, tx store.DB) error {
			return errors.Join(email.Start(ctx, tx, scope, 1), sms.Start(ctx, tx, scope, 1, later), push.Start(ctx, tx, scope, 1))
		}
		if parent == "Once" {
			a.must(a.inOnce(start))
		} else {
			a.must(newTopUp(a, func(op *topUpOperation) {
				op.Commit = func(ctx context.Context, tx store.DB, _ int, _ string) (string, error) { return "", start(ctx, tx) }
			}).do())
		}

		a.must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
			return errors.Join(sms.Reschedule(ctx, tx, scope), push.Cancel(ctx, tx, scope))
		}))
		a.wantFinished("recover:email", 1)
		a.wantFinished("recover:sms", 1)
		a.wantStep("recover:push", 0)

		call := email.calls[0]
		equal(t, "ID of the call's scope", email.ID(call.Scope), call.ID)
		for _, s := range []retrytype.Scope{scope, call.Scope} {
			record, err := email.Get(t.Context(), email.ID(s))
			a.must(err)
			equal(t, "record", record.ID, call.ID)

			restored, err := email.Restore(t.Context(), s, 1, a.clock.Now())
			a.must(err)
			equal(t, "restored", restored, false)
		}
	}
}

func TestRestore_RebuildsChildOfSurvivingRequest(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	email := newNotifier(a, "email")
	a.must(a.inOnce(creditAnn))
	a.must(errOf(email.Restore(t.Context(), scope, 1, a.clock.Now())))

	child := scope
	child.Parent = email.ID(scope)
	a.must(errOf(a.Record(t.Context(), email.ID(child))))
}

func TestProviderKey_FindsTheRecord(t *testing.T) {
	t.Parallel()
	for prefix, format := range map[string]retrytype.KeyFormat{"op": retrytype.KeyCompact, "pay": retrytype.KeyUUID} {
		newUnknown := func() (*topUp, retrytype.ID) {
			a := newApp(t, func(c *retryproof.Config) { c.IDPrefixes = map[string]string{"a": "other", prefix: scope.Endpoint} })
			u := newTopUp(a, func(op *topUpOperation) { op.KeyFormat = format })
			u.wantUnknown(u.doWith(errBoom))
			return u, retrytype.ID(strings.ToUpper(u.keys[0]))
		}

		u, key := newUnknown()
		record, err := u.op.Get(t.Context(), key)
		u.must(err)
		equal(t, "record", record.ID, retrytype.RequestID(prefix, u.Config().Service, scope))

		shown, err := admin.New(u.Client).Request(t.Context(), key)
		u.must(err)
		equal(t, "request in the console", shown.ID, u.id)

		report := retryproof.Report[string]{Source: "webhook", Reply: "ch_1"}
		ofStaging := retrytype.InstallationID("ins_0123456789abcdef").ProviderKey(u.id, format)
		u.wantError(errOf(u.op.Report(t.Context(), retrytype.ID(ofStaging), report)), retrytype.NotDone, retrytype.CodeNotFound)
		u.must(errOf(u.op.Report(t.Context(), key, report)))
		u.wantBalance("ann", 10)

		u, key = newUnknown()
		resolution := retryproof.Resolution[string]{State: retrytype.StateSucceeded, Reply: "ch_1", Actor: "eve", Reason: "seen"}
		u.must(u.op.Resolve(t.Context(), key, resolution))
		u.wantBalance("ann", 10)
	}
}

func TestIDPrefixes_InvalidOnesAreRejected(t *testing.T) {
	t.Parallel()
	for prefix, pattern := range map[string]string{"a_b": "orders", "": "orders", "pay": "["} {
		_, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", IDPrefixes: map[string]string{prefix: pattern}})
		equal(t, "code", retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}
