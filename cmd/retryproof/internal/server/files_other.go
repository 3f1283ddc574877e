//go:build !unix

package server

import "log/slog"

// connectionLimit returns its argument on systems without RLIMIT_NOFILE.
func connectionLimit(maxConns int, _ *slog.Logger) int { return maxConns }
