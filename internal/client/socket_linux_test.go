package client_test

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// dialedProvider is an HTTPS server, and a client that keeps the socket of its one connection.
type dialedProvider struct {
	server *httptest.Server
	socket net.Conn
}

func newDialedProvider(t *testing.T, network string, http2 bool, wrap func(net.Conn) net.Conn) *dialedProvider {
	accept := func(http.ResponseWriter, *http.Request) {}
	p := &dialedProvider{server: httptest.NewUnstartedServer(http.HandlerFunc(accept))}
	if network == "unix" {
		_ = p.server.Listener.Close()
		listener, err := net.Listen(network, filepath.Join(t.TempDir(), "s"))
		if err != nil {
			t.Fatal(err)
		}
		p.server.Listener = listener
	}
	p.server.EnableHTTP2 = http2
	p.server.StartTLS()
	t.Cleanup(p.server.Close)

	transport := p.server.Client().Transport.(*http.Transport)
	transport.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	transport.DialContext = func(context.Context, string, string) (_ net.Conn, err error) {
		p.socket, err = net.Dial(network, p.server.Listener.Addr().String())
		return wrap(p.socket), err
	}
	return p
}

func (p *dialedProvider) send(ctx context.Context, _, _ string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://bank/", nil)
	if err != nil {
		return "", err
	}
	response, err := p.server.Client().Do(request)
	if err != nil {
		return "", err
	}
	return "sent", response.Body.Close()
}

func (p *dialedProvider) withLag(op *apptest.MailOperation) {
	op.Call, op.Lookup, op.SearchLag = p.send, p.send, time.Minute
	op.Reference = func(reply string) string { return reply }
}

// userTimeout returns the socket's TCP_USER_TIMEOUT.
func (p *dialedProvider) userTimeout(a *apptest.App) time.Duration {
	raw, err := p.socket.(syscall.Conn).SyscallConn()
	a.Must(err)

	var ms int
	a.Must(raw.Control(func(fd uintptr) { ms, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, 0x12) }))
	a.Must(err)
	return time.Duration(ms) * time.Millisecond
}

func unwrapped(conn net.Conn) net.Conn { return conn }

// Package test/partition checks what the kernel does with the limit.
func TestSearchLag_LimitsOnlyItsOwnSockets(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		run  func(*apptest.App, *dialedProvider)
		want time.Duration
	}{
		"call": {want: 10 * time.Second, run: func(a *apptest.App, p *dialedProvider) {
			m := apptest.NewMailer(a, p.withLag)
			a.Must(apptest.ErrOf(m.Op.Do(a.Context(), apptest.Scope, "ann")))
		}},
		"lookup": {want: 10 * time.Second, run: func(a *apptest.App, p *dialedProvider) {
			m := apptest.NewMailer(a, p.withLag, func(op *apptest.MailOperation) {
				op.Call = func(context.Context, string, string) (string, error) { return "", apptest.ErrBoom }
			})
			a.Must(m.Start("ann"))
			m.After(0, 0, retrytype.StateUnknown)
			m.After(time.Minute, 0, retrytype.StateSucceeded)
		}},
		"no lag": {run: func(a *apptest.App, p *dialedProvider) {
			m := apptest.NewMailer(a, p.withLag, func(op *apptest.MailOperation) { op.SearchLag = 0 })
			a.Must(apptest.ErrOf(m.Op.Do(a.Context(), apptest.Scope, "ann")))
		}},
		"job": {run: func(a *apptest.App, p *dialedProvider) {
			upload := func(ctx context.Context, file string) error { return apptest.ErrOf(p.send(ctx, "", file)) }
			job, err := retryproof.DefineJob(a.Client, "upload", upload)
			a.Must(err)
			a.Must(a.Transact(a.Context(), func(ctx context.Context, tx store.DB) error {
				return apptest.ErrOf(job.Start(ctx, tx, "video"))
			}))
			a.Drain()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, http2 := range []bool{false, true} {
				a, p := apptest.NewApp(t), newDialedProvider(t, "tcp", http2, unwrapped)
				test.run(a, p)
				apptest.Equal(t, "TCP_USER_TIMEOUT", p.userTimeout(a), test.want)
			}
		})
	}
}

func TestSearchLag_CallsOverAnyConnection(t *testing.T) {
	t.Parallel()
	local := newDialedProvider(t, "unix", false, unwrapped)
	m := apptest.NewMailer(apptest.NewApp(t), local.withLag)
	m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))

	hidden := newDialedProvider(t, "tcp", false, func(conn net.Conn) net.Conn { return struct{ net.Conn }{conn} })
	m = apptest.NewMailer(apptest.NewApp(t), hidden.withLag)
	m.Must(apptest.ErrOf(m.Op.Do(t.Context(), apptest.Scope, "ann")))
	m.WantLog("SearchLag must include")
}
