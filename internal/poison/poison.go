// Package poison distinguishes a bad message from an outage. A failure is attributed to the message
// only if other work has succeeded since the message first failed. An earlier success proves
// nothing, because every outage is preceded by one.
package poison

import (
	"maps"
	"sync"
	"time"
)

const (
	// maxTracked limits the failing messages that a Detector tracks. Failures of further messages are
	// ignored until an entry is removed.
	maxTracked = 10_000

	// expiry is the least time that a failing message stays tracked after its latest failure. It
	// clears the entries of messages that another process has since handled.
	expiry = 10 * time.Minute
)

// Tick is a logical timestamp that orders the calls of a [Detector]. Unlike clock readings, no two
// results of [Detector.Begin] are equal.
type Tick uint64

// Detector distinguishes a bad message from an outage, using the successes and failures that one
// process has recorded. The zero value is ready to use, and it is safe for concurrent use.
type Detector struct {
	mu          sync.Mutex
	ticks       Tick
	succeeded   Tick // logical start time of the most recently started work that succeeded
	succeededAt time.Time
	failing     map[string]failure
	sweptAt     time.Time
}

type failure struct {
	first  Tick
	latest time.Time
}

// Begin returns a logical timestamp that marks the start of an attempt to process a message. Pass
// it to [Detector.Succeeded] if the attempt succeeds.
func (d *Detector) Begin() Tick {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.ticks++
	return d.ticks
}

// Succeeded records that a message was processed successfully, which is evidence against an outage.
// began is the value that [Detector.Begin] returned for that attempt.
func (d *Detector) Succeeded(began Tick, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.succeeded, d.succeededAt = max(d.succeeded, began), now
}

// Failed records a failed attempt to process the message with the given ID.
func (d *Detector) Failed(id string, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if now.Sub(d.sweptAt) >= expiry {
		maps.DeleteFunc(d.failing, func(_ string, f failure) bool { return now.Sub(f.latest) >= expiry })
		d.sweptAt = now
	}
	if d.failing == nil {
		d.failing = map[string]failure{}
	}

	if f, known := d.failing[id]; known {
		d.failing[id] = failure{f.first, now}
	} else if len(d.failing) < maxTracked {
		d.failing[id] = failure{d.ticks, now}
	}
}

// Remove stops tracking a message that has succeeded or was dead-lettered.
func (d *Detector) Remove(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.failing, id)
}

// IsPoison reports whether the message with the given ID fails because of its content rather than
// an outage. Two conditions must hold: some work that began after the message's first failure has
// succeeded, and the most recent success is later than the after argument.
func (d *Detector) IsPoison(id string, after time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	f, known := d.failing[id]
	return known && d.succeeded > f.first && d.succeededAt.After(after)
}
