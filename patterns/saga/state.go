package saga

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/retrytype"
)

// State is the state of a saga.
type State string

// Saga states. The transitions are RUNNING → COMPLETED and RUNNING → COMPENSATING → COMPENSATED.
const (
	Running      State = "RUNNING"
	Compensating State = "COMPENSATING"
	Completed    State = "COMPLETED"
	Compensated  State = "COMPENSATED"
)

// Final reports whether the saga has finished. Until then, the effects of its steps may still be
// undone.
func (s State) Final() bool { return s == Completed || s == Compensated }

// EntryState is the state of the latest attempt of an action or compensation.
type EntryState string

const (
	// Started is the [EntryState] of an attempt that is in progress or was interrupted by a crash.
	Started EntryState = "STARTED"
	// Unknown is the [EntryState] of an attempt that may or may not have taken effect.
	Unknown EntryState = "UNKNOWN"
	// NotDone is the [EntryState] of an attempt that had no effect. It is retried, unless it was
	// the last that Step.MaxAttempts allows an action.
	NotDone EntryState = "NOT_DONE"
	// Rejected is the state of a step whose action had no effect and failed with a permanent
	// error. The action is not retried, and the saga is compensated.
	Rejected EntryState = "REJECTED"
	// Done is the state of a step's action or compensation that has succeeded.
	Done EntryState = "DONE"
)

// Entry records one action or compensation, with all its attempts, in a saga's log.
type Entry struct {
	Step   string `json:"step"`
	Cancel bool   `json:"cancel,omitempty"`

	// Undoable is true for an action that was attempted while its step had a compensation. The saga
	// cannot become COMPENSATED without one, even if a later release has removed it.
	Undoable bool `json:"undoable,omitempty"`

	// Key names the action or compensation. Call.Key is a hash of the installation ID and this name.
	Key   string     `json:"key"`
	State EntryState `json:"state"`

	// Attempts is the number of attempts so far. Each is counted before it starts, so one that was
	// interrupted by a crash is included.
	Attempts int `json:"attempts"`

	// Alerted is the value that Attempts had when Config.Alert was last called for this entry, or
	// 0.
	Alerted int `json:"alerted,omitempty"`

	// Result is the return value of the action or compensation once it has succeeded, at most
	// MaxResultBytes.
	Result []byte `json:"result,omitempty"`

	// ResultDropped is true if the result exceeded MaxResultBytes.
	ResultDropped bool `json:"result_dropped,omitempty"`

	// Code and Message describe the last error.
	Code      retrytype.Code `json:"code,omitempty"`
	Message   string         `json:"message,omitempty"`
	StartedAt time.Time      `json:"started_at"`

	// UpdatedAt is when State was last recorded.
	UpdatedAt time.Time `json:"updated_at"`
}

// MaxResultBytes is the maximum size of a step's stored result. A step that returns a
// larger one still succeeds, but the result is not stored.
const MaxResultBytes = 8 << 10

// MaxInputBytes is the maximum size of a saga's input, Record.Input. The whole record is rewritten
// before and after every attempt of a step, so store large values elsewhere and pass their IDs.
const MaxInputBytes = 64 << 10

// Record is a stored saga. Its Input, Log and Reason are cleared 90 days after it has finished.
type Record struct {
	ID retrytype.ID

	// Installation is the ID of the database that holds this record. The store sets it.
	Installation retrytype.InstallationID

	// Name is the name of the saga's definition.
	Name        string
	Fingerprint retrytype.Fingerprint
	Input       []byte
	State       State

	// steps names the steps that the saga needs, separated by spaces. A release whose definition lacks one
	// leaves the saga to other replicas, instead of completing it without that step.
	steps string

	// Log lists actions and compensations in the order in which they started.
	Log []Entry

	// Reason explains why compensation started, or is empty.
	Reason string

	// Version starts at 1 and increases with every write of progress.
	Version int64

	// Owner is the random token that identifies the current lease on the saga, or empty if no [Runner]
	// holds one.
	Owner string

	// NextAt is the earliest time at which a [Runner] attempts the saga's next action or compensation.
	NextAt    time.Time
	CreatedAt time.Time
	UpdatedAt time.Time
}

// Entry returns the log entry of a step's action or compensation, and false if it has not started.
func (r Record) Entry(step string, cancel bool) (Entry, bool) {
	if i := r.index(step, cancel); i >= 0 {
		return r.Log[i], true
	}
	return Entry{}, false
}

func (r Record) index(step string, cancel bool) int {
	return slices.IndexFunc(r.Log, func(e Entry) bool { return e.Step == step && e.Cancel == cancel })
}

// Clone returns a deep copy of r.
func (r Record) Clone() Record {
	r.Input, r.Log = slices.Clone(r.Input), slices.Clone(r.Log)
	for i := range r.Log {
		r.Log[i].Result = slices.Clone(r.Log[i].Result)
	}
	return r
}

// EncodeLog encodes a saga's log of calls in its stored form, which is deterministic JSON.
func EncodeLog(log []Entry) ([]byte, error) {
	if log == nil {
		log = []Entry{}
	}
	b, err := json.Marshal(log)
	if err != nil {
		return nil, retrytype.Reject(retrytype.CodeInvalid, "saga: cannot encode the log of step calls as JSON", err)
	}
	return b, nil
}

// DecodeLog decodes the output of [EncodeLog]. It fails on a field or an [EntryState] from a newer
// release, which the next write would lose.
func DecodeLog(b []byte) ([]Entry, error) {
	log, err := codec.Decode[[]Entry](b)
	for _, e := range log {
		if !slices.Contains([]EntryState{Started, Unknown, NotDone, Rejected, Done}, e.State) {
			err = cmp.Or(err, fmt.Errorf("step %q has the unknown state %q", e.Step, e.State))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("saga: cannot read the stored log of step calls: %w", err)
	}
	return log, nil
}
