package saga

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// Config configures a [Runner]. The zero value is valid.
type Config struct {
	// Concurrency limits the sagas of one definition that a process advances at a time. Defaults to 64.
	Concurrency int

	// CallTimeout limits one attempt of an action or compensation. Defaults to 20 s.
	CallTimeout time.Duration

	// MinBackoff is the delay before the first retry of an action or compensation. It doubles with
	// each attempt and is jittered to between 50% and 100%. Defaults to 2 s.
	MinBackoff time.Duration

	// MaxBackoff caps the delay between attempts of an action or compensation. Defaults to 15 min.
	MaxBackoff time.Duration

	// AlertAfter is the number of unsuccessful attempts of one action or compensation after which
	// Alert is called. Retries continue. Defaults to 10.
	AlertAfter int

	// Alert notifies an operator of an action or compensation that keeps failing, or of a saga that
	// does not match its definition, has none, or has a log that this release cannot read. Such a saga
	// is also a conflict in package admin. For a failing call, Alert is called after
	// AlertAfter attempts and each time the count doubles. An alert is recorded after Alert
	// returns, so a crash can duplicate it but not lose it. Defaults to logging an error.
	Alert func(ctx context.Context, a Alarm)
}

// Alarm describes a saga that needs an operator's attention.
type Alarm struct {
	Saga Record
	// Entry is the log entry of the call that keeps failing. It is zero if the alarm is instead
	// about a stored log that does not match the saga's definition.
	Entry Entry
	// Cause is the last error. After a panic, it holds the value and the top stack frames.
	Cause error
}

// The events that a [Runner] reports to the client's observers. The Component of each
// retryproof.Observation is "saga", and its Name is the definition's name. Its ID is the key of the
// action or compensation ([Entry].Key), or the saga's ID if the event concerns the whole saga.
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

func (c Config) withDefaults() Config {
	c.CallTimeout = cmp.Or(c.CallTimeout, 20*time.Second)
	c.MinBackoff = cmp.Or(c.MinBackoff, 2*time.Second)
	c.MaxBackoff = cmp.Or(c.MaxBackoff, 15*time.Minute)
	c.Concurrency = cmp.Or(c.Concurrency, 64)
	c.AlertAfter = cmp.Or(c.AlertAfter, 10)
	return c
}

func (c Config) validate() error {
	var errs []error
	if c.Concurrency < 0 || c.CallTimeout < 0 || c.AlertAfter < 0 {
		errs = append(errs, errors.New("saga: Concurrency, CallTimeout and AlertAfter must not be negative"))
	}
	if c.MinBackoff < 0 || c.MaxBackoff < c.MinBackoff {
		errs = append(errs, fmt.Errorf("saga: MinBackoff (%v) must be between 0 and MaxBackoff (%v)",
			c.MinBackoff, c.MaxBackoff))
	}
	return errors.Join(errs...)
}
