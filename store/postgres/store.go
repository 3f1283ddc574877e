// Package postgres keeps rows in PostgreSQL (pgx).
//
// Promises: those of [store.DB]; callers that wait at the same time share commits, each with its
// own verdict; a commit takes one or two round trips; everything works through a transaction
// pooler; a read replica is refused; a unique violation never reaches a caller's transaction.
//
// Does not promise: progress of an operation while another transaction holds a lock that
// it needs: it ends after Config.LockTimeout, and others go on meanwhile. Nor that an answer to
// COMMIT arrives: without one the error is Unknown.
//
// Crash points: before COMMIT nothing is there, after it everything is. A program or
// a connection that ends during COMMIT leaves one or the other; the next read tells.
package postgres

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Store is an open database. Safe for concurrent use.
type Store struct {
	store.DB
	db *database
}

// database has connections of its own, with settings that our statements need: a program that
// holds all of its pool's in transactions could otherwise wait for itself.
type database struct {
	sqltable.DB // for transactions of database/sql
	pool        *pgxpool.Pool
	yours       *pgxpool.Pool // for Transact; nil without one
	config      Config
	tables      sync.Map // of *statements by *store.Schema
	// unsure is above 0 while a standby may lack what was committed: see certain.
	unsure atomic.Int64
	// timeline is the newest that was met: see refuseReplaced.
	timeline atomic.Int64
	looking  atomic.Bool
}

// Open connects to Config.URL; see New.
func Open(ctx context.Context, config Config) (*Store, error) {
	given, err := pgxpool.ParseConfig(config.URL)
	if err != nil {
		return nil, store.Invalid("the database URL cannot be parsed")
	}
	return open(ctx, given, nil, config)
}

// wouldBeAmong asks whether a connection makes its tables in a schema, also once that is there:
// PostgreSQL looks first for one with the role's name.
const wouldBeAmong = `SELECT coalesce(current_schema() = $1, false) OR $1 = current_user AND current_setting('search_path') ~ '^\s*"?\$user'`

// New keeps tables in the database that a pool of yours leads to, on a few connections of its own.
// It refuses a read replica, and a database that lacks something of Config.Tables, unless
// Config.Migrate is set; and a pool that would make its own tables among ours, as PostgreSQL lets a role
// do that is called as Config.Schema.
func New(ctx context.Context, pool *pgxpool.Pool, config Config) (*Store, error) {
	schema, among := config.withDefaults().Schema, false
	if err := pool.QueryRow(ctx, wouldBeAmong, schema).Scan(&among); err != nil {
		return nil, withServerMessage(notDone(err))
	}
	if among {
		return nil, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInvalid, Message: "your tables would be in the schema " + schema + ", too",
			Hint: "set another Config.Schema, or the search_path of your connections"}
	}
	return open(ctx, pool.Config(), pool, config)
}

func open(ctx context.Context, parsed *pgxpool.Config, yours *pgxpool.Pool, config Config) (*Store, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	config = config.withDefaults()
	d := &database{yours: yours}
	d.pickPrimary(parsed)
	if !config.Pooled {
		var err error
		if config.Pooled, err = behindPooler(ctx, parsed.ConnConfig); err != nil {
			return nil, err
		}
	}
	d.config = config
	d.Dialect, d.Error, d.Committed = dialect(config.Schema), notDone, notDone
	d.Start(config.Clock.Now())
	parsed.MaxConns, parsed.MinConns = int32(config.MaxConns), 0
	parsed.ConnConfig.OnNotice = noticing(parsed.ConnConfig.OnNotice)
	if config.Pooled {
		parsed.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	} else {
		maps.Copy(parsed.ConnConfig.RuntimeParams, planning)
	}
	var err error
	if d.pool, err = pgxpool.NewWithConfig(ctx, parsed); err != nil {
		return nil, withServerMessage(notDone(err))
	}
	s := &Store{db: d, DB: store.GroupCommit(d, store.GroupConfig{
		Lanes:            config.Lanes,
		Max:              config.MaxGroup,
		Instance:         &d.Instance,
		WriteSpeculative: d.writeSpeculative,
	})}
	err = s.checkTables(ctx)
	if err == nil && len(config.Tables) > 0 && !config.SkipSchemaCheck {
		err = store.LoadID(ctx, d, &d.Instance, config.Rand)
	}
	if err != nil {
		d.pool.Close()
		return nil, err
	}
	return s, nil
}

// planning keeps the plans of our statements right on empty tables and large ones alike: each row
// by its key. A group must not wait long for a lock; others set their own limit.
var planning = map[string]string{
	"plan_cache_mode": "force_generic_plan", "enable_seqscan": "off", "enable_bitmapscan": "off", "enable_hashjoin": "off",
	"enable_mergejoin": "off", "jit": "off", "lock_timeout": fmt.Sprint(store.ShortWait.Milliseconds()),
}

