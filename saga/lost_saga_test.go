package saga_test

// These tests restore a backup from before the saga began.

import (
	"context"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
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

// The step ends right after the process has last looked at the heartbeats, and the driver reports nothing.
func TestRestore_RebuildsASagaThatASnapshotErasesDuringItsCall(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		var r *replica
		var chargedAt time.Time
		deployed, replied := make(chan struct{}), make(chan struct{})
		s.check = func(ctx context.Context, _ bool) (err error) {
			<-deployed
			if key := s.keyOf("charge"); key != "" {
				_, err = r.checkout.Restore(ctx, scope, tea, key, chargedAt)
			}
			return err
		}
		r = s.deploy(s.call("ship", func(op *operation) {
			ship := op.Call
			op.Call = func(ctx context.Context, key string, o order) (string, error) {
				reply, err := ship(ctx, key, o)
				<-replied
				return reply, err
			}
		}))
		close(deployed)
		backup := s.backup()
		chargedAt = time.Now()
		s.must(r.start(tea))
		s.pass(3 * time.Second)

		s.must(restore.Checked(s.Context(), r.client))
		s.replaceRows(backup)
		close(replied)
		s.pass(10 * time.Minute)
		r.wantConflicts(0)
		r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
	})
}

// replaceRows returns the database to a backup under its running replicas.
func (s *shop) replaceRows(backup *memory.Store) {
	rows := map[store.Key]store.Row{}
	for _, table := range append(retryproof.Tables(), reservations.Schema) {
		for _, db := range []*memory.Store{s.db, backup} {
			listed, err := db.List(s.Context(), store.List{Table: table, Limit: math.MaxInt})
			s.must(err)
			for _, row := range listed {
				rows[table.Of(row)] = nil
				if db == backup {
					rows[table.Of(row)] = row
				}
			}
		}
	}

	s.must(s.db.Update(s.Context(), store.Op{Reads: slices.Collect(maps.Keys(rows)), Decide: func(tx *store.Tx) error {
		for key, row := range rows {
			tx.SetRow(key, row)
		}
		return nil
	}}))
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
