package saga_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// backupBefore starts the saga, and returns a backup in which the named step waits for a retry
// that is due only after the restore.
func (r *replica) backupBefore(name string) *memory.Store {
	r.reject(name, retryproof.Throttled(2*time.Minute))
	r.must(r.start(tea))
	defer r.reject(name, nil)
	return r.backup()
}

func TestRestore_DoesNotReviveACanceledSaga(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship", repeated))
		backup := r.backupBefore("ship")
		r.act(admin.Cancel, "ship")
		r.wantAfter(time.Second, saga.Undone, "charge refund", 0)

		r.restore(backup)
		r = s.deploy(s.call("ship", repeated))
		r.wantAfter(5*time.Minute, saga.Undone, "charge refund", 0)
	})
}

func TestRestore_AdvancesASagaThatWasNotUndone(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship", repeated))
		s.reject("ship", retryproof.NoEffect(nil))
		s.must(r.start(tea))
		r.restore(r.backup())

		s.reject("ship", nil)
		r = s.deploy(s.call("ship", repeated))
		r.wantAfter(time.Minute, saga.Running, "charge", 1) // a refund might not be searchable yet
		r.wantAfter(5*time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestRestore_HoldsASagaWhoseUndoHasNoLookup(t *testing.T) {
	t.Parallel()
	for _, action := range []admin.Kind{admin.CallAgain, admin.NothingLost} {
		inShop(t, func(s *shop) {
			steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", withoutLookup)), s.call("ship", repeated)}
			r := s.deploySteps(steps...)
			backup := r.backupBefore("ship")
			if action == admin.NothingLost {
				r.switchOver()
			} else {
				r.restore(backup)
			}

			r = s.deploySteps(steps...)
			r.wantAfter(5*time.Minute, saga.Running, "charge", 1)
			check(s.T, "stage", r.request("ship").Stage, "held")

			r.act(action, "ship")
			r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
		})
	}
}

type callFunc = func(context.Context, string, order) (string, error)

// logged wraps a call. Unless it is inlined, all of its results have the same code address.
//
//go:noinline
func (s *shop) logged(call callFunc) callFunc {
	return func(ctx context.Context, key string, o order) (string, error) {
		s.Log("calling with", key)
		return call(ctx, key, o)
	}
}

func TestCallAfterRestore_IsUsedIfItSharesAWrapperWithCall(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.check = func(context.Context, bool) error { return nil }
		charge := s.call("charge", repeated, func(op *operation) {
			op.Call = s.logged(op.Call)
			op.CallAfterRestore = s.logged(func(context.Context, string, order) (string, error) { return "", declined })
		})
		r := s.deploySteps(s.reserve(), charge)
		s.pass(time.Second)
		r.restore(r.backupBefore("charge"))

		r = s.deploySteps(s.reserve(), charge)
		r.wantAfter(10*time.Minute, saga.Undone, "", 0)
	})
}

func TestRestore_DoesNotRefundAShippedOrder(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.write("pack", 0), s.call("ship"))
		backup := r.backupBefore("pack")
		r.wantAfter(3*time.Minute, saga.Completed, "charge ship", 1)

		r.restore(backup)
		s.reject("pack", declined)
		r = s.deploy(s.write("pack", 0), s.call("ship"))
		r.wantAfter(5*time.Minute, saga.Undoing, "charge ship", 1)
		r.wantConflicts(1)

		r.wantRejected(admin.CallAgain, "refund")
		r.wantAfter(time.Minute, saga.Undoing, "charge ship", 1)
	})
}

