package client

import (
	"errors"
	"os"
	"syscall"
	"unsafe"
)

const (
	lockFailImmediately = 1 // the LockFileEx flag LOCKFILE_FAIL_IMMEDIATELY
	lockExclusive       = 2 // the LockFileEx flag LOCKFILE_EXCLUSIVE_LOCK

	errorLockViolation = syscall.Errno(33) // ERROR_LOCK_VIOLATION: the lock is held
)

var lockFileEx = syscall.NewLazyDLL("kernel32.dll").NewProc("LockFileEx")

// tryLock tries to lock f without blocking, and reports whether it did. The lock lasts until f is
// closed or the process exits. Lock files are never deleted, because two processes could then lock
// different files with the same name.
func tryLock(f *os.File) (bool, error) {
	var from syscall.Overlapped // byte 0
	// The arguments after the flags are a reserved zero, and the length to lock (1) as two 32-bit
	// halves.
	ok, _, err := lockFileEx.Call(f.Fd(), lockExclusive|lockFailImmediately, 0, 1, 0,
		uintptr(unsafe.Pointer(&from))) //nolint:gosec // required by the Windows API
	switch {
	case ok != 0:
		return true, nil
	case errors.Is(err, errorLockViolation), errors.Is(err, syscall.ERROR_IO_PENDING):
		return false, nil
	}
	return false, os.NewSyscallError("LockFileEx", err)
}
