package saga

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// BarrierState is the state of a saga action as recorded by the service that executes it.
type BarrierState string

// States of a [Barrier], the record that a service keeps of one action that a saga asked it to run.
// The transitions are STARTED → DONE → CANCELLED and STARTED → CANCELLED. A compensation that
// arrives before its action inserts CANCELLED.
const (
	BarrierStarted   BarrierState = "STARTED"
	BarrierDone      BarrierState = "DONE"
	BarrierCancelled BarrierState = "CANCELLED"
)

// Barrier is the record that a service keeps of one action that a saga asked it to run, unique by
// the action's idempotency key. It deduplicates retries and blocks an action that arrives after its
// compensation.
type Barrier struct {
	// Key is the action's idempotency key, Call.OriginalKey.
	Key   string
	State BarrierState
	// Result is the output of the saga action, which is replayed to retries. [Participant] stores
	// nil in place of an output longer than MaxResultBytes.
	Result    []byte
	CreatedAt time.Time
	UpdatedAt time.Time
}

// BarrierMove is a request to change the [Barrier] with the given Key to state To, if it is still
// in state From.
type BarrierMove struct {
	Key      string
	From, To BarrierState
	Result   []byte
	Now      time.Time
}

// Check validates the fields. Its errors have CodeInvalid and the outcome NotDone (no effect).
func (m Barrier) Check() error {
	switch {
	case m.Key == "":
		return store.Invalid("saga: Barrier.Key is required")
	case len(m.Result) > MaxResultBytes:
		return store.Invalid("saga: Barrier.Result exceeds MaxResultBytes")
	case m.State != BarrierStarted && m.State != BarrierDone && m.State != BarrierCancelled:
		return store.Invalid("saga: invalid Barrier.State")
	}
	return retrytype.CheckIDs("saga: Barrier.Key", m.Key)
}

// Check validates the fields. Its errors have CodeInvalid and the outcome NotDone (no effect).
func (m BarrierMove) Check() error {
	allowed := m.From == BarrierStarted && (m.To == BarrierDone || m.To == BarrierCancelled) ||
		m.From == BarrierDone && m.To == BarrierCancelled
	if !allowed {
		return store.Invalid("saga: invalid barrier transition: " +
			"BarrierMove must go from STARTED to DONE or CANCELLED, or from DONE to CANCELLED")
	}
	return Barrier{Key: m.Key, State: m.To, Result: m.Result}.Check()
}

// Participant makes a step's action and compensation safe to retry and to receive out of order, as
// [Step.Cancel] requires, for a called service that cannot ensure this itself. It stores a
// [Barrier] per action, so an action that arrives after its compensation is rejected.
//
// Guarantees: an action does not start once its barrier is CANCELLED. Cancel returns nil only if
// the action never ran or was undone, and can no longer run.
//
// Limitations: an attempt without a recorded outcome is retried, so the called service must honor
// the idempotency key. If an action only writes to the database that holds the barriers, skip the
// STARTED state and insert the barrier in the action's own transaction.
//
// Crash points: after the barrier is stored as STARTED, the action is retried with the same key,
// and a compensation first resolves the action's outcome. After the undo but before CANCELLED is
// stored, the undo is retried with the same key.
type Participant struct {
	barriers Records
	clock    clock.Clock
}

// NewParticipant returns a Participant that records the state of each action in the client's
// database, which must have [Tables].
func NewParticipant[Tx any](client *retryproof.Client[Tx]) *Participant {
	return &Participant{barriers: In(client.DB()), clock: client.Config().Clock}
}

