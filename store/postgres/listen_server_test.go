package postgres

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store/internal/sweep"
)

// A hintServer speaks enough of PostgreSQL's protocol for a store's listener, over pipes in virtual time.
type hintServer struct {
	*Store
	t *testing.T

	mu       sync.Mutex
	state    serverState
	log      strings.Builder
	conn     net.Conn // the open connection, if any
	dials    int
	password string // of the latest login
	query    string // the latest
	hints    []string
}

type serverState int

const (
	serving serverState = iota
	refusing
	silent
	demoted
)

// withHintServer runs test with a store whose connections last an hour, and log in with the password "token".
func withHintServer(t *testing.T, test func(*hintServer)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &hintServer{t: t}
		config, err := pgxpool.ParseConfig("postgres://app@127.0.0.1/shop?sslmode=disable&pool_max_conn_lifetime=1h")
		if err != nil {
			t.Fatal(err)
		}
		config.ConnConfig.DialFunc = s.dial
		config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
			c.Password = "token"
			return nil
		}
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		defer pool.Close()

		d := &database{pool: pool, listener: listener{wanted: sweep.NewTrigger()}}
		d.config = Config{Schema: "shop", Timeout: 5 * time.Second, Logger: slog.New(slog.NewTextHandler(s, nil))}
		d.primary.Store(&primary{check: "SELECT is_primary"})
		s.Store = &Store{db: d}

		go d.serveListener(t.Context())
		test(s)
	})
}

func (s *hintServer) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *hintServer) Write(line []byte) (int, error) {
	s.locked(func() { s.log.Write(line) })
	return len(line), nil
}

func (s *hintServer) dial(context.Context, string, string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dials++; s.state == refusing {
		return nil, errors.New("connection refused")
	}

	client, server := net.Pipe()
	go s.serve(server)
	return client, nil
}

func (s *hintServer) serve(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	backend := pgproto3.NewBackend(conn, conn)
	first, _ := backend.ReceiveStartupMessage()
	if _, isLogin := first.(*pgproto3.StartupMessage); !isLogin { // the cancellation of a query
		return
	}

	s.locked(func() { s.conn = conn })
	defer s.locked(func() {
		if s.conn == conn {
			s.conn = nil
		}
	})
	s.pass(time.Millisecond)
	send(conn, &pgproto3.AuthenticationCleartextPassword{})

	for {
		message, err := backend.Receive()
		if err != nil {
			return
		}
		if replies := s.replyTo(message); replies != nil {
			send(conn, append(replies, &pgproto3.ReadyForQuery{TxStatus: 'I'})...)
		}
	}
}

func (s *hintServer) replyTo(message pgproto3.FrontendMessage) []pgproto3.BackendMessage {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch m := message.(type) {
	case *pgproto3.PasswordMessage:
		s.password = m.Password
		return []pgproto3.BackendMessage{&pgproto3.AuthenticationOk{}}
	case *pgproto3.Query:
		if s.query = m.String; s.state == serving {
			return []pgproto3.BackendMessage{&pgproto3.CommandComplete{}}
		}
		if s.state == demoted {
			return []pgproto3.BackendMessage{&pgproto3.ErrorResponse{Severity: "ERROR", Code: "22P02"}}
		}
	}
	return nil
}

func send(conn net.Conn, messages ...pgproto3.BackendMessage) {
	var data []byte
	for _, m := range messages {
		data, _ = m.Encode(data)
	}
	_, _ = conn.Write(data)
}

func (s *hintServer) pass(d time.Duration) { _ = clock.System().Sleep(s.t.Context(), d) }

func (s *hintServer) receive() (stop func()) {
	defer s.pass(time.Second)
	return s.ReceiveHints(func(hint string) { s.locked(func() { s.hints = append(s.hints, hint) }) })
}

// become changes the server's state, and lets d pass.
func (s *hintServer) become(state serverState, d time.Duration) {
	s.locked(func() { s.state = state })
	s.pass(d)
}

func (s *hintServer) connection() (conn net.Conn) {
	s.locked(func() { conn = s.conn })
	return conn
}

// wantHints checks the hints since the last call. The empty one reports that some may have been missed.
func (s *hintServer) wantHints(want ...string) {
	s.t.Helper()
	synctest.Wait()
	s.locked(func() {
		if !slices.Equal(s.hints, want) {
			s.t.Errorf("got the hints %q, want %q", s.hints, want)
		}
		s.hints = nil
	})
}

func (s *hintServer) wantDials(least, most int) {
	s.t.Helper()
	s.locked(func() {
		if s.dials < least || s.dials > most {
			s.t.Errorf("got %d connections, want %d to %d", s.dials, least, most)
		}
		s.dials = 0
	})
}

func (s *hintServer) wantWarnings(want int) {
	s.t.Helper()
	s.locked(func() {
		if got := strings.Count(s.log.String(), "level=WARN"); got != want {
			s.t.Errorf("got %d warnings, want %d", got, want)
		}
	})
}

func TestListen_HasOneConnectionWhileItIsNeeded(t *testing.T) {
	t.Parallel()
	withHintServer(t, func(s *hintServer) {
		s.pass(time.Minute)
		s.wantDials(0, 0)

		for range 2 {
			stop := s.receive()
			s.pass(5 * time.Minute)
			s.wantDials(1, 1)
			send(s.connection(), &pgproto3.NotificationResponse{Payload: "work"})
			s.wantHints("", "work")

			stop()
			if s.pass(sweep.MaxIdle + time.Second); s.connection() != nil {
				t.Error("the connection is still open")
			}
		}
		if s.password != "token" || s.query != `LISTEN "shop"; SELECT is_primary` {
			t.Errorf("got the password %q and the query %q", s.password, s.query)
		}
	})
}

func TestListen_ReportsMissedHintsOnEachNewConnection(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*hintServer){
		"killed":  func(s *hintServer) { _ = s.connection().Close() },
		"too old": func(s *hintServer) { s.pass(time.Hour) },
		"silent": func(s *hintServer) {
			s.become(silent, maxHintWait+2*time.Second)
			s.become(serving, 20*time.Second)
		},
		"demoted": func(s *hintServer) {
			s.become(demoted, 0)
			s.db.listener.interrupt()
			s.pass(time.Second)
			s.wantHints()
			s.become(serving, 5*time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withHintServer(t, func(s *hintServer) {
				s.receive()
				s.wantHints("")

				disturb(s)
				s.pass(time.Second)
				s.wantHints("")
				s.wantWarnings(0)
			})
		})
	}
}

func TestListen_BacksOffAndWarnsOnceInEachOutage(t *testing.T) {
	t.Parallel()
	withHintServer(t, func(s *hintServer) {
		s.receive()
		for outages := range 2 {
			s.become(refusing, 0)
			_ = s.connection().Close()
			s.pass(10 * time.Second)
			s.wantWarnings(outages)

			s.pass(2 * time.Minute)
			s.wantDials(20, 40)
			s.wantWarnings(outages + 1)
			s.become(serving, time.Minute)
		}
	})
}
