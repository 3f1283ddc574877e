//go:build !unix

package server

import "log/slog"

// connectionLimit returns maxConns unchanged, because this platform has no open file limit
// (RLIMIT_NOFILE) to lower it to.
func connectionLimit(maxConns int, _ *slog.Logger) int { return maxConns }