func TestResolve_DoesNotFailAStepThatTheSagaHadPassed(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		charge := s.call("charge").Undo(s.call("refund", withoutLookup))
		steps := []step{s.reserve(), charge, s.write("pack", 0), s.call("ship")}
		r := s.deploySteps(steps...)
		backup := r.backupBefore("pack")
		r.wantAfter(3*time.Minute, saga.Completed, "charge ship", 1)

		r.restore(backup)
		r = s.deploySteps(steps...)
		r.wantAfter(5*time.Minute, saga.Running, "charge ship", 1)

		actions, err := admin.New(r.client).Submit(s.Context(), admin.Command{
			Kind:    admin.Resolve,
			Targets: []string{string(r.request("pack").ID)},
			Outcome: retrytype.StateVoid,
			Actor:   "olga",
			Reason:  "it is not packed",
		})
		s.must(err)
		check(s.T, "the resolution", actions[0].Status, admin.Failed)

		r.act(admin.CallAgain, "pack")
		r.wantAfter(5*time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestCallAgain_EndsAHeldStepThatIsRejected(t *testing.T) {
	t.Parallel()
	plain := &retryproof.Failure{Code: "declined"}

	for name, c := range map[string]struct {
		failure   error
		configure func(*operation)
		ends      bool
	}{
		"conclusively":            {declined, withoutLookup, true},
		"after a complete search": {plain, func(*operation) {}, true},
		"without a search":        {plain, withoutLookup, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inShop(t, func(s *shop) {
				steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", repeated)), s.call("ship", c.configure)}
				r := s.deploySteps(steps...)
				r.restore(r.backupBefore("ship"))
				r = s.deploySteps(steps...)
				r.wantAfter(5*time.Minute, saga.Running, "charge", 1)

				s.reject("ship", c.failure)
				r.act(admin.CallAgain, "ship")
				if c.ends {
					r.wantAfter(time.Minute, saga.Undone, "charge refund", 0)
				} else {
					r.wantAfter(time.Minute, saga.Running, "charge", 1)
				}
			})
		})
	}
}

func TestCallAgain_CallsAnUndoThatFailedAfterTheLoss(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", repeated)), s.call("ship", repeated)}
		r := s.deploySteps(steps...)
		r.restore(r.backupBefore("ship"))
		s.reject("ship", declined)
		s.reject("refund", declined)
		r = s.deploySteps(steps...)
		r.wantAfter(2*time.Hour, saga.UndoFailed, "charge", 0)

		s.reject("refund", nil)
		r.act(admin.CallAgain, "refund")
		r.wantAfter(5*time.Minute, saga.Undone, "charge refund", 0)
	})
}

func TestCallAgain_NeedsForceIfTheLookupOfAnUndoInDoubtShowsItsEarlierFailure(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		var wasDeclined atomic.Bool
		refund := s.call("refund", func(op *operation) {
			call, lookup := op.Call, op.Lookup
			op.Call = func(ctx context.Context, key string, o order) (string, error) {
				reply, err := call(ctx, key, o)
				wasDeclined.Store(err != nil)
				return reply, err
			}
			op.Lookup = func(ctx context.Context, key string, o order) (string, error) {
				if wasDeclined.Load() {
					return "", declined
				}
				return lookup(ctx, key, o)
			}
		})

		steps := []step{s.reserve(), s.call("charge").Undo(refund), s.call("ship", repeated)}
		r := s.deploySteps(steps...)
		r.restore(r.backupBefore("ship"))
		s.reject("ship", declined)
		s.reject("refund", declined)
		r = s.deploySteps(steps...)
		r.wantAfter(10*time.Minute, saga.Undoing, "charge", 1)
		r.act(admin.CallAgain, "refund")
		r.wantAfter(10*time.Minute, saga.UndoFailed, "charge", 0)

		s.reject("refund", nil)
		r.act(admin.CallAgain, "refund")
		s.pass(10 * time.Minute)
		check(s.T, "stage", r.request("refund").Stage, "retrying")

		forced := admin.Command{Kind: admin.CallAgain, Force: true}
		r.wantAction(forced, string(r.request("refund").ID), admin.Done)
		r.wantAfter(10*time.Minute, saga.Undone, "charge refund", 0)
	})
}

