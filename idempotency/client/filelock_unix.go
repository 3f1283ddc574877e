//go:build unix && !aix && !solaris

package client

import (
	"errors"
	"os"
	"syscall"
)

// tryLock tries to lock f without blocking, and reports whether it did. The lock lasts until f is
// closed or the process exits. Lock files are never deleted, because two processes could then lock
// different files with the same name.
func tryLock(f *os.File) (bool, error) {
	for {
		switch err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); {
		case err == nil:
			return true, nil
		case errors.Is(err, syscall.EWOULDBLOCK):
			return false, nil
		case !errors.Is(err, syscall.EINTR):
			return false, os.NewSyscallError("flock", err)
		}
	}
}
