package server

import (
	"context"
	"fmt"
	"time"
)

// shutdownTimeout limits a graceful shutdown. It is less than the 30 seconds after which Kubernetes
// sends SIGKILL.
const shutdownTimeout = 25 * time.Second

var errShutdownTimeout = fmt.Errorf("shutdown did not finish within %v; unfinished work is recovered as after a crash",
	shutdownTimeout)

// LimitShutdown calls run and returns its result, or an error if run is still going shutdownTimeout
// after ctx is canceled. Each shutdown step has its own timeout, but those add up if several
// dependencies are unresponsive.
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
