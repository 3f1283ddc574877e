package saga

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// BarrierState is what a participant knows of one action.
type BarrierState string

// The states of a barrier and the moves between them: STARTED → DONE → CANCELLED, and
// STARTED → CANCELLED. A cancellation that comes first inserts CANCELLED.
const (
	BarrierStarted   BarrierState = "STARTED"
	BarrierDone      BarrierState = "DONE"
	BarrierCancelled BarrierState = "CANCELLED"
)

// Barrier is a participant's record of one action, unique by the action's key.
type Barrier struct {
	// Key is the action's: Call.OriginalKey.
	Key   string
	State BarrierState
	// Result is what the action returned, at most MaxResultBytes.
	Result    []byte
	CreatedAt time.Time
	UpdatedAt time.Time
}

// Barriers keeps barriers in the participant's own database. Errors are as for [Store];
// both methods may be repeated with the same arguments.
type Barriers interface {
	// Mark inserts m if its key is not there and returns what is there then. m's
	// CreatedAt is when; first reports whether this call inserted it. The repeat of
	// a call whose answer was lost is told false.
	Mark(ctx context.Context, m Barrier) (existing Barrier, first bool, err error)
	// Move sets the state and result of a barrier that is in the state from, and
	// UpdatedAt; it reports false when it was not.
	Move(ctx context.Context, m BarrierMove) (bool, error)
}

// BarrierMove is a compare-and-set of one key's barrier.
type BarrierMove struct {
	Key      string
	From, To BarrierState
	Result   []byte
	Now      time.Time
}

// Check returns why no store can take it, as NotDone.
func (m Barrier) Check() error {
	switch {
	case m.Key == "":
		return store.Invalid("the barrier has no key")
	case len(m.Result) > MaxResultBytes:
		return store.Invalid("the result is larger than saga.MaxResultBytes")
	case m.State != BarrierStarted && m.State != BarrierDone && m.State != BarrierCancelled:
		return store.Invalid("this is no state of a barrier")
	}
	return retryproof.CheckIDs("the barrier's key", m.Key)
}

// Check returns why no store can take it, as NotDone.
func (m BarrierMove) Check() error {
	allowed := m.From == BarrierStarted && (m.To == BarrierDone || m.To == BarrierCancelled) || m.From == BarrierDone && m.To == BarrierCancelled
	if !allowed {
		return store.Invalid("this transition of a barrier is not allowed")
	}
	return Barrier{Key: m.Key, State: m.To, Result: m.Result}.Check()
}

// Participant keeps the contract of [Step.Cancel] for an action whose callee has no
// such memory of its own: a compensation that comes before the original leaves a
// barrier, and the original that meets it is refused.
//
// Promises: the action is not run once the barrier is CANCELLED; Cancel returns nil
// only when the action never ran or was undone, and then it never runs.
//
// Does not promise: that the action runs once. A try that ended without a record is
// repeated, so what the action calls must honour the key. A participant whose
// effect is rows of the same database needs no STARTED: it inserts the barrier and the
// rows in one transaction.
//
// Crash points: after STARTED, the next try runs again with the same key, and a
// compensation settles it first by asking; after the undoing, before CANCELLED, the
// next try undoes again with the same key.
type Participant struct {
	barriers Barriers
	clock    clock.Clock
}

// NewParticipant returns a participant over barriers. c defaults to clock.System().
func NewParticipant(barriers Barriers, c clock.Clock) *Participant {
	c = cmp.Or(c, clock.System())
	return &Participant{barriers: barriers, clock: c}
}

// Do runs the action of key c.OriginalKey unless it is DONE, which returns the first
// result, or CANCELLED, which is refused forever: NotDone with CodeVoid.
func (p *Participant) Do(ctx context.Context, c Call, run func(ctx context.Context) ([]byte, error)) ([]byte, error) {
	m, _, err := p.barriers.Mark(ctx, Barrier{Key: c.OriginalKey, State: BarrierStarted, CreatedAt: p.clock.Now()})
	if err != nil {
		return nil, err // nothing outside was asked yet
	}
	switch m.State {
	case BarrierDone:
		return m.Result, nil
	case BarrierCancelled:
		return nil, retryproof.Reject(retryproof.CodeVoid, "the action was compensated before it arrived; it will not run", nil)
	}
	result, err := run(ctx)
	if retryproof.OutcomeOf(err) != retryproof.Done {
		return nil, err
	}
	moved, err := p.move(ctx, c.OriginalKey, BarrierStarted, BarrierDone, result)
	if err != nil {
		return nil, unknownOutcome(err)
	}
	if !moved { // another try was faster, or a compensation
		return p.settled(ctx, c.OriginalKey)
	}
	return result, nil
}

// settled answers a try whose barrier was moved by somebody else.
func (p *Participant) settled(ctx context.Context, key string) ([]byte, error) {
	m, _, err := p.barriers.Mark(ctx, Barrier{Key: key, State: BarrierStarted, CreatedAt: p.clock.Now()})
	if err != nil {
		return nil, unknownOutcome(err)
	}
	if m.State == BarrierDone {
		return m.Result, nil
	}
	// The compensation asked for the outcome and undid it: the callee gave this
	// try what it gave that question, so nothing new stands.
	return nil, retryproof.Reject(retryproof.CodeVoid, "the action was cancelled while it ran", nil)
}

// Cancel refuses the action forever, undoing it first when it ran.
//
// When a try of it is on record without an outcome, settle finds that out: by
// running the action again with its key, or by a look-up. It returns nil or Done
// when it happened, and NotDone with a [Permanent] code only when it never did and
// the callee would not do it any more, so that a copy that is still on its way does
// nothing. Anything else leaves the compensation to be tried again.
func (p *Participant) Cancel(ctx context.Context, c Call, settle, undo func(ctx context.Context) ([]byte, error)) error {
	m, first, err := p.barriers.Mark(ctx, Barrier{Key: c.OriginalKey, State: BarrierCancelled, CreatedAt: p.clock.Now()})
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
		case retryproof.OutcomeOf(err) == retryproof.Done:
			if _, err := p.move(ctx, m.Key, BarrierStarted, BarrierDone, result); err != nil {
				return unknownOutcome(err)
			}
			from, m.Result = BarrierDone, result
		case !Permanent(err):
			return err
		}
	}
	if from == BarrierDone {
		if _, err := undo(ctx); retryproof.OutcomeOf(err) != retryproof.Done {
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
	// Another try of this compensation was faster, or the original's owner recorded
	// DONE in between: the next try finds out which.
	return &retryproof.Error{Code: retryproof.CodeConflict, Message: "the barrier was moved meanwhile"}
}

func (p *Participant) move(ctx context.Context, key string, from, to BarrierState, result []byte) (bool, error) {
	if len(result) > MaxResultBytes {
		result = nil
	}
	return p.barriers.Move(ctx, BarrierMove{Key: key, From: from, To: to, Result: result, Now: p.clock.Now()})
}

// unknownOutcome says Unknown after an outside call, whatever the store knows of its write.
func unknownOutcome(err error) error {
	return &retryproof.Error{Code: retryproof.CodeUnknown, Message: "the barrier could not be moved", Err: err}
}
