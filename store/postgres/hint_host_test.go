//go:build integration

package postgres_test

// This file tests hints on servers that differ from a plain PostgreSQL.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store/postgres"
)

// inventsPID changes the process ID that the server announces, as Neon's proxy does.
type inventsPID struct {
	net.Conn
	announced bool
}

func (c *inventsPID) Read(p []byte) (int, error) {
	const backendKeyData = "K\x00\x00\x00\x0c" // a message's type and length, which the ID follows

	n, err := c.Conn.Read(p)
	if i := bytes.Index(p[:n], []byte(backendKeyData)); i >= 0 && !c.announced {
		p[i+len(backendKeyData)] ^= 0x40
		c.announced = true
	}
	return n, err
}

// openAs returns a store that believes that it is connected to host, but reaches only the test's server.
func openAs(t *testing.T, host string, config postgres.Config) *postgres.Store {
	address := testservice.Postgres(t)
	server := hostOf(t, address)
	settings, err := pgxpool.ParseConfig(withParams(t, address, "sslmode", "disable"))
	must(t, err)

	settings.ConnConfig.Host = host
	settings.ConnConfig.LookupFunc = func(context.Context, string) ([]string, error) { return []string{server}, nil }
	settings.ConnConfig.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", server)
		return &inventsPID{Conn: conn}, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), settings)
	must(t, err)
	t.Cleanup(pool.Close)

	s, err := postgres.New(t.Context(), pool, config)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// linesWith counts the lines of a log that contain a text.
type linesWith struct {
	text  string
	count atomic.Int64
}

func (l *linesWith) Write(line []byte) (int, error) {
	if strings.Contains(string(line), l.text) {
		l.count.Add(1)
	}
	return len(line), nil
}

func TestHints_ArriveOnlyThroughNeonsDirectEndpoint(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		host            string
		pooled, listens bool
	}{
		"direct":          {host: "ep-a-1.example.neon.tech", listens: true},
		"pooled":          {host: "ep-a-1-pooler.example.neon.tech"},
		"declared pooled": {host: "ep-a-1.example.neon.tech", pooled: true},
		"another proxy":   {host: "neon.tech.example"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			declined := &linesWith{text: "LISTEN does not work"}
			config := testConfig(t)
			config.Pooled, config.Logger = test.pooled, slog.New(slog.NewTextHandler(declined, nil))
			s := openAs(t, test.host, config)

			hints := make(chan string, 10)
			defer s.ReceiveHints(func(hint string) { hints <- hint })()
			if listens := declined.count.Load() == 0; listens != test.listens {
				t.Fatalf("the store listens: got %t, want %t", listens, test.listens)
			}
			if !test.listens {
				return
			}

			<-hints // the empty hint, which follows LISTEN
			s.SendHint("ready")
			if got := <-hints; got != "ready" {
				t.Errorf("got the hint %q, want ready", got)
			}
		})
	}
}

func TestHints_RejectedNotifyBacksOffAndWarnsOnce(t *testing.T) {
	t.Parallel()
	address := testservice.FreshPostgres(t)
	runStatement(t, testservice.PostgresAdmin(t, address), "REVOKE EXECUTE ON FUNCTION pg_notify FROM PUBLIC")
	web, worker := newProcess(t, address, postgres.Config{}, 0), newProcess(t, address, postgres.Config{}, 0)
	worker.run()
	must(t, web.report.Wait(t.Context(), web.startReport("polled")))
	worker.wantBegan("polled")

	warnings, failures := &linesWith{text: "level=WARN msg=\"postgres: cannot notify"}, &linesWith{text: "cannot notify"}
	log := slog.NewTextHandler(io.MultiWriter(warnings, failures), &slog.HandlerOptions{Level: slog.LevelDebug})
	s := open(t, postgres.Config{URL: address, Logger: slog.New(log)})

	began := time.Now()
	eventually(t, func() error {
		s.SendHint("work")
		if got := failures.count.Load(); got < 4 {
			return fmt.Errorf("got %d failures, want 4", got)
		}
		return nil
	})
	if took := time.Since(began); took < 700*time.Millisecond { // a slow machine can only lengthen that
		t.Errorf("four tries took only %v", took)
	}
	if got := warnings.count.Load(); got != 1 {
		t.Errorf("got %d warnings, want 1", got)
	}
}
