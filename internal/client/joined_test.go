package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// errorList is a list that shows its elements only through Is, as those of go-multierror and retry-go do.
type errorList []error

func (errorList) Error() string          { return "several errors occurred" }
func (l errorList) Is(target error) bool { return errors.Is(errors.Join(l...), target) }

// opaqueList hides its elements from errors.Is.
type opaqueList []error

func (opaqueList) Error() string { return "several errors occurred" }

// regionErrors has one element for each region, which is nil if that region has succeeded.
type regionErrors []*retrytype.Error

func (regionErrors) Error() string { return "some regions failed" }

func (l regionErrors) Is(target error) bool {
	return slices.ContainsFunc(l, func(e *retrytype.Error) bool { return e != nil && errors.Is(e, target) })
}

// notFound is an application's error that matches ErrNotAtProvider, and wraps its SDK's error.
type notFound struct{ cause error }

func (notFound) Error() string        { return "404" }
func (notFound) Is(target error) bool { return target == retryproof.ErrNotAtProvider }
func (e notFound) Unwrap() error      { return e.cause }

// causes is an error that wraps any number of errors, even nil ones.
type causes struct{ list []error }

func (causes) Error() string     { return "the search failed" }
func (e causes) Unwrap() []error { return e.list }

// joinInLoop returns the error of a loop whose first item has the result first, and n more have next.
func joinInLoop(first, next error, n int) error {
	errs := first
	for range n {
		errs = errors.Join(errs, next)
	}
	return errs
}

func withSearchLag(op *apptest.TopUpOperation) { op.SearchLag = time.Minute }

func TestLookup_SearchIsEmptyIfEveryPartIs(t *testing.T) {
	t.Parallel()
	none := retryproof.ErrNotAtProvider
	for name, err := range map[string]error{
		"joined":               errors.Join(none, fmt.Errorf("settled: %w", none)),
		"joined in a loop":     joinInLoop(none, none, 100),
		"joined with nil":      joinInLoop(none, nil, 100),
		"list":                 errorList{none, nil, none},
		"list of pointers":     regionErrors{{Err: none}, nil},
		"a nil cause":          causes{[]error{nil, none}},
		"own Is method":        notFound{apptest.ErrBoom},
		"own Is around a join": notFound{errors.Join(apptest.ErrBoom, apptest.ErrDown)},
		"joined with own Is":   errors.Join(none, notFound{apptest.ErrBoom}),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := apptest.NewUnknown(t, apptest.NeverRepeat, withSearchLag)
			u.LookupErr = err
			u.DrainFor(5 * time.Minute)

			failure, _ := errors.AsType[*retryproof.Failure](u.Do())
			apptest.Equal(t, "not received", failure != nil && failure.Code == "not-received", true)
			apptest.Equal(t, "hint", strings.Contains(u.Logs.String(), "%v"), false)
		})
	}
}

func TestLookup_HalfASearchIsNoEvidence(t *testing.T) {
	t.Parallel()
	none, down := retryproof.ErrNotAtProvider, apptest.ErrBoom
	for name, err := range map[string]error{
		"the last part failed":  errors.Join(none, down),
		"the first part failed": joinInLoop(down, none, 100),
		"wrapped":               fmt.Errorf("search: %w", errors.Join(none, down)),
		"two verbs":             fmt.Errorf("%w: %w", none, down),
		"a part is pending":     errors.Join(&retryproof.WaitError{}, none),
		"a part has no causes":  errors.Join(none, causes{}),
		"a part is opaque":      errors.Join(none, opaqueList{none}),
		"list":                  errorList{none, down},
		"list of pointers":      regionErrors{{Err: none}, {Err: down}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := apptest.NewUnknown(t, apptest.NeverRepeat, withSearchLag)
			u.LookupErr = err
			u.DrainFor(5 * time.Minute)
			u.WantUnknown(u.Do())
			u.WantLog("%v")

			u.LookupErr = nil
			u.RecoverAfter(time.Hour, 1)
			u.WantSucceeded(1)
		})
	}
}

func TestStart_HalfASearchAllowsNoExtraCall(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat, withSearchLag)
	u.Call = func() error { return context.DeadlineExceeded }
	u.LookupErr = errors.Join(retryproof.ErrNotAtProvider, apptest.ErrBoom)
	u.Must(u.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
		return apptest.ErrOf(u.Op.Start(ctx, tx, apptest.Scope, 10))
	}))
	u.DrainFor(10 * time.Minute)

	u.LookupErr = nil
	u.DrainFor(10 * time.Minute)
	u.WantSucceeded(1)
}

func TestLookup_JoinedThrottledKeepsItsDelay(t *testing.T) {
	t.Parallel()
	var searches atomic.Int64
	u := apptest.NewUnknown(t, apptest.NeverRepeat, withSearchLag, func(op *apptest.TopUpOperation) {
		op.Lookup = func(context.Context, string, int) (string, error) {
			searches.Add(1)
			return "", errors.Join(retryproof.ErrNotAtProvider, retryproof.Throttled(20*time.Minute))
		}
	})

	u.DrainFor(10 * time.Minute)
	apptest.Equal(t, "searches", searches.Load(), 1)
}

