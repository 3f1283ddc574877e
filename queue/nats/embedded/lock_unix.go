//go:build unix

package embedded

import (
	"fmt"
	"os"
	"syscall"
)

// lockFolder locks the directory until the file is closed or the process exits. Two servers in one
// directory would corrupt it.
func lockFolder(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600) //nolint:gosec // the path is configuration
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("directory is in use by another server: %s: %w", path, err)
	}
	return f, nil
}