func TestCallAgain_HoldsTheWorkThatALostUndoMayHaveStarted(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		var payout atomic.Pointer[retryproof.Runner[store.DB, order, string, string]]
		var broken atomic.Bool
		credit := saga.Tx("credit", func(ctx context.Context, tx store.DB, o *order) error {
			if broken.Load() {
				return declined
			}
			_, err := payout.Load().Start(ctx, tx, retrytype.Scope{Key: "credit"}, *o)
			return err
		})

		var payouts atomic.Int64
		deploy := func() *replica {
			r := s.deploySteps(s.write("reserve", 1).Undo(credit), s.call("ship", repeated))
			op, err := retryproof.Define(r.client, "payout", retryproof.Operation[store.DB, order, string, string]{
				Repeat: retryproof.Never(),
				Call: func(context.Context, string, order) (string, error) {
					payouts.Add(1)
					return "paid", nil
				},
			})
			s.must(err)
			payout.Store(op)
			return r
		}

		r := deploy()
		backup := r.backupBefore("ship")
		s.reject("ship", declined)
		r.wantAfter(5*time.Minute, saga.Undone, "", 1)

		r.restore(backup)
		broken.Store(true)
		r = deploy()
		r.wantAfter(10*time.Minute, saga.UndoFailed, "", 1)

		broken.Store(false)
		r.act(admin.CallAgain, "credit")
		r.wantAfter(10*time.Minute, saga.Undone, "", 1)
		check(s.T, "payouts", payouts.Load(), 1)
	})
}

func TestRestore_HoldsAnUndoIfALaterCallHasNoLookup(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", repeated)), s.write("pack", 0), s.call("ship", withoutLookup)}
		r := s.deploySteps(steps...)
		backup := r.backupBefore("pack")
		s.pass(3 * time.Minute)

		r.restore(backup)
		s.reject("pack", declined)
		s.deploySteps(steps...).wantAfter(6*time.Minute, saga.Undoing, "charge ship", 1)
	})
}

func TestRestore_DoesNotShipAfterAFailedRefund(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		failed := func(op *operation) {
			op.Lookup = func(context.Context, string, order) (string, error) { return "", declined }
		}
		steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", failed)), s.call("ship", repeated)}
		r := s.deploySteps(steps...)
		r.restore(r.backupBefore("ship"))
		s.deploySteps(steps...).wantAfter(6*time.Minute, saga.UndoFailed, "charge", 0)
	})
}

func TestRestore_DoesNotRebuildWithoutTheCalledStep(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploySteps(s.call("charge"))
		backup, chargedAt := s.backup(), time.Now()
		s.must(r.start(tea))
		s.pass(time.Minute)

		r.restore(backup)
		r = s.deploySteps(s.call("charge").Retired(), s.call("pay", repeated))
		rebuilt, err := r.checkout.Restore(s.Context(), scope, tea, s.keyOf("charge"), chargedAt)
		s.must(err)
		check(s.T, "rebuilt", rebuilt, false)
		r.wantConflicts(1)
	})
}

