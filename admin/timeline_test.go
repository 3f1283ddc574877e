package admin_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

func TestRequest_ShowsTheCrashAndTheRepeat(t *testing.T) {
	t.Parallel()
	deduplicates := func(_ *retryproof.Config, op *operation) { op.Repeat = retryproof.Within(day) }
	for by, finish := range map[string]func(*shop){
		"recovery":           func(s *shop) { s.step("recover:pay") },
		"the client's retry": func(s *shop) { must(s.do("ann", "k")) },
	} {
		restarted := newShop(t, deduplicates)
		restarted.callErr = nil

		// The first process stays in its call until the second has finished the payment.
		var r admin.Request
		killed := openShop(t, restarted.db.Store, deduplicates, func(_ *retryproof.Config, op *operation) {
			op.Call = func(context.Context, string, string) (charge, error) {
				restarted.clock.Advance(2 * time.Minute)
				finish(restarted)
				r = restarted.request(string(restarted.pay.ID(scope("ann", "k"))))
				return charge{}, errTimeout
			}
		})
		_, _ = killed.do("ann", "k") // a killed process has no result

		equal(t, by+": state", r.State, retrytype.StateSucceeded)
		equal(t, by+": attempts with an error", fmt.Sprint(failedAttempts(r)), "[false false]")
		equal(t, by+": the repeat is later", r.Evidence[1].At.Sub(r.Evidence[0].At) > time.Minute, true)
		page := send(restarted.console(), "GET /request?id="+string(r.ID), "")
		wantPage(t, page, 200, "Attempt 1 was interrupted", "Recovery started")
	}
}

func TestRequest_ConflictOfAStepNeedsAnOperator(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(saga.Completed)
	root := string(must(s.Sagas(t.Context(), "any", admin.Filter{})).Items[0].ID)
	step := s.request(root).Saga.Steps[0].ID

	must(s.RecordConflict(t.Context(), step, "audit", "charged twice"))
	equal(t, "with the conflict", s.request(root).Next.NeedsOperator, true)
	s.submit(s.Admin, command(admin.Dismiss, string(step)), admin.Done)
	equal(t, "after its review", s.request(root).Next.NeedsOperator, false)
}

func TestRequest_ConflictOfATransactionNeedsAnOperator(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	must(s.once("ann", "k"))
	id := must(s.Find(t.Context(), admin.Search{Caller: "ann"})).Items[0].ID

	must(s.RecordConflict(t.Context(), id, "audit", "shipped twice"))
	equal(t, "with the conflict", s.request(string(id)).Next.NeedsOperator, true)
}

// A message's failure row is deleted in a separate transaction after its acknowledgement.
func TestWork_ListsOnlyMessagesThatStillFail(t *testing.T) {
	t.Parallel()
	for _, processStops := range []bool{false, true} {
		a := apptest.NewApp(t)
		failing := map[string]bool{"handled": true, "stuck": true}
		handle := func(_ context.Context, _ store.DB, m retryproof.Message) error {
			if failing[m.Type] {
				return retryproof.NoEffect(errTimeout)
			}
			return nil
		}
		a.Must(a.Subscribe("billing", handle))
		a.Drain()
		a.Must(a.PublishInTx(nil, retryproof.Event{Type: "handled", Group: "ann"}, retryproof.Event{Type: "stuck", Group: "bob"}))
		ops := admin.New(a.Client)
		retrying := func() int { return len(must(ops.Work(t.Context(), "retrying", admin.Filter{})).Items) }
		workFor(a, 3*time.Second, time.Second)
		equal(t, "both fail", retrying(), 2)

		failing["handled"] = false
		acknowledged := false
		a.Database.Intercept = func(name string, call func() error) error {
			acknowledged = acknowledged || name == "inbox.forget"
			if name == "inbox.forget" || acknowledged && processStops {
				return store.Unavailable(errTimeout)
			}
			return call()
		}
		workFor(a, 20*time.Second, 5*time.Second)
		a.Database.Intercept = nil
		if processStops {
			a = a.Replica()
			a.Must(a.Subscribe("billing", handle))
			workFor(a, 6*time.Minute, 20*time.Second)
		}
		equal(t, "one is handled", retrying(), 1)

		a.Clock.Advance(time.Hour)
		equal(t, "listed while no process runs", retrying() > 0, true)
	}
}

func TestTimeline_TellsLookupsFromCalls(t *testing.T) {
	t.Parallel()
	lookupErr := retryproof.ErrNotAtProvider
	s := newShop(t, func(_ *retryproof.Config, op *operation) {
		op.Lookup = func(context.Context, string, string) (charge, error) { return charge{"ch_1"}, lookupErr }
	})
	id := s.unknown("ann", "k")
	lookUp := func(err error) {
		lookupErr = err
		s.clock.Advance(time.Hour)
		s.step("recover:pay")
	}

	lookUp(errTimeout)
	lookUp(retryproof.ErrNotAtProvider)
	wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200,
		"Attempt 1 ", "Recovery found no outcome", "Lookup found nothing", "1 earlier recovery attempt", "Next lookup")
	equal(t, "a second attempt", s.shows("request?id="+id, "Attempt 2"), false)

	lookUp(nil)
	equal(t, "calls", s.calls, 1)
	wantPage(t, send(s.console(), "GET /request?id="+id, ""), 200, "It has succeeded.", "Recovery looks the outcome up.")
}
