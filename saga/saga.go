package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// maxSteps limits the steps and undos of a saga, because every record stores their names.
const maxSteps = 64

// Saga starts and inspects the sagas of one definition. T is the driver's transaction type, and S is
// the state that passes from step to step. A Saga is safe for concurrent use.
type Saga[T, S any] struct {
	client *retryproof.Client[T]
	name   string

	plan   []step.Entry // of new sagas
	inline []Step[T, S] // the steps that run in the transaction of Start
	onEnd  func(context.Context, T, Record[S]) error

	root       *retryproof.Runner[T, step.Input[S], step.Local, step.Local]
	names      []string // of all steps and undos
	operations map[string]operation[T, S]
	calls      map[string]operation[T, S] // those that call a provider, by their current names
}

// Define registers a saga and the operations of its steps. Call it at start-up in every replica,
// before [retryproof.Client.Run]. name, a period and the name of a step must together be a valid name
// for [retryproof.Define]. S is stored like the input of an operation.
//
// A saga keeps the list of steps that it began with, so a deploy can add or reorder steps. A replica
// that lacks one of them leaves the saga to others, and alerts an operator if none takes it. To
// remove a step, see [Step.Retired].
//
// One of the steps may be an [OnEnd] hook instead.
func Define[T, S any](client *retryproof.Client[T], name string, steps ...Step[T, S]) (*Saga[T, S], error) {
	s := &Saga[T, S]{
		client:     client,
		name:       name,
		operations: map[string]operation[T, S]{},
		calls:      map[string]operation[T, S]{},
	}

	var all []Step[T, S]
	for _, each := range steps {
		if each.onEnd != nil && s.onEnd != nil {
			return nil, store.Invalid(fmt.Sprintf("saga %q has more than one OnEnd", name))
		}
		if each.onEnd != nil {
			s.onEnd = each.onEnd
			continue
		}

		s.addToPlan(each)
		all = append(all, each)
		if each.undo != nil {
			all = append(all, *each.undo)
		}
	}
	if len(all) > maxSteps {
		return nil, store.Invalid(fmt.Sprintf("saga %q has more than %d steps and undos", name, maxSteps))
	}
	if len(s.inline) == len(s.plan) {
		return nil, store.Invalid(fmt.Sprintf("saga %q has no Call or Sleep step; for a transaction, use retryproof.Once", name))
	}
	all = append(all, s.addEndStep())

	for _, each := range all {
		if err := each.validate(); err != nil {
			return nil, s.invalidStep(each, err)
		}
		if slices.Contains(s.names, each.name) {
			return nil, s.invalidStep(each, errors.New("another step or undo has that name"))
		}
		s.names = append(s.names, each.name)
	}

	for _, each := range all {
		op, err := each.define(s, each)
		if err != nil {
			return nil, s.invalidStep(each, err)
		}
		s.operations[each.name] = op
		if each.write == nil {
			s.calls[each.label] = op
		}
	}
	if err := s.defineRoot(); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *Saga[T, S]) invalidStep(invalid Step[T, S], cause error) error {
	return store.Invalid(fmt.Sprintf("saga %q, step %q: %v", s.name, invalid.name, cause))
}

func (s *Saga[T, S]) addToPlan(next Step[T, S]) {
	if next.retired {
		return
	}

	entry := step.Entry{Name: next.name, Barrier: next.barrier, Calls: next.write == nil}
	if next.undo != nil {
		entry.Undo = next.undo.name
		entry.UndoCalls = next.undo.write == nil
	}

	beforeFirstCall := len(s.inline) == len(s.plan)
	if beforeFirstCall && next.write != nil && next.until == nil {
		entry.Inline = true
		s.inline = append(s.inline, next)
	}
	s.plan = append(s.plan, entry)
}

// addEndStep returns the empty step that follows a last call if every call has an undo. A saga turns
// only when a step fails, so a cancel during that call needs one. It is always defined, for the sagas
// of other releases.
func (s *Saga[T, S]) addEndStep() Step[T, S] {
	end := emptyStep[T, S]("_end")
	if s.plan[len(s.plan)-1].Calls && !slices.ContainsFunc(s.plan, step.Entry.Irreversible) {
		s.addToPlan(end)
	}
	return end
}

// defineRoot registers the operation whose record stands for a whole saga. That record stops a second
// Start, whichever step a later release puts first.
func (s *Saga[T, S]) defineRoot() (err error) {
	root := localOperation[T, step.Input[S], step.Local]()
	root.Prepare = s.begin
	root.Abort = func(context.Context, T, step.Input[S], *retryproof.Failure) error {
		return retrytype.Reject(retrytype.CodeStateChanged, "this record stands for a whole saga; cancel that instead", nil)
	}

	s.root, err = retryproof.Define(s.client, s.name, root)
	return err
}

