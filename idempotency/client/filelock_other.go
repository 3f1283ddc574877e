//go:build (!unix && !windows) || aix || solaris

package client

import (
	"errors"
	"fmt"
	"os"
)

// tryLock always fails, because this platform has no file lock that is released on process exit.
// Without such a lock, two processes could send the same request with different idempotency keys.
func tryLock(*os.File) (bool, error) {
	return false, fmt.Errorf("OpenFileJournal requires file locking (flock), "+
		"which this platform lacks: %w", errors.ErrUnsupported)
}
