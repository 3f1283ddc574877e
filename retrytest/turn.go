package retrytest

import (
	"context"
	"strings"
)

// turn lets one Operation.Call, or one commit of an operation, run at a time. A change of the totals
// during a Call is taken for its effect, which would be wrong if other work ran beside it.
type turn chan struct{}

func newTurn() turn { return make(turn, 1) }

// turnKey holds the turn for the work inside a Call, such as a job's own calls.
type turnKey struct{}

// awaitTurn waits until no other work has the turn of ctx. It gives up after lockWait, because
// that work may be waiting for the caller.
func (r *replica) awaitTurn(ctx context.Context) (release func()) {
	current, insideCall := ctx.Value(turnKey{}).(turn)
	if !insideCall {
		current = r.turn
	}

	ctx, cancel := r.world.clock.WithTimeout(ctx, lockWait)
	defer cancel()
	select {
	case current <- struct{}{}:
		return func() { <-current }
	case <-ctx.Done():
		return func() {}
	}
}

// awaitTurnToCommit is awaitTurn for the named transaction, if that may run an operation's hooks.
func (r *replica) awaitTurnToCommit(ctx context.Context, name string) (release func()) {
	if !strings.HasPrefix(name, "operation.") {
		return func() {}
	}
	return r.awaitTurn(ctx)
}
