package retrytype_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

func TestOutcomeOf_DefaultsToUnknown(t *testing.T) {
	t.Parallel()
	rejected := retrytype.Reject(retrytype.CodeTooLate, "too late", errors.New("cause"))
	for _, c := range []struct {
		name string
		err  error
		want retrytype.Outcome
		code retrytype.Code
	}{
		{"nil", nil, retrytype.Done, ""},
		{"plain", errors.New("x"), retrytype.Unknown, ""},
		{"zero Error", &retrytype.Error{}, retrytype.Unknown, ""},
		{"rejected", rejected, retrytype.NotDone, retrytype.CodeTooLate},
		{"wrapped", fmt.Errorf("a: %w", fmt.Errorf("b: %w", rejected)), retrytype.NotDone, retrytype.CodeTooLate},
		{"joined with a plain one", errors.Join(errors.New("x"), rejected), retrytype.Unknown, retrytype.CodeTooLate},
		{"a plain one comes last", errors.Join(rejected, errors.New("x")), retrytype.Unknown, retrytype.CodeTooLate},
		{"a plain one in the middle", errors.Join(rejected, errors.New("x"), rejected), retrytype.Unknown, retrytype.CodeTooLate},
		{"joined with done", errors.Join(rejected, &retrytype.Error{Outcome: retrytype.Done}), retrytype.Unknown, retrytype.CodeTooLate},
		{"joined, all alike", errors.Join(rejected, nil, fmt.Errorf("a: %w", rejected)), retrytype.NotDone, retrytype.CodeTooLate},
		{"two verbs", fmt.Errorf("%w: %w", errors.New("x"), rejected), retrytype.Unknown, retrytype.CodeTooLate},
		{"joined inside an Error", retrytype.Reject(retrytype.CodeInvalid, "m", errors.Join(errors.New("x"), rejected)), retrytype.NotDone, retrytype.CodeInvalid},
		{"the outermost decides", &retrytype.Error{Code: retrytype.CodeUnknown, Err: rejected}, retrytype.Unknown, retrytype.CodeUnknown},
		{"done", &retrytype.Error{Outcome: retrytype.Done, Code: retrytype.CodeInvalid}, retrytype.Done, retrytype.CodeInvalid},
	} {
		if got := retrytype.OutcomeOf(c.err); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
		if got := retrytype.CodeOf(c.err); got != c.code {
			t.Errorf("%s: got %q, want %q", c.name, got, c.code)
		}
	}
}

func TestError_IncludesHintAndCause(t *testing.T) {
	t.Parallel()
	cause := errors.New("cause")
	for _, c := range []struct {
		err  retrytype.Error
		want string
	}{
		{retrytype.Error{Code: retrytype.CodeVoid}, "void"},
		{retrytype.Error{Message: "m"}, "m"},
		{retrytype.Error{Message: "m", Hint: "h"}, "m (h)"},
		{retrytype.Error{Message: "m", Hint: "h", Err: cause}, "m (h): cause"},
	} {
		if got := c.err.Error(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	if err := retrytype.Reject(retrytype.CodeVoid, "m", cause); !errors.Is(err, cause) {
		t.Error("the cause is not in the chain")
	}
}

func TestOutcome_String(t *testing.T) {
	t.Parallel()
	for o, want := range map[retrytype.Outcome]string{retrytype.Unknown: "unknown", retrytype.NotDone: "not done", retrytype.Done: "done", 99: "unknown"} {
		if got := o.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// watched is a rejection that counts how often its outcome is evaluated.
type watched struct{ reads *int }

func (watched) Error() string { return "rejected" }

func (w watched) Unwrap() error {
	*w.reads++
	return retrytype.Reject(retrytype.CodeInvalid, "rejected", nil)
}

func TestOutcomeOf_EvaluatesEachJoinedPartOnce(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]error{
		"the first item fails": nil,
		"every item fails":     retrytype.Reject(retrytype.CodeInvalid, "rejected", nil),
	} {
		reads := 0
		var errs error = watched{&reads}
		for range 10 {
			errs = errors.Join(errs, next)
		}

		if got := retrytype.OutcomeOf(errs); got != retrytype.NotDone || reads != 1 {
			t.Errorf("%s: got %v after %d reads, want not done after 1", name, got, reads)
		}
	}
}
