//go:build integration

package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestBeforeConnect_WorkOutlivesTwoRotations(t *testing.T) {
	t.Parallel()
	primary, _ := testservice.PostgresPair(t)
	owner := testservice.AsRole(t, primary, testservice.OwnerRole)
	address := installPostgres(t, postgres.Config{URL: owner, Schema: "retryproof"}).URL
	superuser := connect(t, "pgx", primary)

	// The users have no privileges until they switch to the application's role.
	address += "&role=" + testservice.AppRole
	runStatement(t, primary, `CREATE TABLE effects (kind text, n int); GRANT ALL ON effects TO PUBLIC;
		CREATE ROLE ann LOGIN NOINHERIT PASSWORD 'hunter-1' IN ROLE `+testservice.AppRole+`;
		CREATE ROLE bob LOGIN NOINHERIT PASSWORD 'hunter-3' IN ROLE `+testservice.AppRole+`;
		DO $$ BEGIN
			EXECUTE format('COPY (VALUES (%L), (%L)) TO %L',
				'host all ann,bob all scram-sha-256', 'host all all all trust', current_setting('hba_file'));
		END $$;
		SELECT pg_reload_conf()`)

	var current atomic.Value
	login := func(_ context.Context, config *pgx.ConnConfig) error {
		config.User, config.Password, _ = strings.Cut(current.Load().(string), ":")
		return nil
	}
	var logs logBuffer
	logger := slog.New(slog.NewTextHandler(&logs, &slog.HandlerOptions{Level: slog.LevelDebug}))

	current.Store("ann:hunter-0")
	eventually(t, func() error { // the server reloads its rules in the background
		db, err := postgres.Open(t.Context(), postgres.Config{URL: address, BeforeConnect: login})
		if err == nil {
			return errors.Join(errors.New("a wrong password was accepted"), db.Close())
		}
		wantMisconfigured(t, err, "BeforeConnect")
		logger.Error("cannot open", "error", err)
		return nil
	})

	// Short lifetimes make both pools log in again soon after a rotation.
	current.Store("ann:hunter-1")
	parsed, err := pgx.ParseConfig(address)
	must(t, err)
	handle := stdlib.OpenDB(*parsed, stdlib.OptionBeforeConnect(login))
	handle.SetConnMaxLifetime(time.Second)
	handle.SetMaxIdleConns(8)
	t.Cleanup(func() { _ = handle.Close() })
	db := newSQLStore(t, handle, postgres.Config{
		URL:           testservice.AsRole(t, address, "ann") + "&password=hunter-1&pool_max_conn_lifetime=1s&pool_health_check_period=200ms",
		BeforeConnect: login,
		Logger:        logger,
	})
	place := runOrders(t, db, logger)

	orders := 0
	rotations := []struct{ statement, login string }{
		{"ALTER ROLE ann PASSWORD 'hunter-2'", "ann:hunter-2"},
		{"ALTER ROLE ann NOLOGIN", "bob:hunter-3"},
	}
	placeNext := func() {
		eventually(t, func() error { return place(orders) })
		orders++
	}
	for _, rotation := range rotations {
		placeNext()
		runStatement(t, primary, rotation.statement)
		current.Store(rotation.login)
		rotatedAt := query(t, superuser, "SELECT now()::text")[0][0]

		older := fmt.Sprintf("SELECT pid FROM pg_stat_activity WHERE usename = 'ann' AND backend_start < '%s'", rotatedAt)
		eventually(t, func() error {
			placeNext()
			if len(query(t, superuser, older)) > 0 {
				return errors.New("a connection from before the rotation is still open")
			}
			return nil
		})
		placeNext()
	}

	awaitRow(t, superuser, fmt.Sprintf("SELECT 1 FROM effects HAVING count(DISTINCT (kind, n)) = %d", 3*orders))
	if doubled := query(t, superuser, "SELECT kind, n FROM effects GROUP BY kind, n HAVING count(*) > 1"); doubled != nil {
		t.Errorf("doubled effects: %v", doubled)
	}
	if strings.Contains(logs.String(), "hunter") {
		t.Errorf("a password was logged:\n%s", logs.String())
	}
}

