package postgres

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Store is a PostgreSQL store for applications that use pgx. It is safe for concurrent use.
type Store struct {
	store.DB
	db      *database
	app     *pgxpool.Pool // runs application transactions; nil in an SQL store
	ownsApp bool
}

var _ store.Transactor[pgx.Tx] = (*Store)(nil)

// database implements store.DB on a private pool. Sharing the application's pool could deadlock
// when all of its connections are in transactions that wait for the store.
type database struct {
	sqltable.DB
	pool     *pgxpool.Pool
	config   Config
	settings settings
	tables   sync.Map // *store.Schema -> *statements

	hiddenRoles atomic.Bool  // see apptx.Config
	unconfirmed atomic.Int64 // Unknown commits that a standby may lack; see awaitReplication
	timeline    atomic.Int64 // highest seen; see pickPrimary
	probing     atomic.Bool  // a probe of all hosts is running
}

// Open connects to config.URL. It is like [New], but creates and owns the application's pool.
func Open(ctx context.Context, config Config) (*Store, error) {
	parsed, err := parseURL(config.URL)
	if err != nil {
		return nil, err
	}
	s, err := open(ctx, parsed.Copy(), config)
	if err != nil {
		return nil, err
	}

	s.db.pickPrimary(parsed)
	s.db.configure(parsed.ConnConfig)
	if s.app, err = pgxpool.NewWithConfig(ctx, parsed); err != nil {
		s.db.pool.Close()
		return nil, withServerMessage(notDone(err))
	}
	s.ownsApp = true
	return s, nil
}

// New returns a store that runs transactions on pool. For other work it opens up to
// [Config.MaxConns] private connections with the same configuration.
//
// New fails if the server is a read replica, if tables are missing and [Config.Migrate] is not set,
// or if [Config.Schema] is the pool's default schema.
func New(ctx context.Context, pool *pgxpool.Pool, config Config) (*Store, error) {
	if pool == nil || config.URL != "" {
		return nil, store.Invalid("postgres: New requires a pool and an empty Config.URL; use Open for a URL")
	}

	schema := config.withDefaults().Schema
	if err := checkSeparateSchema(pool.QueryRow(ctx, isDefaultSchema, schema), schema); err != nil {
		return nil, err
	}

	s, err := open(ctx, pool.Config(), config)
	if err != nil {
		return nil, err
	}
	s.app = pool
	return s, nil
}

func parseURL(url string) (*pgxpool.Config, error) {
	parsed, err := pgxpool.ParseConfig(url)
	if err != nil {
		// The cause is omitted because it can contain the password.
		return nil, store.Invalid("postgres: invalid URL; want postgres://user:password@host:port/database")
	}
	return parsed, nil
}

// isDefaultSchema reports whether unqualified names resolve to schema $1, now or once it exists.
// The default search_path starts with the schema that has the role's name.
const isDefaultSchema = `SELECT coalesce(current_schema() = $1, false)
	OR $1 = current_user AND current_setting('search_path') ~ '^ *"?[$]user'`

func checkSeparateSchema(row pgx.Row, schema string) error {
	var shared bool
	if err := row.Scan(&shared); err != nil || !shared {
		return withServerMessage(notDone(err))
	}
	return &retryproof.Error{
		Outcome: retryproof.NotDone,
		Code:    retryproof.CodeInvalid,
		Message: "postgres: schema " + schema + " is also the application's default schema",
		Hint:    "set a different Config.Schema, or set search_path on your connections",
	}
}

func open(ctx context.Context, parsed *pgxpool.Config, config Config) (*Store, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}

	d := &database{config: config.withDefaults()}
	d.Dialect = dialect(d.config.Schema)
	d.Error = notDone
	d.Start(d.config.Clock.Now())
	if err := d.connect(ctx, parsed); err != nil {
		return nil, withServerMessage(notDone(err))
	}

	s := &Store{db: d}
	s.DB = store.GroupCommit(d, store.GroupConfig{
		Lanes:            d.config.Lanes,
		Max:              d.config.MaxGroup,
		Instance:         &d.Instance,
		WriteSpeculative: d.writeSpeculative,
	})
	if err := s.initialize(ctx); err != nil {
		d.pool.Close()
		return nil, err
	}
	return s, nil
}

func (s *Store) initialize(ctx context.Context) error {
	d := s.db
	if err := d.settings.scan(d.pool.QueryRow(ctx, selectSettings)); err != nil {
		return err
	}
	if err := s.checkTables(ctx); err != nil || d.config.SkipSchemaCheck {
		return err
	}
	return store.LoadID(ctx, d, &d.Instance, d.config.Rand)
}

// connect creates the private pool.
func (d *database) connect(ctx context.Context, parsed *pgxpool.Config) (err error) {
	d.pickPrimary(parsed)
	if !d.config.Pooled {
		if d.config.Pooled, err = behindPooler(ctx, parsed); err != nil {
			return err
		}
	}

	d.configure(parsed.ConnConfig)
	if !d.config.Pooled {
		maps.Copy(parsed.ConnConfig.RuntimeParams, sessionParams)
	}
	parsed.MaxConns, parsed.MinConns, parsed.MinIdleConns = int32(d.config.MaxConns), 0, 0

	d.pool, err = pgxpool.NewWithConfig(ctx, parsed)
	return err
}

func (d *database) configure(config *pgx.ConnConfig) {
	config.OnNotice = chainOnNotice(config.OnNotice)
	if d.config.Pooled {
		config.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
}

// sessionParams are set on private connections. They force index lookups, so that a plan cached
// for an empty table stays good as the table grows. The lock timeout is that of a group commit.
var sessionParams = map[string]string{
	"plan_cache_mode":   "force_generic_plan",
	"enable_seqscan":    "off",
	"enable_bitmapscan": "off",
	"enable_hashjoin":   "off",
	"enable_mergejoin":  "off",
	"jit":               "off",
	"lock_timeout":      fmt.Sprint(store.ShortWait.Milliseconds()),
}

// settings holds the server and role defaults that the store adapts to.
type settings struct {
	role        string
	isolation   store.Isolation
	asyncCommit bool
}

const selectSettings = `SELECT current_setting('role'),
	current_setting('default_transaction_isolation'), current_setting('synchronous_commit') = 'off'`

func (s *settings) scan(row pgx.Row) error {
	var level string
	var async bool
	err := row.Scan(&s.role, &level, &async)

	s.isolation = isolationOf(pgx.TxIsoLevel(level))
	s.asyncCommit = s.asyncCommit || async
	return withServerMessage(notDone(err))
}

// behindPooler detects a pooler by the fake backend process ID that it reports on connect.
func behindPooler(ctx context.Context, pool *pgxpool.Config) (bool, error) {
	config := pool.ConnConfig.Copy()
	config.DefaultQueryExecMode = pgx.QueryExecModeExec
	if pool.BeforeConnect != nil { // It may supply the credentials.
		if err := pool.BeforeConnect(ctx, config); err != nil {
			return false, err
		}
	}

	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return false, err
	}
	defer func() { _ = conn.Close(ctx) }()

	var pid int64
	err = conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid)
	return pid != int64(conn.PgConn().PID()), err
}

// Close closes the connections that the store opened. It does not close a pool passed to [New].
func (s *Store) Close() error {
	s.db.pool.Close()
	if s.ownsApp {
		s.app.Close()
	}
	return nil
}
