package embedded

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

const (
	checkInterval = time.Second
	// minFreeBytes is the size of a test file that must be written successfully before the server
	// restarts after a storage failure, so that JetStream's recovery does not fail halfway.
	minFreeBytes = 1 << 20
)

// supervise restarts the server after a storage failure, from which JetStream does not recover by
// itself. After three failed health checks in a row it shuts the server down, and starts a new one
// once the disk is writable. It runs until ctx ends.
func (s *Server) supervise(ctx context.Context) {
	defer close(s.stopped)

	failures := 0
	for broker.Sleep(ctx, checkInterval, nil) {
		err := health(s.current.Load())
		if err == nil {
			failures = 0
			continue
		}
		failures++
		if failures < 3 { // a stream that is being created or deleted also looks unhealthy
			continue
		}

		s.logger.Error("embedded NATS server cannot store messages; it will be restarted once the disk is writable",
			"dir", s.options.StoreDir, "error", err)
		shutDown(s.current.Load())
		for probeDisk(s.options.StoreDir) != nil || s.start() != nil {
			if !broker.Sleep(ctx, checkInterval, nil) {
				return
			}
		}
		failures = 0
		s.logger.Info("embedded NATS restarted", "dir", s.options.StoreDir)
	}
}

func health(srv *server.Server) error {
	if !srv.JetStreamEnabled() {
		return errors.New("JetStream has shut down")
	}
	if status := srv.Healthz(nil); status.Error != "" {
		return errors.New(status.Error)
	}
	return nil
}

// probeDisk tests whether dir has room again, by writing, syncing and removing a file of
// minFreeBytes.
func probeDisk(dir string) error {
	path := filepath.Join(dir, "probe")
	f, err := os.Create(path) //nolint:gosec // the path is configuration
	if err != nil {
		return err
	}
	_, err = io.CopyN(f, rand.Reader, minFreeBytes) // random, in case the file system compresses
	return errors.Join(err, f.Sync(), f.Close(), os.Remove(path))
}
