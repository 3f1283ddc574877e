package notify_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/retrytype"
)

var (
	gone     = retrytype.Reject(retrytype.CodePermanent, "unknown recipient", nil)
	tooLong  = retrytype.Reject(retrytype.CodeInvalid, "the text is too long", nil)
	slowDown = retrytype.Reject(retrytype.CodeRateLimited, "slow down", nil)
)

func (b *fixture) notification(t *testing.T, event string) notify.Record {
	t.Helper()
	got, err := notify.In(b.memory).Get(context.Background(), notify.Key{EventID: event, Channel: "push"})
	if err != nil || got == nil {
		t.Fatalf("got %v, %v", got, err)
	}
	return *got
}

func TestFinish_FailureSchedulesRetry(t *testing.T) {
	for _, cause := range []error{errNoResponse, slowDown} {
		t.Run(cause.Error(), func(t *testing.T) {
			b := newFixture(t)
			b.provider.err = cause
			b.finish(t, "ev_7")
			b.want(t, notify.Pending, 1)
			got := b.notification(t, "ev_7")
			if want := b.clock.Now().Add(1500 * time.Millisecond); !got.NextAt.Equal(want) ||
				got.Reason != cause.Error() {
				t.Errorf("got next %v, reason %q, want %v and %q", got.NextAt, got.Reason, want, cause)
			}

			b.finish(t, "ev_7") // a redelivery respects the backoff
			b.provider.err = nil
			b.finish(t, "ev_7")
			if b.provider.calls != 1 {
				t.Errorf("got %d attempts, want 1", b.provider.calls)
			}
			if want := []string{"failed", "skipped", "skipped"}; !slices.Equal(b.seen, want) {
				t.Errorf("got %v, want %v", b.seen, want)
			}

			b.clock.Advance(1500*time.Millisecond - time.Microsecond)
			b.runs(t, b.notifier, 0)
			b.clock.Advance(time.Microsecond)
			b.runs(t, b.notifier, 1)
			b.want(t, notify.Sent, 2)
			b.runs(t, b.notifier, 0)
		})
	}
}

func TestFinish_HonorsRetryAfter(t *testing.T) {
	for retryAfter, want := range map[time.Duration]time.Duration{
		time.Minute:         time.Minute,
		30 * 24 * time.Hour: time.Hour,
	} {
		t.Run(retryAfter.String(), func(t *testing.T) {
			b := newFixture(t)
			b.provider.err = &retrytype.Error{
				Outcome:    retrytype.NotDone,
				Code:       retrytype.CodeRateLimited,
				RetryAfter: retryAfter,
			}
			b.finish(t, "ev_7")
			if got := b.notification(t, "ev_7").NextAt.Sub(b.clock.Now()); got != want {
				t.Errorf("got a wait of %v, want %v", got, want)
			}
		})
	}
}

func TestFinish_UnrecordedFailureReturnsError(t *testing.T) {
	b := newFixture(t)
	b.provider.err, b.store.failErr = slowDown, errors.New("store unavailable")
	if err := b.notifier.Finish(context.Background(), key); !errors.Is(err, b.store.failErr) ||
		!errors.Is(err, slowDown) {
		t.Errorf("got %v, want both %v and %v", err, b.store.failErr, slowDown)
	}
	b.want(t, notify.Pending, 0)
	b.provider.err = nil
	b.clock.Advance(time.Second)
	b.finish(t, "ev_7")
	b.want(t, notify.Sent, 1)
}

func TestFinish_PermanentErrorRejectsOnce(t *testing.T) {
	for _, cause := range []error{gone, tooLong, notify.ErrNoRetry} {
		t.Run(cause.Error(), func(t *testing.T) {
			b := newFixture(t)
			b.provider.err = cause
			for range 3 {
				b.finish(t, "ev_7")
			}

			b.clock.Advance(48 * time.Hour)
			b.runs(t, b.notifier, 0)
			b.want(t, notify.Rejected, 1)
			if got := b.notification(t, "ev_7").Reason; got != cause.Error() {
				t.Errorf("got %q, want %q", got, cause)
			}
			if want := []string{"failed", "rejected", "skipped", "skipped"}; !slices.Equal(b.seen, want) || b.provider.calls != 1 {
				t.Errorf("got %v and %d attempts, want %v and 1", b.seen, b.provider.calls, want)
			}
		})
	}
}

