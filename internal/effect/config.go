package effect

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
)

// Config sets the three clocks of a key and what an engine may do. The zero
// value works.
type Config struct {
	// Deadline is how long an attempt may work, from its arrival; it is also the
	// lease. Defaults to 5 s.
	Deadline time.Duration
	// Margin is added to a lease before anybody takes over: more than the worst
	// clock offset between two machines. Defaults to 1 s.
	Margin time.Duration
	// ResponseTTL is how long an answer is kept after completion. The guard answers
	// afterwards. Defaults to 24 h; in idempotency.New to 30 days.
	ResponseTTL time.Duration
	// MaxWait bounds Request.Wait. Defaults to 30 s.
	MaxWait time.Duration
	// WriteTimeout bounds each write of the store that must not be given up with
	// the caller's context: settlements and completions. Defaults to 5 s.
	WriteTimeout time.Duration
	// Retries is how often a conflict or a lost COMMIT answer is asked again
	// within one call. Defaults to 4.
	Retries int
	// Rerun says when an effect may run again after its owner vanished.
	// Defaults to RerunNever.
	Rerun Rerun
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes owner tokens and jitter. Defaults to entropy.System().
	Rand entropy.Source
	// Observe is told what happened, for metrics; it must not block.
	// Defaults to nothing.
	Observe func(Observation)
}

// Observation is something worth counting.
type Observation struct {
	// What is one of the Observed… constants.
	What string
	// GuardID names the effect.
	GuardID string
	// Endpoint is the scope's.
	Endpoint string
}

// What an engine reports to Config.Observe.
const (
	ObservedFirst      = "first"       // a first request claimed and recorded
	ObservedReplay     = "replay"      // a repeat was answered from a record
	ObservedNotFinal   = "not_final"   // a repeat was answered "not final yet"
	ObservedBusy       = "in_progress" // a repeat found a live owner
	ObservedMismatch   = "mismatch"    // a key was reused for another request
	ObservedVoid       = "void"        // a voided key was used
	ObservedVoided     = "voided"      // somebody asked and the key was voided
	ObservedTakeover   = "takeover"    // a stale owner was taken over
	ObservedAbandon    = "abandon"     // a stale owner's effect became UNKNOWN
	ObservedFenced     = "fenced"      // an owner that was taken over tried to write
	ObservedLostCommit = "lost_commit" // a COMMIT without an answer was read back
	ObservedUnknown    = "unknown"     // an attempt ended without knowing
	ObservedReleased   = "released"    // nothing was done and the key is free again
	ObservedSettled    = "settled"     // an attempt reached a final state
	ObservedTooLate    = "too_late"    // a request was older than its deadline
)

func (c Config) withDefaults() Config {
	c.Deadline = cmp.Or(c.Deadline, 5*time.Second)
	c.Margin = cmp.Or(c.Margin, time.Second)
	c.ResponseTTL = cmp.Or(c.ResponseTTL, 24*time.Hour)
	c.MaxWait = cmp.Or(c.MaxWait, 30*time.Second)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, 5*time.Second)
	c.Retries = cmp.Or(c.Retries, 4)
	c.Clock = cmp.Or(c.Clock, clock.System())
	c.Rand = cmp.Or(c.Rand, entropy.System())
	if c.Observe == nil {
		c.Observe = func(Observation) {}
	}
	return c
}

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	positive := func(name string, d time.Duration) {
		if d < 0 {
			errs = append(errs, fmt.Errorf("effect: %s is %v, must not be negative", name, d))
		}
	}
	positive("Deadline", c.Deadline)
	positive("Margin", c.Margin)
	positive("MaxWait", c.MaxWait)
	positive("WriteTimeout", c.WriteTimeout)
	if c.Retries < 0 {
		errs = append(errs, fmt.Errorf("effect: Retries is %d, must not be negative", c.Retries))
	}
	if c.Rerun < RerunNever || c.Rerun > RerunAlways {
		errs = append(errs, fmt.Errorf("effect: Rerun is %d, must be RerunNever, RerunPending or RerunAlways", c.Rerun))
	}
	if c.ResponseTTL < c.Deadline+c.Margin {
		errs = append(errs, fmt.Errorf("effect: ResponseTTL ≥ Deadline + Margin fails: %v < %v + %v: an answer would expire while its own request "+
			"can still be repeated by a takeover", c.ResponseTTL, c.Deadline, c.Margin))
	}
	return errors.Join(errs...)
}
