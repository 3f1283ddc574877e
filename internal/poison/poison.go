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
	// maxTracked bounds the failing messages that a Detector remembers. Further ones wait for room.
	maxTracked = 10_000

	// expiry removes the messages that another process has taken over.
	expiry = 10 * time.Minute
)

// Tick orders the calls of a [Detector]. Unlike a time, it is never equal for two of them.
type Tick uint64

// Detector records the successes and failures of one process. The zero value is ready to use, and
// it is safe for concurrent use.
type Detector struct {
	mu          sync.Mutex
	ticks       Tick
	succeeded   Tick // when the latest successful work began
	succeededAt time.Time
	failing     map[string]failure
	sweptAt     time.Time
}

type failure struct {
	first  Tick
	latest time.Time
}

// Begin marks the start of some work, for [Detector.Succeeded].
func (d *Detector) Begin() Tick {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.ticks++
	return d.ticks
}

// Succeeded records a success.
func (d *Detector) Succeeded(began Tick, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.succeeded, d.succeededAt = max(d.succeeded, began), now
}

// Failed records a failure of the message id.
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

// Remove ends the record of a message that has succeeded or was dead-lettered.
func (d *Detector) Remove(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.failing, id)
}

// IsPoison reports whether work that began after the first failure of id has succeeded, and the
// latest success was after the given time.
func (d *Detector) IsPoison(id string, after time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	f, known := d.failing[id]
	return known && d.succeeded > f.first && d.succeededAt.After(after)
}
