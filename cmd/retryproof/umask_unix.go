//go:build unix

package main

import "syscall"

// keepPrivate gives every file that this process makes to its user alone: ledgers,
// journals and queues hold money and names. It covers what libraries make, beside a
// database for example.
func keepPrivate() { syscall.Umask(0o077) }
