package main

import (
	"bytes"
	"io"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// delayProxy is a TCP proxy that simulates network latency. It delays the data from client to
// server without limiting the bandwidth.
type delayProxy struct {
	target string
	delay  time.Duration

	// requests counts the writes that clients have sent through the proxy. On a mostly idle
	// connection, each write is one round trip to the server.
	requests atomic.Int64
}

// interpose starts a proxy that adds the given network delay in front of the server at *serverURL,
// and changes *serverURL to the proxy's address.
func (t *trial) interpose(serverURL *string, delay time.Duration) (*delayProxy, error) {
	address, err := url.Parse(*serverURL)
	if err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	t.cleanup(func() { _ = listener.Close() })

	p := &delayProxy{target: address.Host, delay: delay}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go p.forward(client)
		}
	}()

	address.Host = listener.Addr().String()
	*serverURL = address.String()
	return p, nil
}

// forward connects client to the target and relays data until either side closes. Each chunk from
// the client is held for p.delay, and responses pass immediately.
func (p *delayProxy) forward(client net.Conn) {
	defer client.Close()
	server, err := net.DialTimeout("tcp", p.target, 10*time.Second)
	if err != nil {
		return
	}

	type chunk struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan chunk, 1024)
	go func() {
		defer close(inFlight)
		for buffer := make([]byte, 64<<10); ; {
			n, err := client.Read(buffer)
			if err != nil {
				return
			}
			p.requests.Add(1)
			inFlight <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(p.delay)}
		}
	}()
	go func() {
		defer server.Close()
		for c := range inFlight {
			time.Sleep(time.Until(c.due))
			_, _ = server.Write(c.data) // a broken connection also ends the copy below
		}
	}()
	_, _ = io.Copy(client, server)
}

// kafkaDialer connects to one fixed Kafka address. It ignores the address that the broker
// advertises, which would bypass the proxy that adds latency.
type kafkaDialer struct{ address string }

func (t *trial) kafkaDialer() kafkaDialer {
	return kafkaDialer{strings.TrimPrefix(t.kafka, "kafka://")}
}

func (d kafkaDialer) Dial(network, _ string) (net.Conn, error) {
	return net.DialTimeout(network, d.address, 10*time.Second)
}
