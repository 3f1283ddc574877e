package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// searchable is a mailer with a Lookup. At first its calls end in doubt, and its search is empty.
type searchable struct {
	*apptest.Mailer
	callErr, searchErr error
}

func newSearchable(t *testing.T, repeat retryproof.Repeat, lag time.Duration) *searchable {
	t.Helper()
	s := &searchable{callErr: apptest.ErrBoom, searchErr: retryproof.ErrNotAtProvider}
	s.Mailer = apptest.WatchedMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
		op.Repeat = repeat
		op.SearchLag = lag
		op.Abort = nil
		op.Reference = func(reply string) string { return reply }
		op.Lookup = func(context.Context, string, string) (string, error) { return "sent", s.searchErr }
	})
	s.Send = func() error { return s.callErr }
	return s
}

// runFor runs recovery at short intervals, and then checks the result.
func (s *searchable) runFor(d time.Duration, calls int, state retrytype.State) {
	s.Helper()
	const turns = 60
	for range turns {
		_, _ = s.Step("recover:mail")
		s.Clock.Advance(d / turns)
	}
	s.After(0, calls, state)
}

func (s *searchable) resolve(state retrytype.State, force bool) error {
	resolution := retryproof.Resolution[string]{State: state, Reply: "sent", Actor: "olga", Reason: "checked", Force: force}
	return s.Op.Resolve(s.Context(), s.Op.ID(apptest.Scope), resolution)
}

func (s *searchable) wantRejected(state retrytype.State, force bool) {
	s.Helper()
	s.WantError(s.resolve(state, force), retrytype.NotDone, retrytype.CodeStateChanged)
}

func (s *searchable) report(reply string, err error, want retryproof.ReportResult) {
	s.Helper()
	report := retryproof.Report[string]{Source: "webhook", Reply: reply, Err: err}
	got, err := s.Op.Report(s.Context(), s.Op.ID(apptest.Scope), report)
	s.Must(err)
	apptest.Equal(s, "result of the report", got, want)
}

func (s *searchable) wantFailure(code string) {
	s.Helper()
	record, err := s.Op.Get(s.Context(), s.Op.ID(apptest.Scope))
	s.Must(err)
	apptest.Equal(s, "failure", record.Failure.Code, code)
}

func TestSearchLag_RequiresLookupAndReference(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	_, err := retryproof.Define(a.Client, "mail", apptest.MailOperation{
		Call:      func(context.Context, string, string) (string, error) { return "", nil },
		Repeat:    retryproof.Never(),
		SearchLag: time.Minute,
	})
	a.WantInvalid(err, "SearchLag", "Lookup", "Reference: func(reply string) string")
}

func TestSearchLag_DelaysCopies(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.UpTo(3), 0)
	s.Must(s.Start("ann"))
	s.runFor(70*time.Second, 1, retrytype.StateUnknown)

	s.searchErr = nil
	s.runFor(5*time.Minute, 1, retrytype.StateSucceeded)
}

func TestSearchLag_GrantsFiveCallsOnlyIfDeclared(t *testing.T) {
	t.Parallel()
	for lag, calls := range map[time.Duration]int{0: 1, time.Minute: 6} {
		s := newSearchable(t, retryproof.Never(), lag)
		s.Must(s.Start("ann"))
		s.runFor(time.Minute, 1, retrytype.StateUnknown)
		s.runFor(72*time.Hour, calls, retrytype.StateUnknown)
	}
}

func TestSearchLag_LateEffectOpensConflict(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), time.Minute)
	s.Must(s.Start("ann"))
	s.After(0, 1, retrytype.StateUnknown)

	s.callErr = nil
	s.runFor(3*time.Minute, 2, retrytype.StateSucceeded)
	s.report("another", nil, retryproof.ReportConflict)
}

func TestSearchLag_ReleasesHeldWork(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), time.Minute)
	s.callErr = nil
	s.Must(s.Start("ann"))
	s.Clock.Advance(time.Second)
	s.SwitchOver()

	s.runFor(time.Minute, 0, retrytype.StateUnknown)
	s.runFor(2*time.Minute, 1, retrytype.StateSucceeded)
}

