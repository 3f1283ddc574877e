package saga_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store/memory"
)

func TestStart_RunsEachStepOnce(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship"), s.write("confirm", 0))
		s.must(r.start(tea))
		s.must(r.start(tea))
		record := r.wantAfter(time.Second, saga.Completed, "charge ship", 1)
		check(s.T, "state", strings.Join(record.State.Done, " "), "reserve charge ship confirm")

		s.must(r.start(tea))
		check(s.T, "another order", retrytype.CodeOf(r.start(order{Item: "coffee"})), retrytype.CodeKeyReused)
		r.wantAfter(time.Minute, saga.Completed, "charge ship", 1)
	})
}

func TestStart_ReturnsTheErrorOfAFirstStep(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy()
		s.reject("reserve", declined)
		check(s.T, "rejected", errors.Is(r.start(tea), declined), true)

		s.reject("reserve", nil)
		s.must(r.start(tea))
		r.wantAfter(time.Second, saga.Completed, "charge", 1)
	})
}

func TestSaga_UndoesInReverseOrder(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship").Undo(s.call("recall")))
		s.reject("ship", declined)
		s.must(r.start(tea))

		record := r.wantAfter(time.Second, saga.Undone, "charge refund", 0)
		check(s.T, "state", strings.Join(record.State.Done, " "), "reserve charge refund release")
		check(s.T, "failure", record.Failure.Code, "declined")

		err := r.start(tea)
		check(s.T, "a second Start is rejected", errors.Is(err, retryproof.ErrAlreadyFailed), true)
		ended, ok := errors.AsType[*retryproof.EndedError](err)
		check(s.T, "with the status", ok && ended.SagaStatus == string(saga.Undone), true)
	})
}

func TestSaga_ResolvesAnUnknownStepBeforeAnyUndo(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.responds["ship"] = errors.New("timeout")
		r := s.deploy(s.call("ship", withoutLookup))
		s.must(r.start(tea))

		r.wantAfter(10*time.Minute, saga.Running, "charge ship", 1)
		check(s.T, "stage", r.request("ship").Stage, "unknown")
	})
}

func TestSaga_ListsAFailedUndo(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("ship"))
		s.reject("ship", declined)
		s.reject("refund", declined)
		s.must(r.start(tea))
		r.wantAfter(time.Second, saga.UndoFailed, "charge", 0)
		check(s.T, "stage", r.request("refund").Stage, "failed")

		s.reject("refund", nil)
		r.act(admin.CallAgain, "refund")
		r.wantAfter(time.Minute, saga.Undone, "charge refund", 0)
	})
}

func TestReport_EndsAWait(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.responds["ship"] = &retryproof.WaitError{For: "the carrier", Until: time.Now().Add(time.Hour)}
		r := s.deploy(s.call("ship", withoutLookup), s.call("mail"))
		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Running, "charge ship", 1)

		_, err := r.checkout.Report(s.Context(), "ship", "other", retryproof.Report[any]{Source: "webhook", Reply: "parcel"})
		check(s.T, "another key", retrytype.CodeOf(err), retrytype.CodeNotFound)
		_, err = r.checkout.Report(s.Context(), "ship", s.keyOf("ship"), retryproof.Report[any]{Source: "webhook", Reply: 7})
		check(s.T, "another type", retrytype.CodeOf(err), retrytype.CodeInvalid)

		_, err = r.checkout.Report(s.Context(), "ship", s.keyOf("ship"), retryproof.Report[any]{Source: "webhook", Reply: "parcel"})
		s.must(err)
		r.wantAfter(time.Second, saga.Completed, "charge ship mail", 1)
	})
}

func TestReport_RejectsKeyOfAnotherStep(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		s.responds["insure"] = &retryproof.WaitError{For: "the insurer", Until: time.Now().Add(time.Hour)}
		r := s.deploy(s.call("insure", withoutLookup), s.call("ship"))
		s.must(r.start(tea))
		r.wantAfter(time.Minute, saga.Running, "charge insure", 1)

		for _, outcome := range []error{nil, &retryproof.Failure{}} {
			report := retryproof.Report[any]{Source: "carrier", EventID: "1", Reply: "parcel", Err: outcome}
			_, err := r.checkout.Report(s.Context(), "ship", s.keyOf("insure"), report)
			check(s.T, "another step's key", retrytype.CodeOf(err), retrytype.CodeNotFound)
			_, err = r.checkout.Report(s.Context(), "_end", s.keyOf("insure"), report)
			check(s.T, "a step without a provider", retrytype.CodeOf(err), retrytype.CodeInvalid)
		}
		r.wantAfter(time.Minute, saga.Running, "charge insure", 1)
	})
}

func TestDefine_LetsADeployAddAStep(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		old := s.deploy(s.call("ship"))
		r := s.deploy(s.call("insure"), s.call("ship"))
		s.reject("charge", retryproof.NoEffect(nil))
		s.must(r.start(tea))
		s.must(old.start(tea))
		old.wantAfter(10*time.Second, saga.Running, "", 1)

		s.reject("charge", nil)
		old.wantAfter(20*time.Second, saga.Completed, "charge insure ship", 1)
		check(s.T, "alert", alerted(r.request("charge")), false)
	})
}

func TestDefine_ReportsARemovedStep(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		r := s.deploy(s.call("insure"), s.call("ship"))
		s.reject("charge", retryproof.NoEffect(nil))
		s.must(r.start(tea))
		r.stop()

		s.reject("charge", nil)
		r = s.deploy(s.call("ship"))
		r.wantAfter(12*time.Minute, saga.Running, "", 1)
		check(s.T, "alert", alerted(r.request("charge")), true)

		r = s.deploy(s.call("insure").Retired(), s.call("ship"))
		r.wantAfter(time.Minute, saga.Completed, "charge insure ship", 1)
	})
}

func alerted(r admin.Request) bool {
	return slices.ContainsFunc(r.Evidence, func(e admin.Evidence) bool { return e.Kind == "alert" })
}

func TestDefine_RejectsInvalidSteps(t *testing.T) {
	t.Parallel()
	s := new(shop)
	for name, steps := range map[string][]step{
		"no steps":                   nil,
		"no call":                    {s.write("a", 1)},
		"two hooks":                  {s.call("a"), saga.OnEnd(s.countEnd), saga.OnEnd(s.countEnd)},
		"a sleep as an undo":         {s.call("a").Undo(sleepFor(time.Hour))},
		"a zero step":                {{}},
		"no Repeat":                  {s.call("a", func(op *operation) { op.Repeat = retryproof.Repeat{} })},
		"one name twice":             {s.call("a").Undo(s.call("a"))},
		"an undo with an undo":       {s.call("a").Undo(s.call("b").Undo(s.call("c")))},
		"abandoned without undo":     {s.call("a", repeated).AbandonAfter(time.Minute)},
		"abandoned but not repeated": {s.call("a").Undo(s.call("b")).AbandonAfter(time.Minute)},
	} {
		_, err := saga.Define(newClient(t, memory.New()), "checkout", steps...)
		check(t, name, retrytype.CodeOf(err), retrytype.CodeInvalid)
	}
}