// CodePermanent alone does not prove that the notification was not displayed.
func TestFinish_UnknownOutcomeStaysPending(t *testing.T) {
	b := newFixture(t)
	b.provider.err = &retrytype.Error{Outcome: retrytype.Unknown, Code: retrytype.CodePermanent, Message: "cut"}
	b.finish(t, "ev_7")
	b.want(t, notify.Pending, 1)
}

func TestRunOnce_SendsOverdueNotifications(t *testing.T) {
	b := newFixture(t)
	b.clock.Advance(4*time.Minute - time.Microsecond)
	b.runs(t, b.notifier, 0)
	b.clock.Advance(time.Microsecond)
	b.runs(t, b.notifier, 1)
	b.want(t, notify.Sent, 1)
	if want := []string{"sent"}; !slices.Equal(b.seen, want) {
		t.Errorf("got %v, want %v", b.seen, want)
	}
}

func TestRunOnce_GivesUpAfterOneDay(t *testing.T) {
	b := newFixture(t)
	b.provider.err = errNoResponse
	begin := b.clock.Now()
	for b.notification(t, "ev_7").State == notify.Pending && b.clock.Now().Sub(begin) < 72*time.Hour {
		_, _ = b.notifier.RunOnce(context.Background())
		b.clock.Advance(10 * time.Second)
	}

	i := b.notification(t, "ev_7")
	if elapsed := b.clock.Now().Sub(begin); i.State != notify.Rejected || elapsed < 24*time.Hour ||
		elapsed > 48*time.Hour {
		t.Errorf("got %s after %v and %d attempts, want REJECTED after one to two days",
			i.State, elapsed, i.Attempts)
	}
	if last := b.seen[len(b.seen)-1]; last != "rejected" ||
		slices.Index(b.seen, "rejected") != len(b.seen)-1 || i.Attempts != len(b.seen)-1 {
		t.Errorf("got %d attempts ending in %q, want one final rejection", i.Attempts, last)
	}
}

func TestRunOnce_DowntimeDoesNotCountAsFailure(t *testing.T) {
	b := newFixture(t)
	b.provider.err = errNoResponse
	b.finish(t, "ev_7")
	for attempts := 2; attempts <= 4; attempts++ {
		b.clock.Advance(72 * time.Hour)
		b.runs(t, b.notifier, 0)
		b.want(t, notify.Pending, attempts)
	}

	b.provider.err = nil
	b.clock.Advance(time.Hour)
	b.runs(t, b.notifier, 1)
	b.want(t, notify.Sent, 5)
}

func TestRunOnce_BackoffIsCapped(t *testing.T) {
	b := newFixture(t)
	b.provider.err = errNoResponse
	b.finish(t, "ev_7")
	for attempts := 1; attempts <= 12; attempts++ {
		got := b.notification(t, "ev_7")
		want := min(2*time.Second<<(attempts-1), 5*time.Minute) / 4 * 3
		if wait := got.NextAt.Sub(b.clock.Now()); got.Attempts != attempts || wait != want {
			t.Errorf("after %d attempts: got %d and a wait of %v, want %v", attempts, got.Attempts, wait, want)
		}
		b.clock.Advance(want)
		_, _ = b.notifier.RunOnce(context.Background())
	}
}

func TestRunOnce_FailureDoesNotBlockOthers(t *testing.T) {
	b := newFixture(t)
	for i := range 30 {
		b.add(t, fmt.Sprintf("ev_8%02d", i), "u2")
	}

	b.provider.errFor = map[string]error{"u1": errNoResponse}
	b.clock.Advance(time.Hour)
	for range 2 {
		_, _ = b.notifier.RunOnce(context.Background())
	}
	if len(b.provider.accepted) != 30 {
		t.Errorf("got %d sends, want 30", len(b.provider.accepted))
	}
}

