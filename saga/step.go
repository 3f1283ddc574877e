package saga

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
)

// Step is one step of a saga, or the undo of one. [Tx], [Call] and [Sleep] create it. T is the
// driver's transaction type, and S is the saga's state.
//
// Its name is stored, and is part of the provider's key. It must be unique within the saga.
type Step[T, S any] struct{ spec stepSpec }

// stepSpec is a Step without its type parameters; see [definition].
type stepSpec struct {
	name    string // the first name, which is stored
	label   string // the current name
	undo    *stepSpec
	retired bool

	barrier      bool
	abandonAfter time.Duration

	write func(ctx context.Context, tx, state any) error // set by Tx and Sleep
	until func(state any) time.Time                      // set only by Sleep
	onEnd endHook                                        // set only by OnEnd

	// define registers the step's operation. It hides the types of the state and the reply.
	define func(*runner) (operation, error)

	keyFormat retrytype.KeyFormat
	repeat    retryproof.Repeat
	hasAbort  bool
	err       error // why the step is invalid
}

var errNilFunction = errors.New("its function is nil")

// Tx returns a step that only writes to the database. write may change the state, and its
// transaction commits once.
//
// The steps before a saga's first [Call] or [Sleep] run in the transaction of [Saga.Start], which
// returns their error. Any other runs in a separate transaction. If it returns a [*retryproof.Failure],
// that transaction rolls back and the saga is undone. After any other error it is retried.
func Tx[T, S any](name string, write func(ctx context.Context, tx T, state *S) error) Step[T, S] {
	// Like every step, this is an operation. Its call does nothing, and its Commit does the writing.
	op := localOperation[T, S]()
	op.Commit = func(ctx context.Context, tx T, state S, _ step.Local) (S, error) {
		err := write(ctx, tx, &state)
		return state, err
	}

	s := Call(name, op)
	if write == nil {
		s.spec.err = errNilFunction
		return s
	}
	s.spec.write = func(ctx context.Context, tx, state any) error { return write(ctx, tx.(T), state.(*S)) }
	return s
}

// Sleep returns a step that waits until the time that until returns, which may have passed. It occupies
// no worker or connection, and survives restarts. [Saga.Cancel] ends it immediately.
//
// until is called when the step before it ends. Go cannot infer T here, so name it:
//
//	saga.Sleep[*sql.Tx]("cooling-off", func(o Order) time.Time { return o.ShipAt })
func Sleep[T, S any](name string, until func(state S) time.Time) Step[T, S] {
	s := emptyStep[T, S](name)
	if until == nil {
		s.spec.err = errNilFunction
		return s
	}
	s.spec.until = func(state any) time.Time { return until(*state.(*S)) }
	return s
}

func emptyStep[T, S any](name string) Step[T, S] {
	return Tx(name, func(context.Context, T, *S) error { return nil })
}

// localOperation returns an operation whose call does nothing, and so can always be repeated.
func localOperation[T, S any]() Operation[T, S, step.Local] {
	const century = 100 * 365 * 24 * time.Hour
	nothing := func(context.Context, string, S) (step.Local, error) { return step.Local{}, nil }

	return Operation[T, S, step.Local]{
		Call:             nothing,
		CallAfterRestore: nothing,
		Repeat:           retryproof.Within(century),
		SendsOnce:        true,
		Recovery:         retryproof.RecoveryConfig{Unchecked: true},
	}
}

// Operation describes the call of a step. T is the driver's transaction type, S is the saga's state,
// and Reply is what the provider returns. Call and Repeat are required.
//
// [retryproof.Operation] has the full rules for each field. To write before the call, add a [Tx] step.
type Operation[T, S, Reply any] struct {
	// Call calls the provider. key is the same for every attempt: send it as the idempotency key.
	Call func(ctx context.Context, key string, state S) (Reply, error)

	// Repeat says what follows a call whose outcome is unknown.
	Repeat retryproof.Repeat

	// Commit runs in the transaction that records a success, and returns the state for the next step.
	// Without it, the state stays as it is.
	Commit func(ctx context.Context, tx T, state S, reply Reply) (S, error)

	// Abort runs instead of Commit when the step ends without success. An undo cannot have it.
	Abort func(ctx context.Context, tx T, state S, failure *retryproof.Failure) error

	// Lookup returns the outcome of an earlier call, or [retryproof.ErrNotAtProvider]. If the call has
	// taken effect several times, it returns a [retryproof.MismatchError].
	Lookup func(ctx context.Context, key string, state S) (Reply, error)

	// SearchLag declares that a call which Lookup does not show this long after it has ended will never
	// take effect. It requires Lookup and Reference. See [retryproof.Operation] for what it must cover.
	SearchLag time.Duration

	// Reference extracts the provider's ID, such as a charge ID, from a reply.
	Reference func(Reply) string

	// CheckReply rejects a reply from Lookup, [Saga.Report] or an operator that does not fit the state.
	CheckReply func(state S, reply Reply) error

	// CallAfterRestore replaces a repeated Call if the database has lost commits since the step began.
	//
	// Like package restore, this field is experimental: a minor release may redesign or remove it.
	CallAfterRestore func(ctx context.Context, key string, state S) (Reply, error)

	// KeyFormat is the form of the key. Defaults to 26 letters and digits.
	KeyFormat retrytype.KeyFormat

	// SendsOnce declares that neither Call nor its SDK has a retry loop.
	SendsOnce bool

	// Destination names where a call goes, so that a server which is down delays no other.
	Destination func(S) string

	// Timeout limits the first Call. Defaults to Config.Timeout.
	Timeout time.Duration

	// RenamedFrom is the name under which the step was first defined, if it has changed.
	RenamedFrom string

	// Version is stored with each step. OtherVersions lists the others that this release can finish.
	Version       int
	OtherVersions []int

	// Recovery tunes the background task that runs the step.
	Recovery retryproof.RecoveryConfig
}

