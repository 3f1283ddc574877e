//go:build !unix

package serve

import "log/slog"

// warnReadable is a no-op on systems without Unix file modes.
func warnReadable(*slog.Logger, ...string) {}

// roomFor returns its argument on systems without RLIMIT_NOFILE.
func roomFor(most int, _ *slog.Logger) int { return most }

// lockFolder is a no-op on systems without flock. Run only one process per data directory.
func lockFolder(string) (func() error, error) { return func() error { return nil }, nil }
