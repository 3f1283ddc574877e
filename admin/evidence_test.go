package admin_test

import (
	"context"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

func TestResolve_HeedsEvidenceThatArrivesDuringItsLookup(t *testing.T) {
	t.Parallel()
	duringLookup := func() {}
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Lookup = func(context.Context, string, string) (charge, error) {
			duringLookup()
			return charge{}, retryproof.ErrNotAtProvider
		}
	})
	unseen := s.unknown("ann", "unseen")
	acknowledged := s.unknown("ann", "acknowledged")
	s.clock.Advance(time.Minute)
	s.step("recover:pay")
	s.clock.Advance(5 * time.Minute)

	// The searches have been empty for long enough to void either.
	s.submit(s.Admin, resolution(retrytype.StateVoid, "", unseen), admin.Done)

	duringLookup = func() {
		wait := &retryproof.WaitError{For: "the buyer", Until: s.clock.Now().Add(time.Hour)}
		report := retryproof.Report[charge]{Source: "webhook", Err: wait}
		must(s.pay.Report(t.Context(), retrytype.ID(acknowledged), report))
	}
	s.submit(s.Admin, resolution(retrytype.StateVoid, "", acknowledged), admin.Failed)
	equal(t, "state", s.request(acknowledged).State, retrytype.StateUnknown)
	equal(t, "aborts", s.aborts, 1)
}

func TestCallAgain_EndsTheHold(t *testing.T) {
	t.Parallel()
	s, ids := oneOfEach(t)
	equal(t, "held before", s.request(ids["held"]).Held, true)

	s.submit(s.Admin, command(admin.CallAgain, ids["held"]), admin.Done)
	equal(t, "held", s.request(ids["held"]).Held, false)
	equal(t, "stage", s.request(ids["held"]).Stage, "waiting")
	equal(t, "count of held work", must(s.Status(t.Context())).Held, 0)
}
