package etcdtest

import (
	"context"
	"net"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// DelayProxy starts a TCP proxy that adds the given latency in each direction, like a link between
// two cloud regions. It runs until the returned listener is closed.
func DelayProxy(to string, latency time.Duration) (net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", to)
			if err != nil {
				_ = near.Close()
				continue
			}
			go forward(near, far, latency)
			go forward(far, near, latency)
		}
	}()
	return l, nil
}

type packet struct {
	bytes []byte
	due   time.Time
}

// forward copies bytes from one connection to the other after a delay.
func forward(from, to net.Conn, delay time.Duration) {
	inFlight := make(chan packet, 1000)
	go func() {
		defer func() { _ = to.Close() }()
		for p := range inFlight {
			_ = clock.System().Sleep(context.Background(), time.Until(p.due))
			if _, err := to.Write(p.bytes); err != nil {
				_ = from.Close()
			}
		}
	}()
	defer close(inFlight)
	for {
		bytes := make([]byte, 32<<10)
		n, err := from.Read(bytes)
		if n > 0 {
			inFlight <- packet{bytes[:n], time.Now().Add(delay)}
		}
		if err != nil {
			return
		}
	}
}
