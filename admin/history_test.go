package admin_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

func TestDelay_GivesNoReasonThatTheRecordLacks(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	err := retryproof.Throttled(time.Minute)
	job := must(retryproof.DefineJob(s.client, "mail", func(context.Context, mail) error { return err }))
	s.startMail(job)
	s.step("recover:mail")

	id := s.startMail(job)
	s.step("recover:mail") // the throttling holds it
	err = nil
	s.clock.Advance(2 * time.Minute)
	for range 5 {
		s.step("recover:mail")
		s.clock.Advance(time.Second)
	}
	equal(t, "delay", s.request(id).Delay, "It succeeded after 2 min. It was due for 2 min before its first attempt.")
}

func TestDelay_KeepsTheScheduleOfWorkThatRanEarly(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	id := s.startMail(s.flakyMail(new(int)), retryproof.At(s.clock.Now().Add(3*time.Hour)))
	s.clock.Advance(28 * time.Minute)
	early := command(admin.Retry, id)
	early.Force = true
	s.submit(s.Admin, early, admin.Done)
	equal(t, "the action, before the attempt", s.shows("request?id="+id, "Run early by olga"), true)

	s.runMail(1)
	equal(t, "delay", s.request(id).Delay, "It succeeded after 28 min. It was scheduled for 3 h after its creation. An operator ran it early.")
	equal(t, "the action", s.shows("request?id="+id, "Run early by olga"), true)
}

func TestTimeline_DoesNotCountLookupsAsAttempts(t *testing.T) {
	t.Parallel()
	for _, lookups := range []int{2, 9, 10, 11, 25} {
		for _, api := range []string{"Do", "Start"} {
			left := lookups
			s := newShop(t, func(_ *retryproof.Config, op *operation) {
				op.Lookup = func(context.Context, string, string) (charge, error) {
					if left--; left > 0 {
						return charge{}, retryproof.ErrNotAtProvider
					}
					return charge{"ch_1"}, nil
				}
			})
			id := string(s.pay.ID(scope("ann", "k")))
			if api == "Do" {
				s.unknown("ann", "k")
			} else {
				s.attempted("k", errTimeout)
			}
			for range lookups {
				s.clock.Advance(20 * time.Minute)
				s.step("recover:pay")
			}
			equal(t, "state", s.request(id).State, retrytype.StateSucceeded)
			equal(t, "calls", s.calls, 1)

			page := send(s.console(), "GET /request?id="+id, "").Body.String()
			name := fmt.Sprint(api, " with ", lookups, " lookups")
			equal(t, name+": lines for the call", strings.Count(page, "<b>Attempt ")+strings.Count(page, "<b>First call"), 1)
			equal(t, name+": lines for the lookups", strings.Count(page, "<b>Recovery "), min(lookups, 10))
		}
	}
}

func TestRequest_DecidesNothingFromTheApplicationsErrors(t *testing.T) {
	t.Parallel()
	empty := "lookup: " + retryproof.ErrNotAtProvider.Error()
	for _, text := range []string{"lookup: no such host", empty, "crm: " + retryproof.Throttled(0).Error()} {
		s := newShop(t)
		s.callErr = errors.New(text)
		id := s.unknown("ann", "k")
		wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, "Attempt 1 got no result")

		s.failFor(0, s.callErr)
		equal(t, text+" counts as an error", rowsOf(t, s.Admin, "mail")["Errors"].Detail != "", true)
	}

	for _, failure := range []retryproof.Failure{{Code: "expired"}, {Code: "stopped", Message: "the request was given up"}} {
		s := newShop(t, withoutAbort)
		reason := s.request(s.attempted("k", &failure)).Reason
		equal(t, failure.Code, reason, s.request(s.attempted("other", &retryproof.Failure{Code: "declined"})).Reason)
	}
}

// Records of earlier releases have these texts, so the writer and the console must keep them.
func TestRequest_RecognizesTheLibrarysStoredErrors(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Lookup = func(context.Context, string, string) (charge, error) { return charge{}, retryproof.ErrNotAtProvider }
	})
	id := s.unknown("ann", "k")
	s.clock.Advance(time.Minute)
	s.step("recover:pay")
	equal(t, "stored lookup", s.request(id).LastError, "lookup: the provider has no record of the call")
	equal(t, "an empty lookup", s.shows("request?id="+id, "Lookup found nothing"), true)

	id = s.start("stopped", 0)
	s.submit(s.Admin, command(admin.GiveUp, id), admin.Done)
	s.step("recover:pay")
	equal(t, "stored failure", strings.Contains(s.request(id).Result, `"code":"stopped","message":"the request was given up"`), true)
	equal(t, "a give-up", strings.Contains(s.request(id).Reason, "gave it up"), true)

	id = s.start("old", 0)
	next := openShop(t, s.db.Store, func(c *retryproof.Config, op *operation) { c.Clock, op.Version = s.clock, 2 })
	s.clock.Advance(time.Minute)
	next.step("manifest")
	next.step("recover:pay")
	equal(t, "stored error", strings.HasPrefix(s.request(id).LastError, "this release cannot read the stored operation"), true)
	equal(t, "unreadable", s.request(id).Unreadable, true)
}

func TestTimeline_DoesNotTakeAnEarlierCancelForAnOutcome(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.startUndoing("k", s.defineRefunding(nil))
	id := string(s.work(s.Admin, "waiting", admin.Filter{})[0].ID)
	s.submit(s.Admin, command(admin.Cancel, id), admin.Done)
	equal(t, "the cancel", s.shows("request?id="+id, "Cancel requested by olga"), true)

	s.clock.Advance(time.Minute)
	s.submit(s.Admin, command(admin.CallAgain, id), admin.Done)
	s.step("recover:checkout.refund")
	equal(t, "an outcome", s.shows("request?id="+id, "Outcome recorded by olga"), false)
	equal(t, "the operator", s.shows("request?id="+id, "Ended by olga"), true)
}

func TestSaga_LabelsItsInitialState(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(saga.Completed)
	root := must(s.Sagas(t.Context(), "completed", admin.Filter{})).Items[0].ID
	equal(t, "label", s.shows("request?id="+string(root), "<dt>Initial state</dt>"), true)
}
