package core

import "sync"

// LastRun passes a result from the function of an update to the update's caller. A store may run that
// function several times, and even after it has returned an error to the caller. The zero value is ready for use.
type LastRun[T any] struct {
	mu     sync.Mutex
	result T
	taken  bool
}

// Set replaces the result of any earlier run. It reports false if the caller has already taken the result.
// A run whose writes the caller must know of has to fail then.
func (r *LastRun[T]) Set(result T) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result = result
	return !r.taken
}

// Take returns the latest result, or the zero value if there is none. Call it once the update has returned.
func (r *LastRun[T]) Take() T {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.taken = true
	return r.result
}