// behindPooler compares the server process that answers with the one that the
// connection was opened to: a pooler makes that number up.
func behindPooler(ctx context.Context, config *pgx.ConnConfig) (bool, error) {
	config = config.Copy()
	config.DefaultQueryExecMode = pgx.QueryExecModeExec
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return false, withServerMessage(notDone(err))
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	var pid int64
	if err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid); err != nil {
		return false, withServerMessage(notDone(err))
	}
	return pid != int64(conn.PgConn().PID()), nil
}

// Close closes the store's own connections.
func (s *Store) Close() error {
	s.db.pool.Close()
	return nil
}

// Update implements [store.DB].
func (d *database) Update(ctx context.Context, op store.Op) error {
	wait := cmp.Or(op.Wait, d.config.LockTimeout)
	return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) { return d.begin(ctx, wait) })
}

// acquire takes a connection. Nothing was sent when it fails.
func (d *database) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	conn, err := d.pool.Acquire(ctx)
	if err != nil {
		return nil, notDone(fmt.Errorf("no connection to the database: %w", redactError(err)))
	}
	if err := d.certain(ctx, conn); err != nil {
		conn.Release()
		return nil, err
	}
	return conn, nil
}

func (d *database) begin(ctx context.Context, wait time.Duration) (*session, error) {
	conn, err := d.acquire(ctx)
	if err != nil {
		return nil, err
	}
	s := &session{d: d, conn: conn, open: []string{"BEGIN ISOLATION LEVEL READ COMMITTED"}}
	if d.config.Pooled || wait != store.ShortWait {
		s.open = append(s.open, fmt.Sprintf("SET LOCAL lock_timeout = %d", wait.Milliseconds()))
	}
	if d.config.Pooled { // any server may answer
		s.open = append(s.open, primaryOnly)
	}
	return s, nil
}

// primaryOnly fails on a read replica, which a pooler may lead to: with 22P02.
const primaryOnly = "SELECT (CASE WHEN pg_is_in_recovery() THEN 'a replica' ELSE '1' END)::int"

// session is one transaction on a connection of ours.
type session struct {
	d    *database
	conn *pgxpool.Conn
	open []string // what the next trip begins with
	// guessed: the rows were not read, so that updates check their versions.
	guessed bool
}

func (s *session) batch() *pgx.Batch {
	b := &pgx.Batch{}
	for _, statement := range s.open {
		b.Queue(statement)
	}
	s.open = nil
	return b
}

// Read implements store.Session.
func (s *session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	return s.d.read(ctx, s.conn, s.batch(), keys, true)
}

// Write implements store.Session.
func (s *session) Write(ctx context.Context, writes []store.Write) error {
	b := s.batch()
	s.d.queue(b, writes, s.guessed)
	b.Queue("COMMIT")
	err := s.d.confirmed(s.conn.Conn(), classifyCommitError(s.conn.SendBatch(ctx, b).Close()))
	s.Abort(ctx) // rolls back only what is still open
	return err
}

// Abort implements store.Session. Unlike COMMIT it waits for no disk.
func (s *session) Abort(ctx context.Context) {
	if pg := s.conn.Conn().PgConn(); !pg.IsClosed() && pg.TxStatus() != 'I' {
		_, _ = pg.Exec(context.WithoutCancel(ctx), "ROLLBACK").ReadAll()
	}
	s.conn.Release()
}

// writeSpeculative commits writes without reading first; see [store.GroupConfig].
func (d *database) writeSpeculative(ctx context.Context, writes []store.Write) error {
	s, err := d.begin(ctx, store.ShortWait)
	if err != nil {
		return err
	}
	s.guessed = true
	return s.Write(ctx, writes)
}

// Read implements [store.DB].
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) {
		conn, err := d.acquire(ctx)
		if err != nil {
			return nil, err
		}
		defer conn.Release()
		b, last := &pgx.Batch{}, []string(nil)
		if keys[0].Table != keys[len(keys)-1].Table { // each has its statement, which would see a moment of its own
			b.Queue("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
			last = []string{"COMMIT"}
		}
		if d.config.Pooled {
			b.Queue(primaryOnly)
		}
		return d.read(ctx, conn, b, keys, false, last...)
	})
}

// List implements [store.DB].
func (d *database) List(ctx context.Context, l store.List) ([]store.Row, error) {
	conn, err := d.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Release()
	if d.config.Pooled {
		if _, err := conn.Exec(ctx, primaryOnly); err != nil {
			return nil, notDone(err)
		}
	}
	return d.list(ctx, conn, l)
}
