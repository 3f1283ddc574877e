//go:build unix

package server

import (
	"log/slog"
	"syscall"
)

// reservedFiles is the number of file descriptors reserved for uses other than client connections.
const reservedFiles = 100

// connectionLimit returns maxConns, lowered if necessary to fit the open file limit
// (RLIMIT_NOFILE). Otherwise unauthenticated connections could use up all descriptors and block
// authenticated clients.
func connectionLimit(maxConns int, log *slog.Logger) int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil ||
		uint64(limit.Cur) >= uint64(maxConns)+reservedFiles { //nolint:unconvert // positive, and signed on some systems
		return maxConns
	}
	room := max(int(limit.Cur)-reservedFiles, MinConnections)
	log.Warn("open file limit is too low for the connection limit; raise it with ulimit -n",
		"limit", limit.Cur, "connections", room)
	return room
}
