package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// cancelPart is the segment after the saga ID in every compensation's idempotency key. It keeps
// those keys distinct from the keys of actions.
const cancelPart = "cancel"

// MaxNameBytes is the longest name of a saga, a step or a compensation.
const MaxNameBytes = 64

// Func is a step's action or compensation. It must pass the idempotency key c.Key to the service
// that it calls, because the Func may run again, even concurrently in another process. Its
// context therefore has none of the caller's values; put the tenant in the input.
//
// Its error follows the convention of [retryproof.Operation].Call:
//   - nil: the call succeeded, and its result is stored for later steps.
//   - [*retryproof.Failure]: the call is rejected. A rejected action starts compensation. A rejected
//     compensation is retried, because a rejection does not prove that the action was undone.
//   - [retryproof.NoEffect]: the call, including an SDK's retries, had no effect, and is retried.
//   - Anything else, including every error that the library returned: the outcome is UNKNOWN, and
//     the call is retried with the same key. A panic is recovered and treated the same way.
type Func func(ctx context.Context, c Call) (result []byte, err error)

// Call holds the arguments passed to a step's action or compensation (a [Func]).
type Call struct {
	// Key is the idempotency key for the called service: 26 letters and digits, the same on every
	// attempt. If the service requires a UUID, send retrytype.KeyUUID.Derive(Key).
	Key string

	// OriginalKey is the idempotency key of the action that a compensation must undo or block. In an
	// action it equals Key.
	OriginalKey string

	// SagaID and Saga are the saga's ID and definition name.
	SagaID retrytype.ID
	Saga   string

	// Step is the name of the step whose action or compensation is being called.
	Step string

	// Cancel is true if the step's compensation is being called, and false if its action is.
	Cancel bool

	// Input is the input with which the saga was started.
	Input []byte

	// Attempt is the number of this attempt of the action or compensation. It starts at 1 and counts
	// attempts that were interrupted by a crash.
	Attempt int

	// StartedAt is when the action or compensation was first attempted. Providers keep idempotency
	// keys for a limited time, often 24 h. After that, look up the outcome instead of repeating the
	// request, which could be executed twice.
	StartedAt time.Time

	log []Entry
}

// Result returns the action result of an earlier step or of the step being compensated. It returns
// false if that action is not DONE or its result exceeded MaxResultBytes.
func (c Call) Result(step string) ([]byte, bool) {
	e, _ := Record{Log: c.log}.Entry(step, false)
	return slices.Clone(e.Result), e.State == Done && !e.ResultDropped
}

// Step is one stage of a saga: an action and the optional compensation that undoes it.
type Step struct {
	// Name identifies the step, for example "charge", and is appended to the saga's ID to form the
	// action's idempotency key. It must be at most MaxNameBytes of printable ASCII without spaces
	// or ':'. The name "cancel" is reserved.
	Name string

	// Action performs the step. Required.
	Action Func

	// Cancel compensates the action. It is called whether the action succeeded, was rejected or has an
	// unknown outcome. It must undo any effect or, if there is none yet, store a record that makes the
	// called service reject the action if it arrives later (see [Participant]). It may return nil only
	// when the effect is gone and can no longer occur. Leave Cancel unset if there is nothing to undo,
	// as for a read-only step.
	Cancel Func

	// CancelName identifies the compensation, for example "refund". Its idempotency key consists of
	// the saga's ID, "cancel" and CancelName. The same characters are allowed as in Name. Defaults
	// to Name.
	CancelName string

	// MaxAttempts is how many times the action is attempted before the saga gives up and starts
	// compensating. Setting it requires a Cancel function, because an attempt may have taken effect.
	// Defaults to 0, which retries forever.
	MaxAttempts int
}

// ActionKey returns the name of the step's action in the saga with the given ID. Call.Key is a hash
// of the installation ID and this name; see [retrytype.KeyFormat.Derive].
func (s Step) ActionKey(id retrytype.ID) string { return id.Sub(s.Name) }

// CancelKey is like [Step.ActionKey] for the step's compensation.
func (s Step) CancelKey(id retrytype.ID) string { return id.Sub(cancelPart, s.cancelName()) }

func (s Step) cancelName() string { return cmp.Or(s.CancelName, s.Name) }

