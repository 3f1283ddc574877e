package saga

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
)

// Restore compares a call that a provider has received with the database. Use it in the function of
// restore.RequireCheck, for each recent call of this saga, oldest first. It is safe to repeat.
//
// key is what the step's Call received, and at is when the provider did. scope and state are the
// arguments of [Saga.Start]. Send what you need to rebuild them to the provider, as metadata.
//
// If the database has lost the whole saga, Restore starts it again and reports true. Each step then
// counts as possibly made: it is looked up, repeated if that is safe, or held for an operator.
//
// If a [Tx] step now returns a [*retryproof.Failure], or key belongs to no step of that saga, Restore opens
// a conflict for an operator and reports false. A saga that could not be rebuilt cannot be started again.
//
// Restore is experimental: a minor release may redesign or remove it.
func (s *Saga[T, S]) Restore(ctx context.Context, scope retrytype.Scope, state S, key string, at time.Time) (bool, error) {
	return s.core.restore(ctx, scope, &state, key, at)
}

// restore implements [Saga.Restore]. It finds the step that sent key, starts the saga again if the
// database has lost its root (the record that stands for the whole saga), and then checks that step's
// record.
func (s *definition) restore(
	ctx context.Context, scope retrytype.Scope, state any, key string, at time.Time,
) (bool, error) {
	// Ignore a call that another Region has made.
	if own, err := unwrap.Control(s.client).MadeCall(ctx, s.id(scope), s.scopeOf(scope, ""), at); !own {
		return false, err
	}

	root, err := extend.Record(ctx, s.client, s.id(scope))
	lost := retrytype.CodeOf(err) == retrytype.CodeNotFound
	if err != nil && !lost {
		return false, err
	}
	if root.State == retrytype.StateVoid {
		return false, nil // an earlier check has left it to an operator
	}

	i := slices.IndexFunc(s.names, func(name string) bool { return s.providerKey(scope, name) == key })
	if i < 0 {
		return false, s.checkForeignKey(ctx, scope, key)
	}

	// The step must be in the saga's plan: the stored one, or that of this release for a lost saga.
	// The plan is not known if the root's input has expired.
	position, known := step.PositionOf(root.Input)
	if lost {
		position, known = s.initial(state).Position, true
	}
	if known && !position.Has(s.names[i]) {
		return false, s.reportLost(ctx, scope, key, "the rebuilt saga lacks that step")
	}

	// If the root record exists, check only the step. A step can run before the root's own attempt, so
	// s.root.Restore could mistake a root without an attempt for proof of a loss.
	if !lost {
		return false, s.restoreStep(ctx, scope, s.names[i], at)
	}

	rebuilt, err := s.root.Restore(ctx, s.scopeOf(scope, ""), s.initial(state), at)
	if failure, rejected := errors.AsType[*retryproof.Failure](err); rejected {
		return false, s.reportLost(ctx, scope, key, "the lost saga cannot start again: "+clip.Error(failure))
	}
	if err != nil {
		return false, err
	}
	return rebuilt, s.restoreStep(ctx, scope, s.names[i], at)
}

// restoreStep compares a call that a provider received at the given time with the record of the named
// step. If that record is missing, or shows no call yet, the database has lost commits, and
// restoreStep records that.
func (s *definition) restoreStep(ctx context.Context, saga retrytype.Scope, name string, at time.Time) error {
	op, scope := s.operations[name], s.scopeOf(saga, name)
	record, err := op.Get(ctx, op.ID(scope))

	switch {
	case retrytype.CodeOf(err) == retrytype.CodeNotFound:
		// The step's record cannot be rebuilt here, because its input depends on the steps before it.
		// Only record the loss, and let the saga reach the step again.
		return unwrap.Control(s.client).Scheduler.Restore.FoundLost(ctx, at)
	case record.State == retrytype.StateScheduled:
		// The record shows no call yet. Restore keeps the stored input, so it does not matter if Get
		// has failed to decode that input.
		_, err := op.Restore(ctx, scope, record.Input, at)
		return err
	case record.State == "": // the record could not be read
		return err
	}
	return nil
}

// checkForeignKey handles a call that no step of this release has made. Another release may have
// that step, so only a missing record needs an operator.
func (s *definition) checkForeignKey(ctx context.Context, scope retrytype.Scope, key string) error {
	config := extend.Config(s.client)
	ctx, cancel := config.Clock.WithTimeout(ctx, config.Timeout)
	defer cancel()

	record, err := unwrap.Control(s.client).IDs.Find(ctx, unwrap.Control(s.client).DB, retrytype.ID(key))
	if err != nil || record != nil {
		return err
	}
	return s.reportLost(ctx, scope, key, "no step of the saga with that scope has this key")
}

func (s *definition) reportLost(ctx context.Context, scope retrytype.Scope, key, problem string) error {
	detail := fmt.Sprintf("saga %q: a provider has a call with the key %s, but %s", s.name, key, problem)
	return unwrap.Control(s.client).ReportLostSaga(ctx, s.name, s.scopeOf(scope, ""), detail)
}