func TestResolve_NeedsForceUnlessEveryPartOfTheSearchIsUnsupported(t *testing.T) {
	t.Parallel()
	u := apptest.NewUnknown(t, apptest.NeverRepeat)
	u.Clock.Advance(time.Hour)
	failed := retryproof.Resolution[string]{State: retrytype.StateFailed, Actor: "olga", Reason: "checked"}

	u.LookupErr = errors.Join(errors.ErrUnsupported, apptest.ErrBoom)
	u.WantError(u.Op.Resolve(t.Context(), u.ID, failed), retrytype.NotDone, retrytype.CodeStateChanged)

	u.LookupErr = errors.Join(errors.ErrUnsupported, fmt.Errorf("refunds: %w", errors.ErrUnsupported))
	u.Must(u.Op.Resolve(t.Context(), u.ID, failed))
}

func TestDo_UnknownOutcomeHoldsNoFailure(t *testing.T) {
	t.Parallel()
	soldOut := &retryproof.Failure{Code: "sold-out"}
	for name, c := range map[string]struct{ call, lookup, commit error }{
		"from Commit":         {commit: soldOut},
		"wrapped from Commit": {commit: fmt.Errorf("reserve: %w", soldOut)},
		"joined from Commit":  {commit: errors.Join(apptest.ErrBoom, soldOut)},
		"joined from Call":    {call: errors.Join(soldOut, context.DeadlineExceeded), lookup: apptest.ErrBoom},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat)
			u.LookupErr, u.CommitErr = c.lookup, c.commit

			first := u.DoWith(c.call)
			for _, err := range []error{first, u.Do()} {
				u.WantUnknown(err)
				_, declined := errors.AsType[*retryproof.Failure](err)
				apptest.Equal(t, "declined", declined, false)
			}
			apptest.Equal(t, "text shows the cause", strings.Contains(first.Error(), soldOut.Code), true)

			u.LookupErr, u.CommitErr = nil, nil
			u.RecoverAfter(time.Hour, 1)
			u.WantSucceeded(1)
		})
	}
}

// An errgroup cancels its context with the first error, which may be the decline of another payment.
func TestEnsure_CanceledContextLendsNoFailure(t *testing.T) {
	t.Parallel()
	inBubble(t, func(m *apptest.Mailer) {
		wantNoDecline := func(err error) {
			m.Helper()
			apptest.Equal(m, "outcome", retrytype.OutcomeOf(err), retrytype.Unknown)
			_, declined := errors.AsType[*retryproof.Failure](err)
			apptest.Equal(m, "declined", declined, false)
		}
		otherDecline := &retryproof.Failure{Code: "declined"}

		ctx, cancel := context.WithTimeoutCause(m.Context(), time.Minute, otherDecline)
		defer cancel()
		wantNoDecline(apptest.ErrOf(m.Op.Ensure(ctx, apptest.Scope, "ann")))

		m.Background()
		m.Pass(time.Minute)
		apptest.Equal(m, "calls", m.Calls, 1)
		wantNoDecline(apptest.ErrOf(m.Op.Ensure(ctx, apptest.Scope, "ann")))
		wantNoDecline(apptest.ErrOf(m.Op.Do(ctx, apptest.Scope, "ann")))

		ctx, interrupt := context.WithCancelCause(m.Context())
		m.Database.On("operation.ensure", func(func() error) error {
			interrupt(otherDecline)
			return store.Unconfirmed(context.Cause(ctx))
		})
		wantNoDecline(apptest.ErrOf(m.Op.Ensure(ctx, retryproof.Scope{Caller: "bob", Key: "k2"}, "bob")))

		// This Ensure is interrupted before its first read, so it does not know that ann has paid.
		ctx, interrupt = context.WithCancelCause(m.Context())
		m.Database.On("read", func(read func() error) error {
			interrupt(otherDecline)
			return read()
		})
		wantNoDecline(apptest.ErrOf(m.Op.Ensure(ctx, apptest.Scope, "ann")))
	})
}

func TestDo_UnknownOutcomeWrapsAnyOtherCause(t *testing.T) {
	t.Parallel()
	u := apptest.NewTopUp(apptest.NewApp(t), apptest.NeverRepeat)
	err := u.DoWith(errors.Join(apptest.ErrBoom, context.DeadlineExceeded))
	apptest.Equal(t, "timed out", errors.Is(err, context.DeadlineExceeded), true)
}