// runOrders runs a service until the test ends. Each order makes a call, starts a job and publishes an
// event, and each of the three adds a row to the table effects.
func runOrders(t *testing.T, db *postgres.SQL, logger *slog.Logger) (place func(n int) error) {
	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: logger})
	must(t, err)
	record := func(ctx context.Context, kind, n string) error {
		_, err := db.Pool().ExecContext(ctx, "INSERT INTO effects VALUES ($1, $2::text::int)", kind, n)
		return err
	}

	job, err := retryproof.DefineJob(client, "email", func(ctx context.Context, n string) error {
		scope := retryproof.Scope{Endpoint: "record-email", Key: retryproof.Key(n)} // a job may run twice
		_, err := retryproof.Once(ctx, client, scope, n, func(ctx context.Context, _ *sql.Tx) (string, error) {
			return n, record(ctx, "job", n)
		})
		return err
	})
	must(t, err)
	must(t, client.Subscribe("shipping", func(ctx context.Context, _ *sql.Tx, m retryproof.Message) error {
		return record(ctx, "event", string(m.Body))
	}))
	charge, err := retryproof.Define(client, "charge", retryproof.Operation[*sql.Tx, string, string, string]{
		Repeat: retryproof.Within(time.Hour),
		Call:   func(_ context.Context, key, _ string) (string, error) { return key, nil },
		Commit: func(ctx context.Context, tx *sql.Tx, n, _ string) (string, error) {
			if _, err := job.Start(ctx, tx, n); err != nil {
				return "", err
			}
			if err := client.Publish(ctx, tx, retryproof.Event{Type: "paid", Body: []byte(n)}); err != nil {
				return "", err
			}
			return n, record(ctx, "call", n)
		},
	})
	must(t, err)

	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(t.Context()) })
	t.Cleanup(running.Wait)

	return func(n int) error {
		id := strconv.Itoa(n)
		_, err := charge.Do(t.Context(), retryproof.Scope{Key: retryproof.Key(id)}, id)
		return err
	}
}

func TestBeforeConnect_WorkResumesAfterAnOutage(t *testing.T) {
	t.Parallel()
	installed := installPostgres(t, postgres.Config{Tables: []*store.Schema{claims.Schema}})

	for _, name := range []string{"Open fails", "Open hangs", "NewSQL fails", "NewSQL hangs", "New hangs"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			constructor, fault, _ := strings.Cut(name, " ")
			address := newEndpoint(t, installed.URL)

			var down atomic.Bool
			var failures atomic.Int64
			config := installed
			config.URL = address.url(installed.URL)
			config.MaxConns = 3
			config.Timeout = 2 * time.Second
			config.BeforeConnect = func(ctx context.Context, _ *pgx.ConnConfig) error {
				if !down.Load() {
					return nil
				}
				failures.Add(1)
				if fault == "hangs" {
					<-ctx.Done()
				}
				return errors.New("the token service is down")
			}

			// The short timeout can also expire on a busy machine, so every step is retried.
			var db closingDB
			eventually(t, func() (err error) {
				db, err = openWith(t, constructor, config)
				return err
			})
			defer func() { _ = db.Close() }()
			wantOwner := func(key, claimant, want string) {
				eventually(t, func() error {
					owner, err := claim(t.Context(), db, name+key, claimant)
					if err == nil && owner != want {
						t.Errorf("%s: got the owner %s, want %s", key, owner, want)
					}
					return err
				})
			}
			wantOwner("before", "ann", "ann")

			// Read until the hook has failed for every connection that the pool may open.
			down.Store(true)
			eventually(t, func() error {
				address.moveTo(installed.URL)
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()

				_, err := db.List(ctx, store.List{Table: claims.Schema, Limit: 1})
				if err == nil || failures.Load() < int64(config.MaxConns) {
					return errors.New("the hook has not failed often enough")
				}
				wantNotDone(t, err, retrytype.CodeUnavailable)
				return nil
			})

			down.Store(false)
			wantOwner("before", "bob", "ann")
			wantOwner("after", "bob", "bob")
		})
	}
}

