package core_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/internal/core"
)

func TestOutcomeOf_DefaultsToUnknown(t *testing.T) {
	t.Parallel()
	rejected := core.Reject(core.CodeTooLate, "too late", errors.New("cause"))
	for _, c := range []struct {
		name string
		err  error
		want core.Outcome
		code core.Code
	}{
		{"nil", nil, core.Done, ""},
		{"plain", errors.New("x"), core.Unknown, ""},
		{"zero Error", &core.Error{}, core.Unknown, ""},
		{"rejected", rejected, core.NotDone, core.CodeTooLate},
		{"wrapped", fmt.Errorf("a: %w", fmt.Errorf("b: %w", rejected)), core.NotDone, core.CodeTooLate},
		{"joined with a plain one", errors.Join(errors.New("x"), rejected), core.Unknown, core.CodeTooLate},
		{"a plain one comes last", errors.Join(rejected, errors.New("x")), core.Unknown, core.CodeTooLate},
		{"joined with done", errors.Join(rejected, &core.Error{Outcome: core.Done}), core.Unknown, core.CodeTooLate},
		{"joined, all alike", errors.Join(rejected, nil, fmt.Errorf("a: %w", rejected)), core.NotDone, core.CodeTooLate},
		{"two verbs", fmt.Errorf("%w: %w", errors.New("x"), rejected), core.Unknown, core.CodeTooLate},
		{"joined inside an Error", core.Reject(core.CodeInvalid, "m", errors.Join(errors.New("x"), rejected)), core.NotDone, core.CodeInvalid},
		{"the outermost decides", &core.Error{Code: core.CodeUnknown, Err: rejected}, core.Unknown, core.CodeUnknown},
		{"done", &core.Error{Outcome: core.Done, Code: core.CodeInvalid}, core.Done, core.CodeInvalid},
	} {
		if got := core.OutcomeOf(c.err); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
		if got := core.CodeOf(c.err); got != c.code {
			t.Errorf("%s: got %q, want %q", c.name, got, c.code)
		}
	}
}

func TestError_IncludesHintAndCause(t *testing.T) {
	t.Parallel()
	cause := errors.New("cause")
	for _, c := range []struct {
		err  core.Error
		want string
	}{
		{core.Error{Code: core.CodeVoid}, "void"},
		{core.Error{Message: "m"}, "m"},
		{core.Error{Message: "m", Hint: "h"}, "m (h)"},
		{core.Error{Message: "m", Hint: "h", Err: cause}, "m (h): cause"},
	} {
		if got := c.err.Error(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	if err := core.Reject(core.CodeVoid, "m", cause); !errors.Is(err, cause) {
		t.Error("the cause is not in the chain")
	}
}

func TestOutcome_String(t *testing.T) {
	t.Parallel()
	for o, want := range map[core.Outcome]string{core.Unknown: "unknown", core.NotDone: "not done", core.Done: "done", 99: "unknown"} {
		if got := o.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
