package server

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

func start(t *testing.T, config Config, handler http.HandlerFunc) string {
	t.Helper()
	config.Log = slog.New(slog.DiscardHandler)
	config.MaxConnections = MinConnections
	s, err := New(config)
	if err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = s.Serve(listener, handler) }()
	t.Cleanup(func() { _ = s.public.Close() })
	return s.URL(listener)
}

func post(url string, roots *x509.CertPool, http2 bool) (string, error) {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: http2}
	defer transport.CloseIdleConnections()

	resp, err := (&http.Client{Transport: transport}).Post(url, "text/plain", strings.NewReader("tea"))
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()

	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

func withTLS(dir string, stall time.Duration) Config {
	return Config{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem"), StallTimeout: stall}
}

func TestServer_ReloadsCertificate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old, config := clitest.WriteCertificate(t, dir), withTLS(dir, time.Minute)
	url := start(t, config, func(http.ResponseWriter, *http.Request) {})

	if err := os.Remove(config.KeyFile); err != nil {
		t.Fatal(err)
	}
	if _, err := post(url, old, true); err != nil {
		t.Errorf("during the renewal: %v", err)
	}
	if _, err := post(url, clitest.WriteCertificate(t, dir), true); err != nil {
		t.Errorf("after the renewal: %v", err)
	}
}

// Only the client's pauses count.
func TestServer_SlowHandlerIsNoStall(t *testing.T) {
	t.Parallel()
	const stall = time.Second
	for _, http2 := range []bool{false, true} {
		t.Run(fmt.Sprint("http2=", http2), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			roots := clitest.WriteCertificate(t, dir)

			url := start(t, withTLS(dir, stall), func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				_, _ = r.Body.Read(make([]byte, 1))
				_, _ = w.Write(body)
				_ = http.NewResponseController(w).Flush()

				if clock.System().Sleep(r.Context(), 2*stall) == nil {
					fmt.Fprint(w, " time")
				}
			})
			if got, err := post(url, roots, http2); got != "tea time" {
				t.Errorf("got %q, %v", got, err)
			}
		})
	}
}

func TestServer_FloodDoesNotEvictRunningRequest(t *testing.T) {
	t.Parallel()
	entered, release := make(chan bool), make(chan bool)
	url := start(t, Config{StallTimeout: time.Hour}, func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err == nil {
			entered <- true
			<-release
			fmt.Fprint(w, "done")
		}
	})

	result := make(chan string)
	go func() {
		body, err := post(url, nil, false)
		result <- fmt.Sprint(body, err)
	}()
	select {
	case <-entered:
	case got := <-result:
		t.Fatalf("the request has ended before its handler: %s", got)
	}

	evicted := make(chan bool, 3*MinConnections)
	for range 3 * MinConnections {
		conn, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })

		fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\ntea")
		go func() {
			_, _ = io.ReadAll(conn) // returns once it is evicted
			evicted <- true
		}()
	}

	// The server may accept connections in another order, so any of them count.
	for range 2 * MinConnections {
		<-evicted
	}

	close(release)
	if got := <-result; got != "done<nil>" {
		t.Errorf("got %s", got)
	}
}
