//go:build unix

package cli

import "syscall"

// keepPrivate makes every file this process creates accessible only to its owner, because databases
// and queues hold payment data. A umask also covers files created by libraries.
func keepPrivate() { syscall.Umask(0o077) }