// Definition lists the steps of one kind of saga. While sagas are running, steps may be appended
// but not renamed, reordered or removed, and a step keeps its Cancel function. A saga that its
// definition no longer fits is paused until a release that fits it runs; see Config.Alert.
type Definition struct {
	// Name identifies the definition. It is stored with every saga, so that a [Runner] can find the
	// saga's steps.
	Name string
	// RenamedFrom declares that the definition was renamed. Sagas stay stored under the name it first
	// had, so old and new releases can run together.
	RenamedFrom string
	// Steps run in order and are compensated in reverse order.
	Steps []Step
}

// Validate reports all problems with the definition.
func (d Definition) Validate() error {
	errs := []error{checkName("the saga", d.Name)}
	if d.RenamedFrom != "" {
		errs = append(errs, checkName("RenamedFrom", d.RenamedFrom))
	}
	if len(d.Steps) == 0 {
		errs = append(errs, errors.New("Definition.Steps must have at least one step"))
	}

	used := map[string]string{} // key → description of its first use
	claim := func(key, what string) {
		if other, taken := used[key]; taken {
			errs = append(errs, fmt.Errorf("%s has the same idempotency key as %s: %s", what, other, key))
		}
		used[key] = what
	}

	for i, s := range d.Steps {
		what := fmt.Sprintf("step %d %q", i+1, s.Name)
		nameErr := checkName(what, s.Name)
		errs = append(errs, nameErr)
		if s.Name == cancelPart {
			errs = append(errs, fmt.Errorf("%s: this step name is reserved for the idempotency keys of compensations",
				what))
		}
		if nameErr == nil {
			claim(s.ActionKey("id"), "the action of "+what)
		}
		if s.Action == nil {
			errs = append(errs, fmt.Errorf("%s has no Action function", what))
		}

		if s.MaxAttempts < 0 {
			errs = append(errs, fmt.Errorf("%s: MaxAttempts %d must not be negative",
				what, s.MaxAttempts))
		}
		if s.Cancel == nil {
			if s.CancelName != "" || s.MaxAttempts > 0 {
				errs = append(errs, fmt.Errorf("%s: CancelName and MaxAttempts require a Cancel function", what))
			}
			continue
		}

		cancelErr := checkName("the compensation of "+what, s.cancelName())
		if cancelErr == nil {
			claim(s.CancelKey("id"), "the compensation of "+what)
		}
		if s.CancelName != "" { // otherwise already reported for Name
			errs = append(errs, cancelErr)
		}
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("saga %q: %w", d.Name, err)
	}
	return nil
}

// checkName returns an error unless the name of a saga, step or compensation can be part of an
// idempotency key in an HTTP header. what describes the named item in the error.
func checkName(what, name string) error {
	switch {
	case name == "":
		return fmt.Errorf("%s has no name", what)
	case len(name) > MaxNameBytes:
		return fmt.Errorf("%s: the name has more than %d bytes", what, MaxNameBytes)
	case strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r >= 0x7f || r == ':' }):
		return fmt.Errorf("%s: the name must be printable ASCII without spaces or ':'", what)
	}
	return nil
}

// index returns the position of the named step, or -1.
func (d Definition) index(step string) int {
	return slices.IndexFunc(d.Steps, func(s Step) bool { return s.Name == step })
}

// mismatch describes why a saga's stored log of calls is incompatible with the definition, or
// returns "" if it is compatible.
func (d Definition) mismatch(id retrytype.ID, log []Entry) string {
	actions := 0
	for _, e := range log {
		i := d.index(e.Step)
		switch {
		case i < 0:
			return fmt.Sprintf("step %q is in the saga's stored log but not in the definition", e.Step)
		case !e.Cancel && i != actions:
			return fmt.Sprintf("step %q is at position %d in the definition but %d in the saga's stored log",
				e.Step, i+1, actions+1)

		case e.Cancel && d.Steps[i].Cancel == nil:
			return fmt.Sprintf("the compensation of step %q is in the saga's stored log but not in the definition",
				e.Step)

		case !e.Cancel &&
			e.Key != d.Steps[i].ActionKey(id), e.Cancel && e.Key != d.Steps[i].CancelKey(id):
			return fmt.Sprintf("step %q started with idempotency key %s, but the definition now gives it another key",
				e.Step, e.Key)
		}

		if !e.Cancel {
			actions++
		}
	}
	return ""
}