func TestBeforeConnect_GuardsTheTransactionsOfOpen(t *testing.T) {
	t.Parallel()
	var hung atomic.Bool
	config := installPostgres(t, postgres.Config{})
	config.URL = testservice.AsRole(t, config.URL, "stranger") + "&pool_max_conns=1"
	config.Timeout = 2 * time.Second
	config.BeforeConnect = func(ctx context.Context, to *pgx.ConnConfig) error {
		if hung.Load() {
			<-ctx.Done()
		}
		to.User = testservice.AppRole
		return ctx.Err()
	}

	var db *postgres.Store
	eventually(t, func() (err error) {
		db, err = postgres.Open(t.Context(), config)
		return err
	})
	defer func() { _ = db.Close() }()
	transact := func() error {
		return db.Transact(t.Context(), store.TxOptions{}, func(context.Context, pgx.Tx) error { return nil })
	}

	hung.Store(true)
	wantNotDone(t, transact(), retrytype.CodeUnavailable)
	hung.Store(false)
	eventually(t, transact)
}

func TestBeforeConnect_LogsOnlyTheHostOfAURL(t *testing.T) {
	t.Parallel()
	var down atomic.Bool
	var logs logBuffer
	db := openPostgres(t, postgres.Config{
		Logger: slog.New(slog.NewTextHandler(&logs, nil)),
		BeforeConnect: func(context.Context, *pgx.ConnConfig) error {
			if !down.Load() {
				return nil
			}
			return &url.Error{Op: "Get", URL: "https://vault.example/creds?token=hunter", Err: context.DeadlineExceeded}
		},
	})

	down.Store(true)
	eventually(t, func() error {
		_, _ = db.List(t.Context(), store.List{Table: store.Identities, Limit: 1}) // triggers a search for the primary
		if !strings.Contains(logs.String(), "vault.example") {
			return errors.New("the hook's error is not logged")
		}
		return nil
	})
	if strings.Contains(logs.String(), "hunter") {
		t.Errorf("the token was logged:\n%s", logs.String())
	}
}

func TestBeforeConnect_CannotTurnOffTheCheckForAStandby(t *testing.T) {
	t.Parallel()
	config := postgres.Config{URL: testservice.PostgresReplica(t)}
	config.BeforeConnect = func(_ context.Context, to *pgx.ConnConfig) error {
		to.ValidateConnect = nil
		return nil
	}
	_, err := postgres.Open(t.Context(), config)
	wantNotDone(t, err, retrytype.CodeReadOnly)
}

type closingDB interface {
	store.DB
	Close() error
}

// openWith passes config.URL and config.BeforeConnect to a constructor in the way that it expects.
func openWith(t *testing.T, constructor string, config postgres.Config) (closingDB, error) {
	if constructor == "Open" {
		return postgres.Open(t.Context(), config)
	}

	address := config.URL
	config.URL = ""
	if constructor == "NewSQL" {
		return postgres.NewSQL(t.Context(), connect(t, "pgx", address), config)
	}

	parsed, err := pgxpool.ParseConfig(address)
	must(t, err)
	parsed.BeforeConnect, config.BeforeConnect = config.BeforeConnect, nil
	pool, err := pgxpool.NewWithConfig(t.Context(), parsed)
	must(t, err)
	t.Cleanup(pool.Close)
	return postgres.New(t.Context(), pool, config)
}

// eventually calls f until it returns nil.
func eventually(t *testing.T, f func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	for err := f(); err != nil; err = f() {
		if clock.System().Sleep(ctx, 50*time.Millisecond) != nil {
			t.Fatalf("still failing: %v", err)
		}
	}
}

// logBuffer collects the output of a logger. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
