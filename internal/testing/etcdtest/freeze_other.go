//go:build !unix

package etcdtest

import "errors"

// Freeze returns [errors.ErrUnsupported], because this system has no SIGSTOP.
func (m *Member) Freeze() error { return errors.ErrUnsupported }

// Thaw returns [errors.ErrUnsupported], because this system has no SIGCONT.
func (m *Member) Thaw() error { return errors.ErrUnsupported }
