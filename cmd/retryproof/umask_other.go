//go:build !unix

package main

// keepPrivate is a no-op on systems without Unix file modes.
func keepPrivate() {}