// Call returns a step that calls a provider.
//
// If the operation fails or an operator cancels it, the saga is undone. To wait for a webhook,
// return a [*retryproof.WaitError] from op.Call, and pass the webhook to [Saga.Report].
func Call[T, S, Reply any](name string, op Operation[T, S, Reply]) Step[T, S] {
	s := stepSpec{
		name:      name,
		label:     name,
		keyFormat: op.KeyFormat,
		repeat:    op.Repeat,
		hasAbort:  op.Abort != nil,
	}
	if op.RenamedFrom != "" {
		s.name = op.RenamedFrom
	}
	s.define = func(r *runner) (operation, error) { return defineOperation(r, &op) }

	if op.Call == nil {
		s.err = errors.New("Operation.Call is required")
	}
	return Step[T, S]{s}
}

// Undo returns s with the step that reverses it. That runs if s has succeeded and a later step
// fails, or the saga is canceled. Undos run one at a time, in reverse order.
//
// An undo that ends without success, through a [*retryproof.Failure] or an operator, is still owed. It
// stays listed until it is called again or dismissed, and the remaining undos go on. After any other
// error they wait for it.
//
// Give an undo that calls a provider a Lookup. After a restore or failover, the saga uses it to learn
// whether it was undone. Without one, the saga is held for an operator.
func (s Step[T, S]) Undo(undo Step[T, S]) Step[T, S] {
	s.spec.undo = &undo.spec
	return s
}

// AbandonAfter returns s with a limit on how long its outcome may stay unknown. The first
// inconclusive call that ends more than d after the step's first call fails it, with the code
// "abandoned". The step's own undo then runs too, as it does after any other failure of s. While
// every call is rejected without an effect, the outcome is not unknown, and the step is retried.
//
// Use it only if the called service has a barrier, as [Participant] provides: the undo must succeed if
// the step never arrived, and the step must be rejected if it arrives later. The undo names the
// step with [UndoneKey]. s must repeat its call [retryproof.Within] more than d.
func (s Step[T, S]) AbandonAfter(d time.Duration) Step[T, S] {
	s.spec.barrier, s.spec.abandonAfter = true, d
	return s
}

// Retired returns s as a step that new sagas omit. Those that began with it still run it. To remove a
// step, retire it, and delete it once those sagas have ended.
func (s Step[T, S]) Retired() Step[T, S] {
	s.spec.retired = true
	return s
}

// validate checks what can be known without the step's operation.
func (s stepSpec) validate() error {
	switch {
	case s.name == "":
		return errors.New("it has no name; create it with saga.Tx or saga.Call")
	case s.err != nil:
		return s.err
	case s.barrier && s.undo == nil:
		return errors.New("AbandonAfter requires Undo")
	case s.undo == nil:
		return nil
	case s.barrier && (s.write != nil || s.undo.write != nil):
		return errors.New("AbandonAfter requires the step and its undo to be calls")
	case s.undo.until != nil:
		return errors.New("its undo cannot be a Sleep")
	case s.undo.hasAbort:
		return errors.New("its undo cannot have Operation.Abort, because an operator handles that failure")
	case s.undo.undo != nil, s.undo.retired:
		return errors.New("its undo cannot have Undo or be Retired")
	}
	return nil
}

type undoneKey struct{}

// UndoneKey returns the key that was sent with the step that is being undone. ctx is that of the
// undo's Call or Lookup. For any other context, it returns "".
func UndoneKey(ctx context.Context) string {
	key, _ := ctx.Value(undoneKey{}).(string)
	return key
}