func TestRunOnce_SkipsLeasedNotifications(t *testing.T) {
	b := newFixture(t)
	b.clock.Advance(time.Hour)
	other := b.process(t)
	b.provider.during = func() {
		b.provider.during = nil
		b.runs(t, other, 0)
	}
	b.runs(t, b.notifier, 1)
	if len(b.provider.accepted) != 1 {
		t.Errorf("got %v, want one send", b.provider.accepted)
	}
}

func TestRunOnce_TakesOverExpiredLease(t *testing.T) {
	b := newFixture(t)
	b.clock.Advance(time.Hour)
	b.store.markErr = errNoResponse
	_, _ = b.notifier.RunOnce(context.Background())

	b.store.markErr = nil
	other := b.process(t)
	b.clock.Advance(31 * time.Second) // the timeout and the clock skew
	b.runs(t, other, 0)
	b.clock.Advance(time.Microsecond)
	b.runs(t, other, 1)
	b.want(t, notify.Sent, 2)
}

func TestFinish_RecordsProviderTimeout(t *testing.T) {
	b := newFixture(t)
	b.provider.during = func() { b.clock.Advance(30 * time.Second) }
	b.finish(t, "ev_7")
	b.want(t, notify.Pending, 1)
}

func TestFinish_OpensCircuitBreaker(t *testing.T) {
	b := newFixture(t)
	b.provider.err = errNoResponse
	for i := range 20 {
		b.add(t, fmt.Sprintf("ev_8%02d", i), "u2")
		b.finish(t, fmt.Sprintf("ev_8%02d", i))
	}

	if b.provider.calls != 5 {
		t.Errorf("got %d attempts, want 5", b.provider.calls)
	}

	b.provider.err = nil
	b.clock.Advance(time.Second)
	b.finish(t, "ev_805")
	b.finish(t, "ev_806")
	if len(b.provider.accepted) != 2 {
		t.Errorf("got %d sends, want 2 after recovery", len(b.provider.accepted))
	}
}

func TestFinish_RecipientErrorsDoNotOpenBreaker(t *testing.T) {
	b := newFixture(t)
	b.provider.err = gone
	for i := range 20 {
		b.add(t, fmt.Sprintf("ev_8%02d", i), "u2")
		b.finish(t, fmt.Sprintf("ev_8%02d", i))
	}
	if b.provider.calls != 20 {
		t.Errorf("got %d attempts, want 20", b.provider.calls)
	}
}

func TestRunOnce_ReturnsClaimError(t *testing.T) {
	b := newFixture(t)
	b.clock.Advance(time.Hour)
	b.store.claimErr = errNoResponse
	if n, err := b.notifier.RunOnce(context.Background()); n != 0 ||
		!errors.Is(err, errNoResponse) || b.provider.calls != 0 {
		t.Errorf("got %d, %v and %d sends, want %v and none", n, err, b.provider.calls, errNoResponse)
	}
}

func TestRunOnce_StopsOnCancel(t *testing.T) {
	b := newFixture(t)
	b.add(t, "ev_8", "u2")
	b.clock.Advance(time.Hour)
	ctx, cancel := context.WithCancel(context.Background())
	b.provider.during = cancel
	_, _ = b.notifier.RunOnce(ctx)
	if b.provider.calls != 1 {
		t.Errorf("got %d sends, want 1", b.provider.calls)
	}
}

func TestFinish_BreakerIsPerRecipient(t *testing.T) {
	b := newFixture(t)
	b.provider.errFor = map[string]error{"u2": errNoResponse}
	for _, event := range []string{"a", "b", "c", "d", "e", "f"} {
		b.add(t, event, "u2")
		b.finish(t, event)
	}

	b.finish(t, "ev_7")
	b.want(t, notify.Sent, 1)
}
