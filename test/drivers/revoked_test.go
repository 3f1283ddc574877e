//go:build integration

package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// vault imitates Vault's database secrets engine: each user has separate grants, and is dropped while
// its connections are open. The application's table is in the schema shop.
type vault struct {
	t         *testing.T
	url       string
	superuser *sql.DB
	user      atomic.Value // the name of the latest user

	role       string        // if set, this permanent role has the grants, and each connection switches to it
	tenantRole string        // if set, the application switches to this role before it writes
	lifetime   time.Duration // of a connection; zero keeps the defaults
}

func newVault(t *testing.T, setups ...func(*vault)) *vault {
	owner := testservice.FreshPostgres(t)
	installPostgres(t, postgres.Config{URL: owner, Schema: "retryproof"})
	runStatement(t, owner, "CREATE SCHEMA shop; CREATE TABLE shop.effects (kind text, id text)")

	admin := testservice.PostgresAdmin(t, owner)
	v := &vault{t: t, url: owner, superuser: connect(t, "pgx", admin)}
	for _, setup := range setups {
		setup(v)
	}
	v.createUser()
	t.Cleanup(func() { v.dropUser(v.user.Load()) })
	return v
}

func (v *vault) exec(format string, args ...any) {
	v.t.Helper()
	_, err := v.superuser.ExecContext(context.WithoutCancel(v.t.Context()), fmt.Sprintf(format, args...))
	must(v.t, err)
}

func (v *vault) createUser() {
	name := uniqueName()
	v.exec("CREATE ROLE %[1]s LOGIN PASSWORD '%[1]s'; ALTER ROLE %[1]s SET search_path = shop", name)
	if v.role == "" {
		v.grantTables(name)
	} else {
		v.exec("GRANT %s TO %s", v.role, name)
	}
	v.user.Store(name)
}

func (v *vault) grantTables(role string) {
	v.exec(`GRANT USAGE ON SCHEMA retryproof, shop TO %[1]s;
		GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA retryproof, shop TO %[1]s`, role)
}

// poolURL returns the URL for a pgx pool. database/sql would send its extra parameter to the server.
func (v *vault) poolURL() string {
	if v.lifetime == 0 {
		return v.url
	}
	return v.url + "&pool_max_conn_lifetime=" + v.lifetime.String()
}

func (v *vault) dropUser(name any) { v.exec("DROP OWNED BY %[1]s; DROP ROLE %[1]s", name) }

func (v *vault) rotate() {
	old := v.user.Load()
	v.createUser()
	v.dropUser(old)
}

func (v *vault) login(_ context.Context, config *pgx.ConnConfig) error {
	config.User = v.user.Load().(string)
	config.Password = config.User
	return nil
}

// vaultApp is a store with default pools, whose users come from the vault.
type vaultApp[Tx any] struct {
	*vault
	db  store.Transactor[Tx]
	run func(ctx context.Context, statement string, args ...any) error // joins the transaction in ctx
}

func (a vaultApp[Tx]) record(ctx context.Context, kind, id string) error {
	if a.tenantRole != "" {
		if err := a.run(ctx, "SET LOCAL ROLE "+a.tenantRole); err != nil {
			return err
		}
	}
	return a.run(ctx, "INSERT INTO effects VALUES ($1, $2)", kind, id)
}

func (a vaultApp[Tx]) transact(f func(context.Context) error) error {
	return a.db.Transact(a.t.Context(), store.TxOptions{}, func(ctx context.Context, _ Tx) error { return f(ctx) })
}

func onlyError[T any](exec func(context.Context, string, ...any) (T, error)) func(context.Context, string, ...any) error {
	return func(ctx context.Context, statement string, args ...any) error {
		_, err := exec(ctx, statement, args...)
		return err
	}
}

