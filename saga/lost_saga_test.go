package saga_test

// These tests restore a backup from before the saga began.

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
)

func TestRestore_RebuildsALostSaga(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship"))
		backup, chargedAt := s.backup(), time.Now()
		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
		r.stop()

		s.db = backup // this restore is never recorded
		r = s.deploy(s.call("ship"))
		for _, want := range []bool{true, false} {
			rebuilt, err := r.checkout.Restore(s.Context(), scope, tea, s.keyOf("charge"), chargedAt)
			s.must(err)
			check(s.T, "rebuilt", rebuilt, want)
		}

		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
		r.wantConflicts(0)
	})
}

func TestRestore_OpensAConflictIfItCannotRebuild(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy()
		backup, chargedAt := s.backup(), time.Now()
		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Completed, "charge", 1)

		r.restore(backup)
		r = s.deploy()
		s.reject("reserve", declined)
		_, err := r.checkout.Restore(s.Context(), scope, tea, s.keyOf("charge"), chargedAt)
		s.must(err)
		r.wantConflicts(1)

		s.reject("reserve", nil)
		check(s.T, "a retry", retrytype.CodeOf(r.start(tea)), retrytype.CodeUnknown)
	})
}

// Without a restore check, the client's retry starts a lost saga anew, and that run is undone before it
// charges. Only the searches after a second loss reveal the charge of the first run.
func TestRestore_ReportsTheChargeOfALostRunAtALaterUndo(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy()
		empty := s.backup()
		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Completed, "charge", 1)

		r.restore(empty)
		r = s.deploy()
		s.pass(time.Minute)
		s.reject("charge", retryproof.Throttled(2*time.Minute))
		s.reject("release", declined)
		s.must(r.start(tea))
		s.pass(time.Second)
		r.act(admin.Cancel, "charge")
		r.wantAfter(time.Minute, saga.UndoFailed, "charge", 1)
		r.wantConflicts(0)

		r.restore(s.backup())
		r = s.deploy()
		s.pass(5 * time.Minute)
		s.reject("release", nil)
		r.act(admin.CallAgain, "release")
		r.wantAfter(5*time.Minute, saga.Undoing, "charge", 1)
		r.wantConflicts(1)

		actions, err := admin.New(r.client).Submit(s.Context(), admin.Command{
			Kind:    admin.Resolve,
			Targets: []string{string(r.request("release").ID)},
			Outcome: retrytype.StateVoid,
			Force:   true, // because of the conflict
			Actor:   "olga",
			Reason:  "settled by hand",
		})
		s.must(err)
		check(s.T, "the resolution", actions[0].Status, admin.Done)
		r.wantAfter(time.Minute, saga.UndoFailed, "charge", 1)
		r.act(admin.DismissFailure, "release")
	})
}
