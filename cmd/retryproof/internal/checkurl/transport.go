package checkurl

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/httpx"
)

// maxResponse is the maximum number of bytes read from a response body.
const maxResponse = 32 << 20

// transport sends each request over a new HTTP/1.1 connection. Unlike http.Transport, it never
// retries, and it controls when each byte is written and how the connection ends.
type transport struct {
	dial    func(ctx context.Context, network, address string) (net.Conn, error)
	tls     *tls.Config
	timeout time.Duration // the limit for one request and its response
}

// delivery holds options that delay or break the sending of a request, to simulate network faults.
// The zero value sends it normally.
type delivery struct {
	// beforeLastByte is called when all but the last byte of the request has been written. It can
	// block to delay the request's completion.
	beforeLastByte func()
	// truncate disconnects in the middle of the request body.
	truncate bool
	// disconnect is called after the request is written, and the connection is closed when it
	// returns. Its context ends when the response starts to arrive.
	disconnect func(context.Context)
	// reset closes the connection with a TCP RST instead of a FIN.
	reset bool
}

var errDisconnected = errors.New("the checker closed the connection to simulate a network failure")

// exchange sends a request and reads its response. After a network error or timeout it returns a
// response with status 0 and the error in cause.
func (t transport) exchange(ctx context.Context, r *http.Request, how delivery) response {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()

	got, err := t.roundTrip(ctx, r, how)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = errors.New("timed out")
	}
	if err != nil {
		return response{cause: err}
	}

	return got
}

// roundTrip opens a connection, writes r to it with the delays or faults in how, and reads the
// response. If how makes it disconnect, it returns errDisconnected.
func (t transport) roundTrip(ctx context.Context, r *http.Request, how delivery) (response, error) {
	var wire bytes.Buffer
	if err := r.Write(&wire); err != nil {
		return response{}, err
	}

	port := cmp.Or(r.URL.Port(), r.URL.Scheme) // the dialer accepts "http" and "https" as ports
	raw, err := t.dial(ctx, "tcp", net.JoinHostPort(r.URL.Hostname(), port))
	if err != nil {
		return response{}, err
	}
	defer func() { _ = raw.Close() }()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	if tcp, ok := raw.(*net.TCPConn); ok && how.reset {
		_ = tcp.SetLinger(0) // on failure the connection ends with a FIN
	}

	conn := raw
	if r.URL.Scheme == "https" {
		config := t.tls.Clone()
		config.ServerName = r.URL.Hostname()
		secure := tls.Client(raw, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			return response{}, err
		}
		conn = secure
	}

	// Write errors are ignored, because a server may respond without reading the whole request.
	switch {
	case how.truncate: // leave out the second half of the body
		_, _ = conn.Write(wire.Next(wire.Len() - int(r.ContentLength/2) - 1))
		return response{}, errDisconnected
	case how.beforeLastByte != nil:
		_, _ = conn.Write(wire.Next(wire.Len() - 1))
		how.beforeLastByte()
	}

	began := now()
	_, _ = conn.Write(wire.Bytes())
	if how.disconnect != nil {
		waiting, responded := context.WithCancel(ctx)
		go func() {
			defer responded()
			_, _ = conn.Read(make([]byte, 1)) // ends when the connection is closed
		}()

		how.disconnect(waiting)
		return response{}, errDisconnected
	}

	got, err := readResponse(bufio.NewReader(conn), r)
	got.latency = since(began)
	return got, err
}

// readResponse reads the final response to r, skipping any 1xx, and decompresses its body.
func readResponse(from *bufio.Reader, r *http.Request) (response, error) {
	for {
		resp, err := http.ReadResponse(from, r) //nolint:bodyclose // the caller closes the connection
		if err != nil {
			return response{}, err
		}
		if resp.StatusCode < http.StatusOK { // informational
			continue
		}

		body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
		if err != nil {
			return response{}, err
		}

		plain, decoded := httpx.Content(resp.Header, body, maxResponse)
		if !decoded && len(body) > 0 {
			return response{}, fmt.Errorf("the body of a %d response cannot be decoded with its Content-Encoding %q",
				resp.StatusCode, resp.Header.Get("Content-Encoding"))
		}

		plain = bytes.TrimPrefix(plain, []byte("\ufeff")) // clients may ignore a byte order mark (RFC 8259 §8.1)
		return response{status: resp.StatusCode, header: resp.Header, body: plain}, nil
	}
}

// shellTimeout limits the run time of a shell command given in a flag such as --restart.
const shellTimeout = 5 * time.Minute

// runShell runs a command from a flag such as --restart with sh -c. If stdout or stderr is nil, that
// output goes to this process's standard error.
func runShell(ctx context.Context, command string, stdout, stderr io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, shellTimeout)
	defer cancel()

	// Use files, not pipes: a server started by the command inherits them, and Run would wait for a
	// pipe to close.
	c := exec.CommandContext(ctx, "sh", "-c", command) //nolint:gosec // the user's own command
	c.Stdout, c.Stderr, c.WaitDelay = os.Stderr, os.Stderr, 10*time.Second
	if stdout != nil {
		c.Stdout = stdout
	}
	if stderr != nil {
		c.Stderr = stderr
	}

	return c.Run()
}

// checkShell checks a command's syntax without running it.
func checkShell(command string) error {
	if command == "" {
		return nil
	}

	text, err := exec.Command("sh", "-n", "-c", command).CombinedOutput() //nolint:gosec // only parsed
	if err != nil {
		return fmt.Errorf("invalid shell command: %s", cmp.Or(strings.TrimSpace(string(text)), err.Error()))
	}

	return nil
}

func now() time.Time { return clock.System().Now() }

func since(t time.Time) time.Duration { return now().Sub(t) }

func sleep(ctx context.Context, d time.Duration) error { return clock.System().Sleep(ctx, d) }