// eachConstructor takes the two instances of one generic test.
func eachConstructor(
	t *testing.T, withPgx func(*testing.T, vaultApp[pgx.Tx]), withSQL func(*testing.T, vaultApp[*sql.Tx]), setups ...func(*vault),
) {
	t.Run("Open", func(t *testing.T) {
		t.Parallel()
		v := newVault(t, setups...)
		db, err := postgres.Open(t.Context(), postgres.Config{URL: v.poolURL(), BeforeConnect: v.login})
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		withPgx(t, vaultApp[pgx.Tx]{v, db, onlyError(db.Pool().Exec)})
	})

	t.Run("New", func(t *testing.T) {
		t.Parallel()
		v := newVault(t, setups...)
		config, err := pgxpool.ParseConfig(v.poolURL())
		must(t, err)
		config.BeforeConnect = v.login
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		must(t, err)
		t.Cleanup(pool.Close)

		db, err := postgres.New(t.Context(), pool, postgres.Config{})
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		withPgx(t, vaultApp[pgx.Tx]{v, db, onlyError(db.Pool().Exec)})
	})

	t.Run("NewSQL", func(t *testing.T) {
		t.Parallel()
		v := newVault(t, setups...)
		config, err := pgx.ParseConfig(v.url)
		must(t, err)
		handle := stdlib.OpenDB(*config, stdlib.OptionBeforeConnect(v.login))
		t.Cleanup(func() { _ = handle.Close() })

		storeConfig := postgres.Config{BeforeConnect: v.login}
		if v.lifetime > 0 {
			handle.SetConnMaxLifetime(v.lifetime)
			storeConfig.URL = v.poolURL()
		}
		db := newSQLStore(t, handle, storeConfig)
		withSQL(t, vaultApp[*sql.Tx]{v, db, onlyError(db.Pool().ExecContext)})
	})
}

func TestDroppedUser_WorkGoesOn(t *testing.T) {
	t.Parallel()
	eachConstructor(t, workGoesOn, workGoesOn)
}

func workGoesOn[Tx any](t *testing.T, app vaultApp[Tx]) {
	client, err := retryproof.New(app.db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	job, err := retryproof.DefineJob(client, "email", func(ctx context.Context, id string) error {
		return app.record(ctx, "job", id)
	})
	must(t, err)
	must(t, client.Subscribe("books", func(ctx context.Context, _ Tx, m retryproof.Message) error {
		return app.record(ctx, "event", string(m.Body))
	}))

	var sent atomic.Int64
	dropped, markDropped := context.WithCancel(t.Context())
	defer markDropped()
	payout, err := retryproof.Define(client, "payout", retryproof.Operation[Tx, string, string, string]{
		Repeat: retryproof.Never(),
		Call: func(_ context.Context, key, _ string) (string, error) {
			sent.Add(1)
			<-dropped.Done()
			return key, nil
		},
		Commit: func(ctx context.Context, tx Tx, id, _ string) (string, error) {
			if _, err := job.Start(ctx, tx, id); err != nil {
				return "", err
			}
			if err := client.Publish(ctx, tx, retryproof.Event{Type: "paid", Body: []byte(id)}); err != nil {
				return "", err
			}
			return id, app.record(ctx, "payout", id)
		},
	})
	must(t, err)
	pay := func(n int) error {
		id := fmt.Sprint(n)
		_, err := payout.Do(t.Context(), retryproof.Scope{Key: retryproof.Key(id)}, id)
		return err
	}

	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(t.Context()) })
	t.Cleanup(running.Wait)

	// The user is dropped during these calls, and their clients never retry.
	const inFlight, total = 8, 16
	must(t, app.record(t.Context(), "opens a connection", ""))
	for n := range inFlight {
		running.Go(func() {
			for dropped.Err() == nil { // on a busy machine, a request can time out before its call
				_ = pay(n)
			}
		})
	}
	eventually(t, func() error {
		if sent.Load() < inFlight {
			return errors.New("the calls have not begun")
		}
		return nil
	})
	app.rotate()
	markDropped()

	for n := inFlight; n < total; n++ {
		eventually(t, func() error { return pay(n) })
	}
	const effects = "SELECT 1 FROM shop.effects WHERE id <> '' HAVING count(DISTINCT (kind, id)) = %d"
	awaitRow(t, app.superuser, fmt.Sprintf(effects, 3*total))

	doubled := query(t, app.superuser, "SELECT kind, id FROM shop.effects WHERE kind <> 'job' GROUP BY 1, 2 HAVING count(*) > 1")
	if doubled != nil || sent.Load() != total {
		t.Errorf("sent %d payouts and doubled %v, want %d and none", sent.Load(), doubled, total)
	}
}

// Without Run and without a key, the application's own statement is the only one that fails.
func TestDroppedUser_IsNoticedInTheApplicationsSchema(t *testing.T) {
	t.Parallel()
	eachConstructor(t, noticedInOwnSchema, noticedInOwnSchema)
}

