//go:build !unix

package embedded

import "os"

// lockFolder only creates the lock file, because this platform has no flock. The user must not
// start two servers in one directory.
func lockFolder(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
}
