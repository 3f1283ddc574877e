//go:build unix

package etcdtest

import "syscall"

// Freeze pauses a running member with SIGSTOP, and waits until it has stopped.
func (m *Member) Freeze() error {
	if err := m.process.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}

	// The other threads keep voting until the one that has received the signal gets a core.
	_, err := syscall.Wait4(m.process.Process.Pid, nil, syscall.WUNTRACED, nil)
	return err
}

// Thaw resumes a paused member.
func (m *Member) Thaw() error { return m.process.Process.Signal(syscall.SIGCONT) }
