package client

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// tcpUserTimeout is TCP_USER_TIMEOUT in tcp(7), which package syscall lacks on some architectures.
const tcpUserTimeout = 0x12

// setSendTimeout makes the kernel drop conn once data has been unacknowledged for timeout. That also
// holds after conn is closed and, since Linux 5.11, while the peer's window is closed.
func setSendTimeout(conn net.Conn, timeout time.Duration) error {
	socket, err := socketOf(conn)
	if err != nil {
		return err
	}

	var optionErr error
	err = socket.Control(func(fd uintptr) {
		optionErr = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, int(timeout.Milliseconds()))
	})
	if err != nil {
		return err
	}
	return optionErr
}

var errHiddenSocket = errors.New("the transport's connection has neither a SyscallConn nor a NetConn method")

// socketOf returns the socket of conn, which may be wrapped, as by TLS.
func socketOf(conn net.Conn) (syscall.RawConn, error) {
	const maxLayers = 8
	for range maxLayers {
		switch layer := conn.(type) {
		case syscall.Conn:
			return layer.SyscallConn()
		case interface{ NetConn() net.Conn }:
			conn = layer.NetConn()
		default:
			return nil, errHiddenSocket
		}
	}
	return nil, errHiddenSocket
}
