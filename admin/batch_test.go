package admin_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestCallAgain_NeedsTheNumberOfPossibleDuplicates(t *testing.T) {
	t.Parallel()
	s := newShop(t, withoutAbort)
	declined := s.attempted("declined", &retryproof.Failure{})
	c := command(admin.CallAgain, declined, s.attempted("a", errTimeout), s.attempted("b", errTimeout))
	s.clock.Advance(time.Hour)

	for c.Duplicates = range 2 {
		equal(t, "code", codeOf(s.Submit(t.Context(), c)), retrytype.CodeInvalid)
	}
	equal(t, "stored actions", len(all(s, s.Actions, admin.Filter{})), 0)

	c.Duplicates = 2
	s.submit(s.Admin, c, admin.Done, admin.Done, admin.Done)
}

func TestCallAgain_CoversOneOperationIfItMayDuplicate(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	hook := must(retryproof.Define(s.client, "hook", retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (string, error) { return "", errTimeout },
	}))
	start := func(ctx context.Context, tx store.DB) error {
		_, err := hook.Start(ctx, tx, scope("ann", "h"), "")
		return err
	}
	equal(t, "Start", s.client.Transact(t.Context(), start), nil)
	s.step("recover:hook")

	c := command(admin.CallAgain, string(hook.ID(scope("ann", "h"))), s.attempted("payout", errTimeout))
	c.Duplicates = 2
	s.clock.Advance(time.Hour)
	equal(t, "code", codeOf(s.Submit(t.Context(), c)), retrytype.CodeInvalid)

	h := s.console()
	for page, want := range map[string]bool{"work?state=unknown": false, "work?state=unknown&name=hook": true} {
		body := send(h, "GET /"+page, "").Body.String()
		equal(t, "offered on "+page, strings.Contains(body, `value="call-again"`), want)
	}
}

func withEmptySearch(_ *retryproof.Config, op *operation) {
	op.Lookup = func(context.Context, string, string) (charge, error) { return charge{}, retryproof.ErrNotAtProvider }
}

func TestRetry_ReportsThatItOnlySearches(t *testing.T) {
	t.Parallel()
	s := newShop(t, withEmptySearch)
	action := s.submit(s.Admin, command(admin.Retry, s.attempted("k", errTimeout)), admin.Done)
	equal(t, "has a detail", action.Detail != "", true)
}

func TestCallAgain_SendsAHeldRequestOnlyIfDeclared(t *testing.T) {
	t.Parallel()
	for declared, want := range map[bool]admin.ActionStatus{true: admin.Done, false: admin.Failed} {
		s := newShop(t, func(_ *retryproof.Config, op *operation) {
			op.Repeat, op.CallAgainIfHeld = retryproof.Within(day), declared
		})
		restore.RequireCheck(s.client, func(context.Context, bool) error { return nil })
		s.step("check")
		id := s.unknown("ann", "k")

		s.clock.Advance(time.Minute)
		s.submit(s.Admin, command(admin.Restored, "backup"), admin.Done)
		for range 3 {
			s.clock.Advance(time.Minute)
			s.step("check")
			s.step("recover:pay")
		}
		equal(t, "stage", s.request(id).Stage, "held")
		s.submit(s.tool(), command(admin.CallAgain, id), want)
	}
}

func TestCallAgain_CanBeForcedOnceAReopenedFailureStalls(t *testing.T) {
	t.Parallel()
	s := newShop(t, withoutAbort, func(_ *retryproof.Config, op *operation) {
		op.Lookup = func(context.Context, string, string) (charge, error) { return charge{}, errTimeout }
	})
	c := command(admin.CallAgain, s.attempted("declined", &retryproof.Failure{}))
	s.callErr = nil

	for _, wantCalls := range []int{1, 2} {
		s.submit(s.Admin, c, admin.Done)
		s.clock.Advance(time.Minute)
		s.step("recover:pay")
		equal(t, "calls", s.calls, wantCalls)
		c.Force = true
	}
}

func TestCancel_OfSeveralNeedsAPausedQueue(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.callErr = nil
	drained := []string{s.start("a", 0), s.start("b", 0)}
	s.step("recover:pay")
	waiting := []string{s.start("c", 0), s.start("d", 0)}
	messages := []string{"subscription/billing/1", "subscription/billing/2"}

	for _, targets := range [][]string{waiting, drained, messages} {
		equal(t, "code", codeOf(s.Submit(t.Context(), command(admin.Cancel, targets...))), retrytype.CodeInvalid)
	}
	equal(t, "stored actions", len(all(s, s.Actions, admin.Filter{})), 0)

	// No worker is about to take work that is not due.
	s.submit(s.Admin, command(admin.Cancel, s.start("e", day), s.start("f", day)), admin.Done, admin.Done)

	s.submit(s.Admin, command(admin.Pause, "operation/pay"), admin.Done)
	s.submit(s.Admin, command(admin.Cancel, waiting...), admin.Done, admin.Done)
}

func TestCancel_OfARemovedJobNeedsNoPause(t *testing.T) {
	t.Parallel()
	old := newShop(t)
	job := must(retryproof.DefineJob(old.client, "mail", deliver))
	old.step("manifest")
	leftovers := []string{old.startMail(job), old.startMail(job)}

	s := openShop(t, old.db.Store)
	s.clock.Advance(time.Hour)
	s.submit(s.Admin, command(admin.Cancel, leftovers...), admin.Done, admin.Done)
}
