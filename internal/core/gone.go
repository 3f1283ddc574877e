package core

import "time"

// GoneSince wraps a push driver's error for an address that is no longer valid, and adds the time at which the
// provider found that out.
type GoneSince struct {
	At  time.Time
	Err error
}

func (e GoneSince) Error() string { return e.Err.Error() }
func (e GoneSince) Unwrap() error { return e.Err }
