// Package server is the HTTP server of the serve and proxy commands: TLS, connection limits,
// timeouts, the access log, metrics, bearer tokens and the operator console.
package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// MinConnections is the lowest valid Config.MaxConnections. It leaves two connections for
// unauthenticated clients, which may use only a quarter of the maximum.
const MinConnections = 2 * anonymousShare

// Config configures a [Server]. Set Tokens if the server authenticates its clients, and
// StallTimeout otherwise.
type Config struct {
	// CertFile and KeyFile are PEM files that enable TLS. They are reloaded when they change.
	CertFile, KeyFile string

	// MaxConnections limits open connections. It is lowered to fit the open file limit. A quarter
	// as many requests may be open without a valid token or, without Tokens, with an unfinished body.
	MaxConnections int

	// AccessLog enables a log line for every request, on every listener.
	AccessLog bool

	// Tokens holds the valid bearer tokens, for a server that authenticates its clients. Clients
	// without one get short timeouts and at most a quarter of the connections. BuyerTimeout is the
	// read and write timeout for a request whose bearer token has the Buyer role.
	Tokens       *Tokens
	BuyerTimeout time.Duration

	// StallTimeout limits each read of a request body and each write of a response, rather than the
	// whole request. It is for a server that forwards uploads and streams of any length.
	StallTimeout time.Duration

	// MaxBuffered is the most that a handler reads from [CountedBody].
	MaxBuffered int64

	// Log receives the access log and connection errors. Required.
	Log *slog.Logger
}

// Server is an HTTP server with one public listener for API clients, and any number of private ones
// for health checks, metrics and the operator console.
type Server struct {
	config Config
	tls    *tls.Config // nil without TLS
	public *http.Server
}

// New returns a server. It fails only if the certificate cannot be loaded.
func New(config Config) (*Server, error) {
	s := &Server{config: config}
	if config.CertFile != "" || config.KeyFile != "" {
		cert, err := loadCertificate(config.CertFile, config.KeyFile, config.Log)
		if err != nil {
			return nil, err
		}
		s.tls = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: cert.get}
	}

	s.public = s.newHTTPServer()
	return s, nil
}

func (s *Server) newHTTPServer() *http.Server {
	return &http.Server{
		TLSConfig:         s.tls.Clone(),
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    32 << 10,
		ErrorLog:          slog.NewLogLogger(s.config.Log.Handler(), slog.LevelWarn),
		HTTP2: &http.HTTP2Config{
			// net/http allocates the length that a frame's header claims, by default up to 1 MiB.
			MaxReadFrameSize:              16 << 10,
			MaxReceiveBufferPerConnection: 64 << 10,

			// A request's own deadline cannot end it while the whole connection is blocked.
			WriteByteTimeout: cmp.Or(s.config.StallTimeout, anonymousWriteTimeout),
		},
	}
}

// URL returns the base URL at which [Server.Serve] serves listener: https if TLS is configured, and
// http otherwise.
func (s *Server) URL(listener net.Listener) string {
	if s.tls != nil {
		return "https://" + listener.Addr().String()
	}
	return "http://" + listener.Addr().String()
}

// Serve serves handler to API clients on listener, with the configured TLS, connection limit and
// timeouts. After [Server.Shutdown] it returns http.ErrServerClosed.
func (s *Server) Serve(listener net.Listener, handler http.Handler) error {
	c := s.config
	limiter := newConnLimiter(connectionLimit(c.MaxConnections, c.Log), c.Log)
	s.public.ConnContext = limiter.accept
	s.public.ConnState = limiter.changed

	if c.Tokens != nil {
		s.public.ReadTimeout = anonymousReadTimeout
		s.public.WriteTimeout = anonymousWriteTimeout
		handler = limiter.authenticate(c.Tokens, c.BuyerTimeout, 10*time.Minute, handler)
	} else {
		// Without tokens, every client is anonymous. Requests may then take any time, unless they
		// stall.
		limiter.maxAnonymous = limiter.maxConns
		s.public.MaxHeaderBytes = 64 << 10 // as much as common application servers accept

		// An HTTP/2 upload advances by one buffer per round trip, so large uploads need a larger buffer.
		s.public.HTTP2.MaxReceiveBufferPerConnection = 1 << 20
		pending := newPendingRequests(limiter, c.MaxBuffered)
		handler = limitStalls(pending, c.StallTimeout, handler)
	}
	if c.AccessLog {
		handler = logRequests(c.Log, c.Tokens, handler)
	}

	s.public.Handler = handler
	if s.tls != nil {
		return s.public.ServeTLS(listener, "", "")
	}
	return s.public.Serve(listener)
}

// Shutdown closes the listener passed to [Server.Serve], and waits until its requests finish or ctx
// ends.
func (s *Server) Shutdown(ctx context.Context) error { return s.public.Shutdown(ctx) }

// privateConnections limits the connections, and the open requests, of a private listener.
const privateConnections = 500

// ServePrivate serves handler (such as health checks, metrics and the console) on a separate
// listener until stop is called, so it stays up while [Server.Shutdown] waits for public requests.
// It uses TLS, if configured, unless the address is loopback. The access log names the operators
// whose token is in tokens, which may be nil.
func (s *Server) ServePrivate(listener net.Listener, tokens *Tokens, handler http.Handler) (stop func() error) {
	log := s.config.Log.With("listener", listener.Addr().String())
	// All connections of this listener count as unauthenticated, and those get only 1/anonymousShare of
	// the limit. Multiplying by anonymousShare makes the effective limit privateConnections.
	limiter := newConnLimiter(anonymousShare*privateConnections, log)
	handler = newPendingRequests(limiter, 0).limit(handler)
	if s.config.AccessLog {
		handler = logRequests(log, tokens, handler)
	}

	private := s.newHTTPServer()
	private.ConnContext = limiter.accept
	private.ConnState = limiter.changed
	private.Handler = handler
	private.ReadTimeout = 30 * time.Second

	go func() {
		if host, _, _ := net.SplitHostPort(listener.Addr().String()); s.tls == nil || cli.Loopback(host) {
			_ = private.Serve(listener)
		} else {
			_ = private.ServeTLS(listener, "", "")
		}
	}()
	return private.Close
}

// CheckAddress returns an error unless address is a listen address of the form host:port. The
// error's text starts with address in quotes.
func CheckAddress(address string) error {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("%q is not a listen address of the form host:port", address)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return fmt.Errorf("%q: the port must be a number between 0 and 65535", address)
	}
	return nil
}

// ParseNetwork parses an IP address or a CIDR range. If text is neither, the error message starts
// with text in quotes.
func ParseNetwork(text string) (netip.Prefix, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}

	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return prefix, fmt.Errorf("%q: expected an IP address or a CIDR range such as 10.0.0.0/8", text)
	}
	return prefix, nil
}