func TestSearchLag_FailsRequestOfDo(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), time.Minute)
	s.WantError(apptest.ErrOf(s.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.Unknown, retrytype.CodeUnknown)

	s.runFor(2*time.Minute, 1, retrytype.StateFailed)
	s.wantFailure("not-received")
	s.WantError(apptest.ErrOf(s.Op.Do(t.Context(), apptest.Scope, "ann")), retrytype.NotDone, retrytype.CodeFailed)
	s.report("sent", nil, retryproof.ReportConflict)
}

func TestSearchLag_YieldsToAcknowledgement(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), time.Minute)
	s.Must(s.Start("ann"))
	s.After(0, 1, retrytype.StateUnknown)
	s.report("", &retryproof.WaitError{For: "the bank"}, retryproof.ReportIgnored)

	s.runFor(time.Hour, 1, retrytype.StateUnknown)
	s.wantRejected(retrytype.StateVoid, false)
	s.Submit(admin.CallAgain, admin.Failed)
}

func TestGiveUpAt_LeavesAnAuditEntryWithoutACall(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t))
	u.Must(u.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(u.Op.Start(ctx, tx, apptest.Scope, 10, retryproof.GiveUpAt(u.Clock.Now().Add(time.Minute))))
	}))

	u.RecoverAfter(time.Hour, 1)
	apptest.Equal(t, "state", u.Record().State, retrytype.StateFailed)
	apptest.Equal(t, "calls", len(u.Keys), 0)
	wantEvidence(u, "resolution")
}

func TestGiveUpAt_StopsRepeatedCalls(t *testing.T) {
	t.Parallel()
	states := map[time.Duration]retrytype.State{0: retrytype.StateUnknown, time.Minute: retrytype.StateFailed}
	for lag, state := range states {
		s := newSearchable(t, retryproof.Within(23*time.Hour), lag)
		s.Must(s.Start("ann", retryproof.GiveUpAt(s.Clock.Now().Add(time.Second))))
		s.runFor(time.Hour, 1, state)
		if state == retrytype.StateFailed {
			s.wantFailure("expired")
		}

		s.callErr = nil
		s.Submit(admin.CallAgain, admin.Done)
		s.After(time.Second, 2, retrytype.StateSucceeded)
	}
}

func TestResolve_IsCheckedAgainstSearch(t *testing.T) {
	t.Parallel()
	pending := &retryproof.WaitError{For: "the bank"}
	tests := map[string]struct {
		searchErr        error
		state            retrytype.State
		accepted, forced bool
	}{
		"settled, void":       {retryproof.ErrNotAtProvider, retrytype.StateVoid, true, true},
		"settled, succeeded":  {retryproof.ErrNotAtProvider, retrytype.StateSucceeded, false, true},
		"broken, failed":      {apptest.ErrBoom, retrytype.StateFailed, false, true},
		"found, failed":       {nil, retrytype.StateFailed, false, false},
		"found, succeeded":    {nil, retrytype.StateSucceeded, true, true},
		"declined, succeeded": {&retryproof.Failure{}, retrytype.StateSucceeded, false, false},
		"pending, void":       {pending, retrytype.StateVoid, false, false},
		"mismatch, void":      {&retryproof.MismatchError{}, retrytype.StateVoid, false, true},
	}
	for name, test := range tests {
		for force, want := range map[bool]bool{false: test.accepted, true: test.forced} {
			s := newSearchable(t, retryproof.Never(), 0)
			s.Must(s.Start("ann"))
			s.runFor(30*time.Second, 1, retrytype.StateUnknown)
			s.wantRejected(retrytype.StateVoid, force)

			s.Clock.Advance(time.Minute)
			s.searchErr = test.searchErr
			if err := s.resolve(test.state, force); (err == nil) != want {
				t.Errorf("%s, forced %v: got %v", name, force, err)
			}
		}
	}
}

