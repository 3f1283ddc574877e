//go:build !unix

package cli

// keepPrivate does nothing on this platform. On Unix, it makes new files accessible only to their
// owner.
func keepPrivate() {}