// The first destination rejects one event, and the second is down.
func TestPublish_JoinedSendErrorsLoseNoEvent(t *testing.T) {
	t.Parallel()
	rejectOnce := firstTime(apptest.ErrBoom)
	second := &apptest.Sender{Err: apptest.ErrDown}
	toBoth := senderFunc(func(messages []queue.Message) error {
		err := queue.SendEach(messages, func(queue.Message) error { return rejectOnce() })
		return errors.Join(err, second.Send(t.Context(), messages...))
	})

	a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = toBoth })
	a.Must(a.PublishInTx(nil, retryproof.Event{Group: "a"}, retryproof.Event{Group: "b"}))
	a.Drain()

	second.Err = nil
	a.DrainFor(time.Minute)
	apptest.Equal(t, "events at the second destination", len(second.Sent), 2)
}

func TestPublish_WrappedSendErrorsKeepTheirResults(t *testing.T) {
	t.Parallel()
	for name, wrap := range map[string]func(error) error{
		"one verb":        func(err error) error { return fmt.Errorf("producer: %w", err) },
		"joined with nil": func(err error) error { return errors.Join(nil, err) },
		"library's Error": func(err error) error { return &retrytype.Error{Message: "producer", Err: err} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sends := 0
			sender := senderFunc(func(messages []queue.Message) error {
				sends += len(messages)
				return wrap(queue.SendErrors{nil, apptest.ErrPermanent})
			})

			a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = sender })
			a.Must(a.PublishInTx(nil, retryproof.Event{Group: "g"}, retryproof.Event{Group: "g"}))
			a.DrainFor(time.Minute)
			apptest.Equal(t, "sends", sends, 2)
			apptest.Equal(t, "dead letters", a.Stats().OutboxDeadLetters, 1)
		})
	}
}

func TestPublish_JoinedErrorDeadLettersOnlyItsEvent(t *testing.T) {
	t.Parallel()
	sender := senderFunc(func(messages []queue.Message) error {
		var errs error
		for _, m := range messages {
			if m.Type == "bad" {
				errs = errors.Join(errs, apptest.ErrPermanent)
			}
		}
		return errs
	})

	a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = sender })
	a.Must(a.PublishInTx(nil, retryproof.Event{Group: "a"}, retryproof.Event{Group: "b", Type: "bad"}))
	a.DrainFor(time.Minute)
	apptest.Equal(t, "unsent events", a.Stats().OutboxEvents, 0)
	apptest.Equal(t, "dead letters", a.Stats().OutboxDeadLetters, 1)
}

// countedError counts how often its text is built.
type countedError struct{ reads atomic.Int64 }

func (e *countedError) Error() string {
	e.reads.Add(1)
	return "the item failed"
}

// itemError is a wrapper that is not a pointer, and builds its text on demand.
type itemError struct{ cause error }

func (e itemError) Error() string { return "item: " + e.cause.Error() }
func (e itemError) Unwrap() error { return e.cause }

// The text of a joined error contains that of its first part, so each time it is built counts as a read.
func TestJoinedErrors_TextIsBuiltAFixedNumberOfTimes(t *testing.T) {
	t.Parallel()
	const items, events, maxReads = 100, 100, 15

	for name, returnOnce := range map[string]func(t *testing.T, errs error){
		"job": func(t *testing.T, errs error) {
			a := apptest.NewApp(t)
			job, err := retryproof.DefineJob(a.Client, "email", func(context.Context, int) error { return errs })
			a.Must(err)
			a.Must(a.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
				return apptest.ErrOf(job.Start(ctx, tx, 1))
			}))
			a.Drain()
		},
		"Call": func(t *testing.T, errs error) {
			u := apptest.NewTopUp(apptest.NewApp(t))
			u.WantUnknown(u.DoWith(errs))
		},
		"Commit": func(t *testing.T, errs error) {
			u := apptest.NewTopUp(apptest.NewApp(t))
			u.CommitErr = errs
			u.WantUnknown(u.Do())
		},
		"Lookup": func(t *testing.T, errs error) {
			u := apptest.NewUnknown(t, apptest.NeverRepeat)
			u.LookupErr = errs
			u.RecoverAfter(time.Minute, 0)
		},
		"subscriber": func(t *testing.T, errs error) {
			s := apptest.NewSubscriber(t, errs)
			s.Send("a", "bad")
			s.Consume(1)
		},
		"Sender": func(t *testing.T, errs error) {
			sender := senderFunc(func([]queue.Message) error { return errs })
			a := apptest.NewApp(t, func(c *retryproof.Config) { c.Queue = sender })
			for i := range events {
				a.Must(a.PublishInTx(nil, retryproof.Event{Group: strconv.Itoa(i)}))
			}
			_, _ = a.Step("relay")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			joined, wrapped := new(countedError), new(countedError)
			returnOnce(t, joinInLoop(joined, apptest.ErrBoom, items))

			var errs error = wrapped
			for range items {
				errs = itemError{errors.Join(errs, apptest.ErrBoom)}
			}
			returnOnce(t, errs)

			for _, reads := range []int64{joined.reads.Load(), wrapped.reads.Load()} {
				if reads == 0 || reads > maxReads {
					t.Errorf("the text was built %d times, want 1 to %d", reads, maxReads)
				}
			}
		})
	}
}
