package saga_test

import (
	"context"
	"errors"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func newParticipant(t *testing.T, db store.Transactor[store.DB]) *saga.Participant {
	t.Helper()
	p, err := saga.NewParticipant(newClient(t, db))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestParticipant_ReplaysFirstResult(t *testing.T) {
	t.Parallel()
	db := memory.New()
	p := newParticipant(t, db)
	runs := 0
	run := func(context.Context) ([]byte, error) { runs++; return []byte{byte('0' + runs)}, nil }
	for range 3 {
		got, err := p.Do(t.Context(), "k", run)
		if string(got) != "1" || err != nil {
			t.Errorf("got %q, %v, want the first result", got, err)
		}
	}
	check(t, "runs", runs, 1)
}

func TestParticipant_EarlyCancelBlocksAction(t *testing.T) {
	t.Parallel()
	db := memory.New()
	p := newParticipant(t, db)
	never := func(context.Context) ([]byte, error) { t.Error("it ran"); return nil, nil }
	c := "k"
	for range 2 {
		if err := p.Cancel(t.Context(), c, never, never); err != nil {
			t.Errorf("got %v, want nothing to undo", err)
		}
	}

	_, err := p.Do(t.Context(), c, never)
	check(t, "the original is void", isVoid(err), true)
}

func isVoid(err error) bool {
	failure, ok := errors.AsType[*retryproof.Failure](err)
	return ok && failure.Code == "void"
}

func TestParticipant_CancelRequiresEvidence(t *testing.T) {
	t.Parallel()
	fails := func(context.Context) ([]byte, error) { return nil, errors.New("timeout") }
	busy := func(context.Context) ([]byte, error) {
		return nil, retrytype.Reject(retrytype.CodeUnavailable, "unavailable", nil)
	}

	never := func(context.Context) ([]byte, error) {
		return nil, &retryproof.Failure{Code: "never-charged", Message: "there is no such charge, and the key is void"}
	}

	fine := func(context.Context) ([]byte, error) { return []byte("r"), nil }
	tests := map[string]struct {
		original, settle, undo func(context.Context) ([]byte, error)
		done                   bool
	}{
		"undo fails":                     {fine, nil, fails, false},
		"undo succeeds":                  {fine, nil, fine, true},
		"undo is rejected":               {fine, nil, never, false},
		"the outcome stays unknown":      {fails, fails, nil, false},
		"lookup is unavailable":          {fails, busy, nil, false},
		"lookup finds it, undo succeeds": {fails, fine, fine, true},
		"lookup finds it, undo fails":    {fails, fine, fails, false},
		"the action never ran":           {fails, never, nil, true},
	}

	for name, test := range tests { // order: parallel
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := memory.New()
			p := newParticipant(t, db)
			c := "k"
			_, _ = p.Do(t.Context(), c, test.original)
			err := p.Cancel(t.Context(), c, test.settle, test.undo)
			check(t, "done", err == nil, test.done)
			_, err = p.Do(t.Context(), c, fine)
			check(t, "the action is rejected", isVoid(err), test.done)
			if err := p.Cancel(t.Context(), c, fine, fine); err != nil {
				t.Errorf("retry without faults: got %v, want nil", err)
			}
		})
	}
}

func TestParticipant_RequiresKey(t *testing.T) {
	t.Parallel()
	p := newParticipant(t, memory.New())
	never := func(context.Context) ([]byte, error) { t.Error("it ran"); return nil, nil }

	_, err := p.Do(t.Context(), "", never)
	check(t, "Do", retrytype.CodeOf(err), retrytype.CodeInvalid)
	check(t, "Cancel", retrytype.CodeOf(p.Cancel(t.Context(), "", never, never)), retrytype.CodeInvalid)
}

// The action cannot move its barrier out of CANCELLED, nor replace another attempt's result.
func TestParticipant_FirstToFinishWins(t *testing.T) {
	t.Parallel()
	p := newParticipant(t, memory.New())
	returns := func(result string) func(context.Context) ([]byte, error) {
		return func(context.Context) ([]byte, error) { return []byte(result), nil }
	}

	cancelled, repeated := "cancelled", "repeated"
	_, err := p.Do(t.Context(), cancelled, func(ctx context.Context) ([]byte, error) {
		return nil, p.Cancel(ctx, cancelled, returns("settled"), returns("undone"))
	})
	check(t, "the overtaken action is void", isVoid(err), true)
	_, err = p.Do(t.Context(), cancelled, returns("again"))
	check(t, "its retry is void", isVoid(err), true)

	got, err := p.Do(t.Context(), repeated, func(ctx context.Context) ([]byte, error) {
		_, err := p.Do(ctx, repeated, returns("fast"))
		return []byte("slow"), err
	})
	check(t, "the result", string(got), "fast")
	check(t, "the error", err, nil)
}

func TestParticipant_DoesNotStoreLargeResult(t *testing.T) {
	t.Parallel()
	p := newParticipant(t, memory.New())
	large := func(context.Context) ([]byte, error) { return make([]byte, 8<<10+1), nil }
	for _, want := range []int{8<<10 + 1, 0} {
		got, err := p.Do(t.Context(), "k", large)
		check(t, "the result's length", len(got), want)
		check(t, "the error", err, nil)
	}
}

func TestParticipantIn_BarrierCommitsWithTransaction(t *testing.T) {
	t.Parallel()
	db := memory.New()
	p, c := newParticipant(t, db), "k"
	runs := 0
	run := func(context.Context) ([]byte, error) { runs++; return nil, nil }

	for _, want := range []error{errors.New("broken"), nil, nil} {
		err := db.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx store.DB) error {
			_, err := p.In(db.Within(tx)).Do(ctx, c, run)
			return errors.Join(err, want)
		})
		check(t, "the transaction ended as intended", errors.Is(err, want), true)
	}
	check(t, "runs, of which one was rolled back", runs, 2)
}
