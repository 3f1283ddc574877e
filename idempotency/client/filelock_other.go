//go:build (!unix && !windows) || aix || solaris

package client

import (
	"errors"
	"fmt"
	"os"
)

// tryLock fails on platforms without a file lock that is released on process exit. Without one,
// two processes could send the same intent with different keys.
func tryLock(*os.File) (bool, error) {
	return false, fmt.Errorf("the file journal requires flock: %w", errors.ErrUnsupported)
}
