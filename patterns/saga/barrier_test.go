package saga_test

import (
	"context"
	"errors"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
)

func TestParticipant_ReplaysFirstResult(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	p := saga.NewParticipant(l.client())
	runs := 0
	run := func(context.Context) ([]byte, error) { runs++; return []byte{byte('0' + runs)}, nil }
	for range 3 {
		got, err := p.Do(t.Context(), saga.Call{OriginalKey: "k"}, run)
		if string(got) != "1" || err != nil {
			t.Errorf("got %q, %v, want the first result", got, err)
		}
	}
	check(t, "runs", runs, 1)
}

func TestParticipant_EarlyCancelBlocksAction(t *testing.T) {
	t.Parallel()
	l := newFixture(t)
	p := saga.NewParticipant(l.client())
	never := func(context.Context) ([]byte, error) { t.Error("it ran"); return nil, nil }
	c := saga.Call{OriginalKey: "k"}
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
			l := newFixture(t)
			p := saga.NewParticipant(l.client())
			c := saga.Call{OriginalKey: "k"}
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
