package sequence_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/locator"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const retention = time.Hour

var (
	start    = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	pause    = write(1, "paused")
	resume   = write(2, "active")
	errCrash = errors.New("crash before COMMIT")
)

// service pauses and resumes a subscription. The idempotency key replays an action's result, and
// the version decides whether the action is applied.
type service struct {
	*testing.T
	clock  *clocktest.Clock
	db     *memory.Store
	client *retryproof.Client[store.DB]
}

func newService(t *testing.T) *service {
	t.Helper()
	t.Parallel()
	db, now := memory.New(), clocktest.New(start)
	client, err := retryproof.New(db, retryproof.Config{Service: "subscriptions", Retention: retryproof.RetentionConfig{Results: retention}, Clock: now})
	if err != nil {
		t.Fatal(err)
	}
	return &service{t, now, db, client}
}

// send applies w under its idempotency key. If failure is not nil, the transaction rolls back.
func (s *service) send(w sequence.Write, failure error) (sequence.Status, error) {
	scope := retrytype.Scope{Endpoint: "set-state", Caller: w.Caller, Key: retrytype.Key(w.Action)}
	apply := func(ctx context.Context, tx store.DB) (sequence.Status, error) {
		result, err := sequence.In(tx).Apply(ctx, w)
		return result.Status, errors.Join(err, failure)
	}
	return retryproof.Once(s.Context(), s.client, scope, w.Version, apply)
}

// want sends w and checks the result and the stored state.
func (s *service) want(w sequence.Write, status sequence.Status, state string) {
	s.Helper()
	if got, err := s.send(w, nil); got != status || err != nil {
		s.Errorf("got %q, %v, want %q", got, err, status)
	}

	mark, err := sequence.In(s.db).Get(s.Context(), w.CounterID, w.Subject)
	if err != nil || mark == nil || string(mark.Value) != state {
		s.Errorf("got mark %+v, %v, want %q", mark, err, state)
	}
}

func TestOnce_DelayedDuplicateDoesNotPauseAgain(t *testing.T) {
	s := newService(t)
	s.want(pause, sequence.Applied, "paused")
	s.want(resume, sequence.Applied, "active")
	s.want(pause, sequence.Applied, "active") // replays the original result

	// After the keys expire, the mark still protects the state.
	s.clock.Advance(2 * retention)
	s.want(pause, sequence.Stale, "active")
	s.want(resume, sequence.Duplicate, "active")
}

func TestOnce_ReorderedPauseIsStale(t *testing.T) {
	s := newService(t)
	s.want(resume, sequence.Applied, "active")
	for _, delay := range []time.Duration{time.Minute, time.Second, 2 * retention} {
		s.clock.Advance(delay)
		s.want(pause, sequence.Stale, "active")
	}
}

// If the mark commits separately from the key, a crash loses the result but not the ordering.
func TestOnce_MarkWithoutKeyIsNotAppliedTwice(t *testing.T) {
	for _, resumed := range []bool{false, true} {
		t.Run(fmt.Sprint("resumed=", resumed), func(t *testing.T) {
			s := newService(t)
			if _, err := sequence.In(s.db).Apply(t.Context(), pause); err != nil {
				t.Fatal(err)
			}

			if resumed {
				s.want(resume, sequence.Applied, "active")
				s.want(pause, sequence.Stale, "active")
			} else {
				s.want(pause, sequence.Duplicate, "paused")
			}
		})
	}
}

func TestOnce_MarkAndKeyRollBackTogether(t *testing.T) {
	s := newService(t)
	if _, err := s.send(pause, errCrash); !errors.Is(err, errCrash) {
		t.Fatalf("got %v, want %v", err, errCrash)
	}
	if mark, err := sequence.In(s.db).Last(t.Context(), phone); mark != nil || err != nil {
		t.Fatalf("got %+v, %v, want no mark", mark, err)
	}

	s.want(resume, sequence.Applied, "active")
	s.want(pause, sequence.Stale, "active")
}

// The key replays the result while it is stored. After that, the tombstone blocks the retry.
func TestOnce_RetryDoesNotRecreateDeletedObject(t *testing.T) {
	s := newService(t)
	scope := retrytype.Scope{Endpoint: "create", Caller: "u1", Key: "K1"}
	name := locator.Name{Kind: "subscription", Owner: "u1", ID: string(retrytype.Derive("sub", scope.Endpoint, scope.Caller, string(scope.Key)))}
	put := func(ctx context.Context, tx store.DB) (locator.Status, error) {
		result, err := locator.In(tx).Put(ctx, locator.Put{Name: name, Place: "open"})
		return result.Status, err
	}

	create := func(want locator.Status) {
		t.Helper()
		if got, err := retryproof.Once(t.Context(), s.client, scope, "basic", put); got != want || err != nil {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}

	create(locator.Created)
	if _, err := locator.In(s.db).Delete(t.Context(), locator.Delete{Name: name}); err != nil {
		t.Fatal(err)
	}

	create(locator.Created)
	s.clock.Advance(2 * retention)
	create(locator.Gone)
}