// Do calls run to execute the action identified by c.OriginalKey, and stores its result. If the
// action is already DONE, Do returns the stored result instead. If it was already compensated
// (CANCELLED), run is not called and the error is a [*retryproof.Failure] with the code "void".
func (p *Participant) Do(
	ctx context.Context,
	c Call,
	run func(ctx context.Context) ([]byte, error),
) ([]byte, error) {
	m, _, err := p.barriers.Mark(ctx, Barrier{
		Key:       c.OriginalKey,
		State:     BarrierStarted,
		CreatedAt: p.clock.Now(),
	})
	if err != nil {
		return nil, retryproof.NoEffect(err) // no external call was made yet
	}

	switch m.State {
	case BarrierDone:
		return m.Result, nil
	case BarrierCancelled:
		return nil, voided("saga: the step will not run, because its compensation arrived first")
	}

	result, err := run(ctx)
	if err != nil {
		return nil, err
	}

	moved, err := p.move(ctx, c.OriginalKey, BarrierStarted, BarrierDone, result)
	if err != nil {
		return nil, unknownOutcome(err)
	}
	if !moved { // lost a race with another attempt or a compensation
		return p.settled(ctx, c.OriginalKey)
	}
	return result, nil
}

// settled is called when another attempt or a compensation changed an action's [Barrier] while the
// action ran. It returns the stored result, or a failure if the action was
// compensated.
func (p *Participant) settled(ctx context.Context, key string) ([]byte, error) {
	m, err := barriers.Find(ctx, p.barriers.db, store.S(key))
	if err != nil || m == nil {
		return nil, unknownOutcome(err)
	}
	if m.State == BarrierDone {
		return m.Result, nil
	}
	// The compensation resolved the outcome and undid it. This attempt used the same key, so it
	// had no additional effect.
	return nil, voided("saga: the step was undone by its compensation while it was running")
}

// Cancel compensates the action identified by c.OriginalKey: it calls undo if the action ran, and
// permanently blocks further attempts of the action.
//
// If an attempt has no recorded outcome, Cancel calls settle, which must retry the action with its
// key or look it up. settle returns nil if the action happened.
// It returns a [*retryproof.Failure] only if the action did not happen and a delayed request can no
// longer take effect. After any other error, the compensation must be retried.
func (p *Participant) Cancel(
	ctx context.Context,
	c Call,
	settle, undo func(ctx context.Context) ([]byte, error),
) error {
	m, first, err := p.barriers.Mark(ctx, Barrier{
		Key:       c.OriginalKey,
		State:     BarrierCancelled,
		CreatedAt: p.clock.Now(),
	})
	if err != nil {
		return err
	}
	if first || m.State == BarrierCancelled {
		return nil
	}

	from := m.State
	if from == BarrierStarted {
		result, err := settle(ctx)
		switch {
		case err == nil:
			if _, err := p.move(ctx, m.Key, BarrierStarted, BarrierDone, result); err != nil {
				return unknownOutcome(err)
			}
			from, m.Result = BarrierDone, result
		case !core.IsStated[*retryproof.Failure](err):
			return err
		}
	}

	if from == BarrierDone {
		if _, err := undo(ctx); err != nil {
			return err
		}
	}

	moved, err := p.move(ctx, m.Key, from, BarrierCancelled, m.Result)
	if err != nil {
		return unknownOutcome(err)
	}
	if moved {
		return nil
	}

	// A concurrent compensation finished first, or the action was recorded as DONE in the
	// meantime. A retry handles both cases.
	return &retrytype.Error{
		Code:    retrytype.CodeConflict,
		Message: "saga: the step's recorded state changed concurrently; retry the compensation",
	}
}

func (p *Participant) move(
	ctx context.Context,
	key string,
	from, to BarrierState,
	result []byte,
) (bool, error) {
	if len(result) > MaxResultBytes {
		result = nil
	}
	return p.barriers.Move(ctx, BarrierMove{
		Key:    key,
		From:   from,
		To:     to,
		Result: result,
		Now:    p.clock.Now(),
	})
}

// unknownOutcome wraps an error from reading or writing a [Barrier] after an external call was
// made. That call may have taken effect, so the outcome is Unknown even if the store wrote nothing.
func unknownOutcome(err error) error {
	return &retrytype.Error{
		Code:    retrytype.CodeUnknown,
		Message: "saga: cannot read or record the step's state after its external call, which may have taken effect",
		Err:     err,
	}
}

func voided(message string) error {
	return &retryproof.Failure{Code: string(retrytype.CodeVoid), Message: message}
}
