package server

import (
	"context"
	"fmt"
	"time"
)

// shutdownTimeout is less than the 30 seconds after which Kubernetes sends SIGKILL.
const shutdownTimeout = 25 * time.Second

var errShutdownTimeout = fmt.Errorf("shutdown did not finish within %v; unfinished work is recovered as after a crash",
	shutdownTimeout)

// LimitShutdown returns the result of run, but waits at most shutdownTimeout after ctx is canceled.
// The steps of a shutdown have their own timeouts, which add up if several dependencies are silent.
func LimitShutdown(ctx context.Context, run func() error) error {
	done := make(chan error, 1)
	go func() { done <- run() }()

	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}

	select {
	case err := <-done:
		return err
	case <-time.After(shutdownTimeout):
		return errShutdownTimeout
	}
}
