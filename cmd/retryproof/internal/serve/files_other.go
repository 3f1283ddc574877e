//go:build !unix

package serve

import "log/slog"

// warnReadable is for systems with modes of files.
func warnReadable(*slog.Logger, ...string) {}

// roomFor is for systems with a limit of open files.
func roomFor(most int, _ *slog.Logger) int { return most }

// lockFolder locks nothing where there is no flock: run one process per folder.
func lockFolder(string) (func() error, error) { return func() error { return nil }, nil }
