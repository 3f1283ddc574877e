//go:build unix

package serve

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
)

// warnReadable tells of files and folders that others on this machine can read or
// change. Empty names, and what is not there, pass.
func warnReadable(log *slog.Logger, paths ...string) {
	for _, path := range paths {
		info, err := os.Stat(path)
		if path == "" || err != nil || private(info.Mode(), int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()) {
			continue
		}
		log.Warn("others on this machine can read or change what should be yours alone: chmod go= "+path, "mode", fmt.Sprintf("%04o", info.Mode().Perm()))
	}
}

// private reports that a mode lets nobody else in. Another's file may be read by its group: that is how
// root and Kubernetes hand one to a service, which could not read it otherwise.
func private(mode os.FileMode, own bool) bool {
	return mode&0o077 == 0 || !own && mode&0o027 == 0
}

// ownFiles is how many files and connections serve needs beside those of its guests.
const ownFiles = 100

// roomFor is how many connections of most there can be within this process's limit of
// open files: beyond it nobody could connect, known or not.
func roomFor(most int, log *slog.Logger) int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil || uint64(limit.Cur) >= uint64(most)+ownFiles { //nolint:unconvert // positive, and signed on some systems
		return most
	}
	room := max(int(limit.Cur)-ownFiles, 2*strangersShare)
	log.Warn("the limit of open files leaves room for fewer connections than --max-connections: ulimit -n", "limit", limit.Cur, "connections", room)
	return room
}

// lockFolder makes the data folder this process's own until the returned function
// is called, or the process ends in any way. The outside companies' files have one
// writer: two would forget each other's charges.
func lockFolder(dir string) (func() error, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("--data: %w", err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("--data %s is in use by another retryproof: stop it, or give this one a folder of its own", dir)
	}
	return f.Close, nil
}
