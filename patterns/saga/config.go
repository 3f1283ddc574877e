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

	// WriteTimeout limits one write of a saga's progress to the database. Shutdown does not cancel
	// such a write. Defaults to 5 s.
	WriteTimeout time.Duration

	// Lease is how long a [Runner] has exclusive ownership of a saga. It is renewed before every
	// action or compensation and must be at least CallTimeout + WriteTimeout. Defaults to 30 s.
	Lease time.Duration

	// ClockSkew is the extra time that a [Runner] waits after another's lease expires before it
	// takes over the saga. Defaults to 1 s.
	ClockSkew time.Duration

	// MinBackoff is the delay before the first retry of an action or compensation. It doubles with
	// each attempt and is jittered to between 50% and 100%. Defaults to 2 s.
	MinBackoff time.Duration

	// MaxBackoff caps the delay between attempts of an action or compensation. Defaults to 15 min.
	MaxBackoff time.Duration

	// AlertAfter is the number of unsuccessful attempts of one action or compensation after which
	// Alert is called. Retries continue. Defaults to 10.
	AlertAfter int

	// Alert notifies an operator of an action or compensation that keeps failing, or of a saga
	// whose stored log does not match its definition. For a failing call, it is called after
	// AlertAfter attempts and each time the count doubles. An alert is recorded after Alert
	// returns, so a crash can duplicate it but not lose it. Optional.
	Alert func(ctx context.Context, a Alarm)

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Rand is the source of lease tokens and jitter. Defaults to crypto/rand.
	Rand rand.Source

	// Observe is called with each event in a saga's execution, for metrics and logs. Optional.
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

// Panic is the error reported when a saga's action or compensation panics.
type Panic struct {
	// Value is the value that was passed to panic.
	Value any
	// Stack is the stack trace of the panic, from debug.Stack.
	Stack []byte
}

// Error implements the error interface.
func (p *Panic) Error() string { return fmt.Sprintf("the call panicked: %v", p.Value) }

// Unwrap returns the value passed to panic if it is an error, or else nil.
func (p *Panic) Unwrap() error {
	err, _ := p.Value.(error)
	return err
}

// Kinds of event in a saga's execution, reported in [Observation.What].
const (
	// ObservedCalled is reported when an attempt of an action or compensation was recorded and is
	// about to start.
	ObservedCalled = "called"
	// ObservedDone is reported when a step's action or compensation succeeded.
	ObservedDone = "done"
	// ObservedRejected is reported when a step's action failed permanently.
	ObservedRejected = "rejected"
	// ObservedNotDone is reported when an attempt of an action or compensation failed and had no
	// effect.
	ObservedNotDone = "not_done"
	// ObservedUnknown is reported when an attempt of an action or compensation may or may not have
	// taken effect.
	ObservedUnknown = "unknown"
	// ObservedCompensating is reported when the saga has started to undo its steps.
	ObservedCompensating = "compensating"
	// ObservedCompleted is reported when the actions of all the saga's steps succeeded.
	ObservedCompleted = "completed"
	// ObservedCompensated is reported when the saga has finished undoing its steps.
	ObservedCompensated = "compensated"
	// ObservedFenced is reported when a write was rejected because another Runner took over the
	// saga.
	ObservedFenced = "fenced"
	// ObservedIncompatible is reported when the saga's stored log of steps does not match its
	// definition in the code.
	ObservedIncompatible = "incompatible"
	// ObservedLostCommit is reported when a database write may or may not have committed. The
	// Runner retries such a write a few times.
	ObservedLostCommit = "lost_commit"
	// ObservedReadBack is reported when rereading the saga showed that a write with an unknown
	// outcome had in fact committed.
	ObservedReadBack = "read_back"
	// ObservedDropped is reported when a step's result was not stored because it exceeded
	// MaxResultBytes.
	ObservedDropped = "dropped"
	// ObservedInterrupted is reported when the process that ran a step's previous attempt stopped
	// before recording its outcome.
	ObservedInterrupted = "interrupted"
	// ObservedPanicked is reported when an action or compensation panicked, so its outcome is
	// unknown.
	ObservedPanicked = "panicked"
)

// Observation is an event in a saga's execution, reported to Config.Observe.
type Observation struct {
	// What is the kind of event: one of the Observed constants, such as [ObservedCompleted].
	What string
	// ID and Saga are the saga's ID and definition name. Either is empty if the event, such as a
	// store retry, does not carry it.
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