func noticedInOwnSchema[Tx any](t *testing.T, app vaultApp[Tx]) {
	returnsCause := func(ctx context.Context) error { return app.record(ctx, "order", "1") }
	hidesCause := func(ctx context.Context) error {
		if returnsCause(ctx) != nil {
			return errors.New("the order could not be saved")
		}
		return nil
	}

	for _, handler := range []func(context.Context) error{hidesCause, returnsCause} {
		eventually(t, func() error { return app.transact(handler) })
		app.rotate()
		eventually(t, func() error { return app.transact(handler) })
	}
}

// While two users overlap, the store's private connections can move to the new user before the
// application's do. In a worker, only its jobs' own statements then fail.
func TestDroppedUser_IsNoticedByAJob(t *testing.T) {
	t.Parallel()
	v := newVault(t)
	config, err := pgx.ParseConfig(v.url)
	must(t, err)
	handle := stdlib.OpenDB(*config, stdlib.OptionBeforeConnect(v.login))
	t.Cleanup(func() { _ = handle.Close() })
	db := newSQLStore(t, handle, postgres.Config{URL: testservice.AsRole(t, v.url, testservice.AppRole)})

	client, err := retryproof.New(db, retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	job, err := retryproof.DefineJob(client, "email", func(ctx context.Context, id string) error {
		_, err := handle.ExecContext(ctx, "INSERT INTO effects VALUES ('job', $1)", id)
		return err
	})
	must(t, err)
	eventually(t, func() error {
		return client.Transact(t.Context(), func(ctx context.Context, tx *sql.Tx) error {
			_, err := job.Start(ctx, tx, "1")
			return err
		})
	})
	v.rotate()

	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(t.Context()) })
	t.Cleanup(running.Wait)
	awaitRow(t, v.superuser, "SELECT 1 FROM shop.effects")
}

func TestApplicationError_CostsNoConnection(t *testing.T) {
	t.Parallel()
	eachConstructor(t, costsNoConnection, costsNoConnection)
}

func costsNoConnection[Tx any](t *testing.T, app vaultApp[Tx]) {
	app.exec(`ALTER TABLE shop.effects ENABLE ROW LEVEL SECURITY;
		CREATE POLICY allowed ON shop.effects USING (kind <> 'denied')`)

	for _, mistake := range []string{"SELEC 1", "SELECT FROM missing", "INSERT INTO effects VALUES ('denied')"} {
		// On a busy machine, a ping can time out.
		eventually(t, func() error {
			// A prepared statement lasts as long as its connection, even after a rollback.
			marker := uniqueName()
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			err := app.db.Transact(ctx, store.TxOptions{}, func(ctx context.Context, _ Tx) error {
				defer leave() // the ping must not depend on the client
				must(t, app.run(ctx, "PREPARE "+marker+" AS SELECT 1"))
				return app.run(ctx, mistake)
			})
			if err == nil {
				t.Fatalf("%s succeeded", mistake)
			}
			return app.run(t.Context(), "EXECUTE "+marker)
		})
	}
}

func TestMissingGrant_IsNamedUntilItIsGranted(t *testing.T) {
	t.Parallel()
	eachConstructor(t, namedUntilGranted, namedUntilGranted)
}

func namedUntilGranted[Tx any](t *testing.T, app vaultApp[Tx]) {
	client, err := retryproof.New(app.db, retryproof.Config{Service: "shop"})
	must(t, err)
	order := func(key retryproof.Key) error {
		scope := retryproof.Scope{Endpoint: "order", Key: key}
		_, err := retryproof.Once(t.Context(), client, scope, "", func(ctx context.Context, _ Tx) (string, error) {
			return "", app.record(ctx, "order", string(key))
		})
		return err
	}
	eventually(t, func() error { return order("before") })

	app.exec("REVOKE SELECT ON ALL TABLES IN SCHEMA retryproof FROM %s", app.user.Load())
	for range 3 {
		wantMisconfigured(t, order("after"), "permission denied for table", "GRANT")
	}
	app.exec("GRANT SELECT ON ALL TABLES IN SCHEMA retryproof TO %s", app.user.Load())
	eventually(t, func() error { return order("after") })
}