func TestResolve_KeepsOutcomeThatRefutesIt(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), 0)
	s.Must(s.Start("ann"))
	s.runFor(time.Hour, 1, retrytype.StateUnknown)

	s.searchErr = nil
	s.wantRejected(retrytype.StateVoid, false)
	s.searchErr = apptest.ErrBoom
	s.wantRejected(retrytype.StateVoid, true)
	s.After(0, 1, retrytype.StateSucceeded)
}

func TestCallAgain_RemembersConflict(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), 0)
	s.callErr = &retryproof.Failure{Reference: "first"}
	s.Must(s.Start("ann"))
	s.After(0, 1, retrytype.StateFailed)
	s.report("first", nil, retryproof.ReportConflict)

	s.Submit(admin.CallAgain, admin.Failed)
	s.Submit(admin.Dismiss, admin.Done)
	s.Submit(admin.CallAgain, admin.Failed)
}

func TestCallAgain_SearchesFirst(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), 0)
	s.callErr = &retryproof.Failure{}
	s.Must(s.Start("ann"))
	s.After(0, 1, retrytype.StateFailed)

	s.searchErr = apptest.ErrBoom
	s.Submit(admin.CallAgain, admin.Done)
	s.runFor(time.Minute, 1, retrytype.StateScheduled)

	s.searchErr = nil
	s.runFor(5*time.Minute, 1, retrytype.StateSucceeded)
}

func TestCallAgain_IgnoresEarlierDecline(t *testing.T) {
	t.Parallel()
	decline := &retryproof.Failure{Reference: "first"}
	s := newSearchable(t, retryproof.Never(), time.Minute)
	s.callErr, s.searchErr = decline, decline
	s.Must(s.Start("ann"))
	s.After(0, 1, retrytype.StateFailed)

	s.callErr = apptest.ErrBoom
	s.Submit(admin.CallAgain, admin.Done)
	s.runFor(time.Hour, 2, retrytype.StateUnknown)
	s.report("", decline, retryproof.ReportIgnored)
	s.wantRejected(retrytype.StateFailed, false)

	s.searchErr = &retryproof.Failure{Reference: "second"}
	s.runFor(time.Hour, 2, retrytype.StateFailed)
}

func TestCallAgain_CanBeForcedPastBrokenSearch(t *testing.T) {
	t.Parallel()
	for _, firstErr := range []error{apptest.ErrBoom, &retryproof.Failure{}} {
		s := newSearchable(t, retryproof.Never(), 0)
		s.callErr, s.searchErr = firstErr, apptest.ErrBoom
		s.Must(s.Start("ann"))
		s.RunDue()
		s.Clock.Advance(time.Hour)

		s.callErr = nil
		s.Submit(admin.CallAgain, admin.Done)
		s.RunDue()
		apptest.Equal(t, "calls", s.Calls, 1)

		targets := []string{string(s.Op.ID(apptest.Scope))}
		forced := admin.Command{Kind: admin.CallAgain, Targets: targets, Force: true, Actor: "olga", Reason: "checked"}
		s.Must(apptest.ErrOf(admin.New(s.Client).Submit(t.Context(), forced)))
		s.After(time.Second, 2, retrytype.StateSucceeded)
	}
}

func TestCallAgain_AllowsForItsOwnLostCall(t *testing.T) {
	t.Parallel()
	s := newSearchable(t, retryproof.Never(), 0)
	s.callErr = &retryproof.Failure{}
	s.Must(s.Start("ann"))
	s.runFor(time.Hour, 1, retrytype.StateFailed)

	rewind := s.Snapshot()
	s.callErr = nil
	s.Submit(admin.CallAgain, admin.Done)
	s.After(time.Second, 2, retrytype.StateSucceeded)
	rewind()
	s.SwitchOver()
	s.runFor(5*time.Second, 2, retrytype.StateFailed)

	request, err := admin.New(s.Client).Request(t.Context(), s.Op.ID(apptest.Scope))
	s.Must(err)
	apptest.Equal(t, "may duplicate", request.MayDuplicate, true)

	s.Submit(admin.CallAgain, admin.Done)
	s.runFor(time.Minute, 2, retrytype.StateScheduled)
	s.searchErr = nil
	s.runFor(5*time.Minute, 2, retrytype.StateSucceeded)
}