// Start begins a saga in tx, and runs the [Tx] steps before its first call there. If tx commits,
// [retryproof.Client.Run] runs the rest. tx is as in [retryproof.Runner.Start].
//
// There is one saga for each scope.Endpoint, Caller and Key. Endpoint defaults to the saga's name.
// Starting it again with the same state does nothing, however it has ended; use a new key to try
// again. With another state, Start returns [retrytype.CodeKeyReused].
//
// If a step returns an error, Start returns that error and stores nothing.
func (s *Saga[T, S]) Start(ctx context.Context, tx T, scope retrytype.Scope, state S) error {
	if scope.Parent != "" { // the children of two steps would be the same saga
		return store.Invalid("saga: Scope.Parent must be empty; inside an operation, make a key from Attempt.ID")
	}

	err := s.root.Start(ctx, tx, s.scopeOf(scope, ""), s.initial(state))
	if retrytype.CodeOf(err) == retrytype.CodeVoid {
		return step.ErrLost // "void" would invite the client to pay again with a new key
	}
	return err
}

func (s *Saga[T, S]) initial(state S) step.Input[S] {
	return step.Input[S]{State: state, Position: step.Position{Saga: s.name, Plan: s.plan}}
}

// begin runs in the transaction that stores a saga's root.
func (s *Saga[T, S]) begin(ctx context.Context, tx T, in step.Input[S]) error {
	for _, each := range s.inline {
		if err := each.write(ctx, tx, &in.State); err != nil {
			return err
		}
	}

	// If a subscriber or a hook starts the saga, a run that the database has lost may have done so earlier.
	in.Position.StartedAt = core.OriginTime(ctx, s.client.Config().Clock.Now()).UTC()
	return s.advance(ctx, tx, in, true)
}

// advance runs in the transaction that ends a step or an undo. It locks the root last, because the
// next undo may be ending concurrently, and waiting for the root.
func (s *Saga[T, S]) advance(ctx context.Context, tx T, in step.Input[S], succeeded bool) error {
	if err := s.startNext(ctx, tx, in, succeeded); err != nil {
		return err
	}
	return s.updateStatus(ctx, tx, in, succeeded)
}

// startNext starts the step or undo that follows the one that is ending in tx, if there is one.
func (s *Saga[T, S]) startNext(ctx context.Context, tx T, in step.Input[S], succeeded bool) error {
	next, ok := in.Position.Next(succeeded)
	if !ok {
		return nil
	}
	op := s.operations[next.Step]
	if op == nil {
		return fmt.Errorf("saga %q was started with the step %q, which this release lacks", s.name, next.Step)
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	in.Position = next
	err := op.StartStep(ctx, tx, s.scopeOf(attempt.Scope, next.Step), in)

	// When an operator calls a failed undo again, the next one may have ended long ago.
	if next.Undoing() && retrytype.CodeOf(err) == retrytype.CodeStateChanged {
		return nil
	}
	return err
}

// Report passes on the outcome of a step that its provider has announced, as in a verified webhook.
// name is the step or undo that calls this provider. Never take it from the webhook, or one provider
// could report the outcome of another's step.
//
// key is what the step's Call has received, and report.Reply must have the type that it returns. The key
// of any other step gets [retrytype.CodeNotFound]. The other results are those of [retryproof.Runner.Report].
func (s *Saga[T, S]) Report(ctx context.Context, name, key string, report retryproof.Report[any]) (retryproof.ReportResult, error) {
	op := s.calls[name]
	if op == nil {
		return "", store.Invalid(fmt.Sprintf("saga %q has no Call step named %q", s.name, name))
	}
	return op.ReportAny(ctx, retrytype.ID(key), report)
}

// scopeOf returns the scope of a step's record, or that of the root if name is empty.
func (s *Saga[T, S]) scopeOf(saga retrytype.Scope, name string) retrytype.Scope {
	saga.Endpoint = cmp.Or(saga.Endpoint, s.name)
	return step.Scope(saga, step.Operation(s.name, name))
}

// providerKey returns the key that the Call of a step receives.
func (s *Saga[T, S]) providerKey(saga retrytype.Scope, name string) string {
	op := s.operations[name]
	id := op.ID(s.scopeOf(saga, name))
	return s.client.DB().ID().ProviderKey(id, op.KeyFormat())
}
