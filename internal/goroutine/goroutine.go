// Package goroutine identifies the calling goroutine, for checks that no context reaches.
package goroutine

import (
	"runtime"
	"strings"
)

// ID returns the number from the first line of a stack trace, "goroutine 7 [running]:". It takes microseconds.
func ID() string {
	var trace [40]byte
	n := runtime.Stack(trace[:], false)
	return strings.Fields(string(trace[:n]))[1]
}
