// Package durable makes directory changes survive a power failure.
package durable

import (
	"errors"
	"os"
	"runtime"
)

// SyncDir calls fsync on dir to persist the creation, renaming or removal of its entries.
// It is a no-op on Windows, which cannot sync directories.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
