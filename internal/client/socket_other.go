//go:build !linux

package client

import (
	"net"
	"time"
)

// setSendTimeout does nothing, because only Linux has TCP_USER_TIMEOUT. It reports no error, because
// the other systems are supported only for development.
func setSendTimeout(net.Conn, time.Duration) error { return nil }