func TestRestore_TakesAWaitingRootForNoLoss(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship"))
		s.pass(time.Second)
		s.submit(r.client, admin.Pause, "operation/checkout")
		s.pass(time.Minute)
		r.backupBefore("ship")

		_, err := r.checkout.Restore(s.Context(), scope, tea, s.keyOf("charge"), time.Now())
		s.must(err)
		r.wantAfter(5*time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestCallAgain_WaitsUntilALostCallIsSearchable(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		ship := s.call("ship", func(op *operation) { op.Timeout = 10 * time.Minute })
		r := s.deploy(ship)
		r.restore(r.backupBefore("ship"))
		r = s.deploy(ship)
		r.wantAfter(5*time.Minute, saga.Running, "charge", 1)

		r.wantRejected(admin.CallAgain, "ship")
		r.wantAfter(12*time.Minute, saga.Running, "charge", 1)

		r.act(admin.CallAgain, "ship")
		r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestCallAgain_DoesNotRefundWhileTheShipmentCannotBeSearched(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		ship := s.call("ship", func(op *operation) {
			op.Lookup = func(context.Context, string, order) (string, error) { return "", context.DeadlineExceeded }
		})
		r := s.deploy(s.write("pack", 0), ship)
		backup := r.backupBefore("pack")
		r.wantAfter(3*time.Minute, saga.Completed, "charge ship", 1)

		r.restore(backup)
		s.reject("pack", declined)
		r = s.deploy(s.write("pack", 0), ship)
		r.wantAfter(5*time.Minute, saga.Undoing, "charge ship", 1)

		r.act(admin.CallAgain, "refund")
		r.wantAfter(5*time.Minute, saga.Undoing, "charge ship", 1)
	})
}

// halfSearch is the Lookup of a provider with two lists, of which one is empty and the other down.
func halfSearch(op *operation) {
	op.Lookup = func(context.Context, string, order) (string, error) {
		return "", errors.Join(retryproof.ErrNotAtProvider, context.DeadlineExceeded)
	}
}

func TestRestore_DoesNotShipAfterHalfASearchForTheRefund(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", halfSearch)), s.call("ship", repeated)}
		r := s.deploySteps(steps...)
		backup := r.backupBefore("ship")
		r.act(admin.Cancel, "ship")
		r.wantAfter(time.Second, saga.Undone, "charge refund", 0)

		r.restore(backup)
		r = s.deploySteps(steps...)
		r.wantAfter(10*time.Minute, saga.Running, "charge refund", 1)
	})
}

func TestRestore_DoesNotFailAStepAfterHalfASearchForIt(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship", repeated, halfSearch))
		backup := r.backupBefore("ship")
		r.act(admin.Cancel, "ship")
		r.wantAfter(time.Second, saga.Undone, "charge refund", 0)

		r.restore(backup)
		r = s.deploy(s.call("ship", repeated, halfSearch))
		r.wantAfter(10*time.Minute, saga.Running, "charge refund", 1)
	})
}

func TestCallAgain_SearchesForTheShipmentBeforeAResolvedRefund(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		ship := s.call("ship", func(op *operation) {
			op.Lookup = func(context.Context, string, order) (string, error) { return "", context.DeadlineExceeded }
		})
		steps := []step{s.reserve(), s.call("charge").Undo(s.call("refund", withoutLookup)), s.write("pack", 0), ship}
		r := s.deploySteps(steps...)
		backup := r.backupBefore("pack")
		r.wantAfter(3*time.Minute, saga.Completed, "charge ship", 1)

		r.restore(backup)
		r = s.deploySteps(steps...)
		r.wantAfter(5*time.Minute, saga.Running, "charge ship", 1)
		giveUp := admin.Command{Kind: admin.Resolve, Outcome: retrytype.StateFailed, Force: true}
		r.wantAction(giveUp, string(r.request("pack").ID), admin.Done)
		r.wantAfter(5*time.Minute, saga.Undoing, "charge ship", 1)
		r.resolve("refund", retrytype.StateVoid)
		s.pass(5 * time.Minute)

		r.act(admin.CallAgain, "refund")
		s.pass(10 * time.Minute)
		check(s.T, "the key of a refund", s.keyOf("refund"), "")
	})
}

func TestRestore_PassesASleepThatAnUndoneSagaHadPassed(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		rest := []step{sleepFor(10 * time.Second), s.call("insure").Undo(s.call("uninsure")), s.call("ship")}
		r := s.deploy(rest...)
		s.reject("ship", declined)
		s.must(r.start(tea))
		backup := r.backup()
		r.wantAfter(time.Minute, saga.Undone, "charge insure uninsure refund", 0)

		r.restore(backup)
		r = s.deploy(rest...)
		r.wantAfter(5*time.Minute, saga.Undone, "charge insure uninsure refund", 0)
		r.wantConflicts(0)
	})
}
