package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
)

// Config configures a [Runner]. The zero value is valid.
type Config struct {
	// Batch is how many sagas one RunOnce advances. Defaults to 20.
	Batch int

	// CallTimeout limits one attempt of an action or compensation. Defaults to 20 s.
	CallTimeout time.Duration

	// WriteTimeout limits one store write. Writes complete even during shutdown. Defaults to 5 s.
	WriteTimeout time.Duration

	// Lease is how long a runner owns a saga. It is renewed before every call and must be at least
	// CallTimeout + WriteTimeout. Defaults to 30 s.
	Lease time.Duration

	// ClockSkew is the extra time after a lease expires before another runner takes over. Defaults
	// to 1 s.
	ClockSkew time.Duration

	// MinBackoff is the delay before the first retry of a call. It doubles with each attempt and
	// is jittered to between 50% and 100%. Defaults to 2 s.
	MinBackoff time.Duration

	// MaxBackoff is the maximum delay between attempts. Defaults to 15 min.
	MaxBackoff time.Duration

	// AlertAfter is the number of unsuccessful attempts of one action or compensation after which
	// Alert is called. Retries continue. Defaults to 10.
	AlertAfter int

	// Alert notifies an operator of a call that keeps failing, or of a saga whose stored log does
	// not match its definition. For a failing call, it is called after AlertAfter attempts and each
	// time the count doubles. An alert is recorded after Alert returns, so a crash can duplicate it
	// but not lose it. Optional.
	Alert func(ctx context.Context, a Alarm)

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Rand is the source of lease tokens and jitter. Defaults to crypto/rand.
	Rand rand.Source

	// Observe receives events for metrics and logs. Optional.
	Observe func(Observation)
}

// Alarm describes a saga that needs an operator's attention.
type Alarm struct {
	Saga Record
	// Entry is the log entry of the call that keeps failing. It is zero if the alarm is instead
	// about a stored log that does not match the saga's definition.
	Entry Entry
	// Cause is the last error. It wraps a [*Panic] if the last attempt panicked.
	Cause error
}

// Panic is the error of an attempt that panicked.
type Panic struct {
	// Value is the argument of panic.
	Value any
	// Stack is the trace from debug.Stack.
	Stack []byte
}

// Error implements the error interface.
func (p *Panic) Error() string { return fmt.Sprintf("the call panicked: %v", p.Value) }

// Unwrap returns the value when it is an error.
func (p *Panic) Unwrap() error {
	err, _ := p.Value.(error)
	return err
}

// Values of [Observation.What].
const (
	ObservedCalled       = "called"       // an attempt was stored in the saga's log and is starting
	ObservedDone         = "done"         // an action or compensation succeeded
	ObservedRejected     = "rejected"     // the action failed permanently
	ObservedNotDone      = "not_done"     // the call had no effect and will be retried
	ObservedUnknown      = "unknown"      // the outcome is unknown; the call will be retried
	ObservedCompensating = "compensating" // the saga starts to undo its steps
	ObservedCompleted    = "completed"    // all actions succeeded
	ObservedCompensated  = "compensated"  // all compensations succeeded
	ObservedFenced       = "fenced"       // another runner took over the saga
	ObservedIncompatible = "incompatible" // the saga's stored log does not match its definition
	ObservedLostCommit   = "lost_commit"  // a store write may or may not have committed; retrying
	ObservedReadBack     = "read_back"    // a read showed that an unacknowledged write had committed
	ObservedDropped      = "dropped"      // a call's result exceeded MaxResultBytes; not stored
	ObservedInterrupted  = "interrupted"  // an earlier runner stopped before recording the outcome
	ObservedPanicked     = "panicked"     // an attempt panicked; its outcome is unknown
)

// Observation is an event reported to Config.Observe.
type Observation struct {
	// What is one of the Observed constants.
	What string
	// ID and Saga are the saga's ID and definition name. Either may be empty.
	ID   string
	Saga string
	// Step is the step's name, or empty if the event concerns the whole saga. Cancel is true if it
	// concerns the step's compensation.
	Step   string
	Cancel bool
}

func (c Config) withDefaults() Config {
	c.CallTimeout = cmp.Or(c.CallTimeout, 20*time.Second)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, 5*time.Second)
	c.Lease = cmp.Or(c.Lease, 30*time.Second)
	c.ClockSkew = cmp.Or(c.ClockSkew, time.Second)
	c.MinBackoff = cmp.Or(c.MinBackoff, 2*time.Second)
	c.MaxBackoff = cmp.Or(c.MaxBackoff, 15*time.Minute)
	c.Batch = cmp.Or(c.Batch, 20)
	c.AlertAfter = cmp.Or(c.AlertAfter, 10)
	if c.Alert == nil {
		c.Alert = func(context.Context, Alarm) {}
	}

	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or[rand.Source](c.Rand, entropy.System())
	if c.Observe == nil {
		c.Observe = func(Observation) {}
	}
	return c
}

// Validate reports all problems with the configuration.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Batch < 0 || c.AlertAfter < 0 {
		errs = append(errs, fmt.Errorf("saga: Batch %d and AlertAfter %d must not be negative",
			c.Batch, c.AlertAfter))
	}
	if c.CallTimeout < 0 || c.WriteTimeout < 0 || c.Lease < c.CallTimeout+c.WriteTimeout {
		errs = append(errs, fmt.Errorf(
			"saga: CallTimeout (%v) and WriteTimeout (%v) must not be negative or add up to more than Lease (%v)",
			c.CallTimeout, c.WriteTimeout, c.Lease))
	}

	if c.ClockSkew < 0 {
		errs = append(errs, fmt.Errorf("saga: ClockSkew %v must not be negative", c.ClockSkew))
	}
	if c.MinBackoff < 0 || c.MaxBackoff < c.MinBackoff {
		errs = append(errs, fmt.Errorf("saga: MinBackoff (%v) must be between 0 and MaxBackoff (%v)",
			c.MinBackoff, c.MaxBackoff))
	}
	return errors.Join(errs...)
}
