//go:build unix

package server

import (
	"log/slog"
	"syscall"
)

// reservedFiles is the number of file descriptors reserved for uses other than client connections.
const reservedFiles = 100

// connectionLimit lowers the connection limit to fit RLIMIT_NOFILE. Running out of descriptors would block
// authenticated clients too.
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
