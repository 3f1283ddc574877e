package saga_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

func TestOperation_AbortCommitsOnceWithTheFailure(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		abort := func(ctx context.Context, db store.DB, o order, failure *retryproof.Failure) error {
			check(s.T, "failure", failure.Code, declined.Code)
			s.must(db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
				reservations.Add(tx, &reservation{o.Item, 10})
				return nil
			}}))

			s.mu.Lock()
			defer s.mu.Unlock()
			return s.rejects["abort"]
		}
		r := s.deploy(s.call("ship", func(op *operation) { op.Abort = abort }))
		s.reject("ship", declined)
		s.reject("abort", errors.New("no such column"))
		s.must(r.start(tea))
		r.wantAfter(10*time.Second, saga.Running, "charge", 1)

		s.reject("abort", nil)
		r.wantAfter(time.Minute, saga.Undone, "charge refund", 10)
	})
}

func TestOperation_CheckReplyRejectsAReportForAnotherState(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		checkReply := func(o order, reply string) error {
			if reply != o.Item {
				return errors.New("the parcel has another item")
			}
			return nil
		}
		s.responds["ship"] = &retryproof.WaitError{For: "the carrier", Until: time.Now().Add(time.Hour)}
		r := s.deploy(s.call("ship", withoutLookup, func(op *operation) { op.CheckReply = checkReply }))
		s.must(r.start(tea))
		s.pass(time.Second)

		report := retryproof.Report[any]{Source: "carrier", Reply: "coffee"}
		_, _ = r.checkout.Report(s.Context(), "ship", s.keyOf("ship"), report)
		r.wantAfter(time.Second, saga.Running, "charge ship", 1)

		report.Reply = "tea"
		_, err := r.checkout.Report(s.Context(), "ship", s.keyOf("ship"), report)
		s.must(err)
		r.wantAfter(time.Second, saga.Completed, "charge ship", 1)
	})
}

func TestOperation_KeyFormatAppliesToTheCallAndToUndoneKey(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		charge := s.call("charge", func(op *operation) { op.KeyFormat = retrytype.KeyUUID })
		refund := s.call("refund", func(op *operation) {
			call := op.Call
			op.Call = func(ctx context.Context, key string, o order) (string, error) {
				check(s.T, "the undone key", saga.UndoneKey(ctx), s.keyOf("charge"))
				return call(ctx, key, o)
			}
		})
		r := s.deploySteps(s.reserve(), charge.Undo(refund), s.call("ship"))
		s.reject("ship", declined)
		s.must(r.start(tea))

		r.wantAfter(time.Second, saga.Undone, "charge refund", 0)
		check(s.T, "hyphens in the step's key", strings.Count(s.keyOf("charge"), "-"), 4)
		check(s.T, "hyphens in the undo's key", strings.Count(s.keyOf("refund"), "-"), 0)
	})
}

func TestOperation_DestinationIsStoredForTheScheduler(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		warehouse := func(o order) string { return o.Item + ".example.com" }
		r := s.deploy(s.call("ship", func(op *operation) { op.Destination = warehouse }))
		s.reject("ship", retryproof.NoEffect(nil))
		s.must(r.start(tea))
		r.wantAfter(time.Second, saga.Running, "charge", 1)

		record, err := engine.FindRecord(s.Context(), s.db, "shop", r.request("ship").ID)
		s.must(err)
		check(s.T, "destination", record.Destination, "tea.example.com")
	})
}

func TestOperation_RenamedFromRepeatsTheCallWithItsKey(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.responds["ship"] = errors.New("timeout")
		r := s.deploy(s.call("ship", repeated, withoutLookup))
		s.must(r.start(tea))
		r.wantAfter(time.Second/2, saga.Running, "charge ship", 1)
		r.stop()

		r = s.deploy(s.call("deliver", repeated, withoutLookup, func(op *operation) { op.RenamedFrom = "ship" }))
		r.wantAfter(time.Minute, saga.Completed, "charge ship deliver", 1)
		check(s.T, "key", s.keyOf("deliver"), s.keyOf("ship"))
	})
}

func TestOperation_VersionLeavesAStepToAReleaseThatListsIt(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		ship := func(version int, others ...int) step {
			return s.call("ship", func(op *operation) { op.Version, op.OtherVersions = version, others })
		}
		s.reject("ship", retryproof.NoEffect(nil))
		r := s.deploy(ship(1))
		s.must(r.start(tea))
		r.wantAfter(time.Second, saga.Running, "charge", 1)
		r.stop()

		s.reject("ship", nil)
		r = s.deploy(ship(2))
		r.wantAfter(time.Minute, saga.Running, "charge", 1)
		r.stop()

		s.deploy(ship(2, 1)).wantAfter(time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestOperation_RecoverySetsWhenAStepAlerts(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.reject("ship", errors.New("timeout"))
		r := s.deploy(s.call("ship", repeated, withoutLookup, func(op *operation) { op.Recovery.AlertAfter = 2 }))
		s.must(r.start(tea))

		r.wantAfter(30*time.Second, saga.Running, "charge", 1) // too short for the default of 10 attempts
		check(s.T, "alert", alerted(r.request("ship")), true)
	})
}
