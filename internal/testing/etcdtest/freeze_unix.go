//go:build unix

package etcdtest

import "syscall"

// Freeze pauses the member with SIGSTOP.
func (m *Member) Freeze() error { return m.process.Process.Signal(syscall.SIGSTOP) }

// Thaw resumes a paused member.
func (m *Member) Thaw() error { return m.process.Process.Signal(syscall.SIGCONT) }
