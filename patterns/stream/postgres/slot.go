package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/retrytype"
)

const (
	// connectTimeout is the default connect_timeout per host.
	connectTimeout = 5 * time.Second
	// setupTimeout limits connecting and the queries that follow. It is long because creating a
	// replication slot waits for open transactions.
	setupTimeout = time.Minute
	// silenceTimeout limits one Source.Read, so that a connection to an unresponsive server fails
	// instead of hanging.
	silenceTimeout = 10 * time.Second
)

// Config selects the database, publication and replication slot of a [Source].
type Config struct {
	// URL is a postgres:// URL or libpq connection string. It must point to the primary, not to a
	// pooler, and use a role with REPLICATION. Defaults to libpq's environment variables.
	URL string
	// Publication names the PostgreSQL publication that lists the tables to read. It must exist
	// before the replication slot is created. Defaults to "retryproof".
	Publication string
	// Slot is the replication slot, which Seek creates if necessary. Use one per job, because a
	// starting source disconnects the slot's current reader. Defaults to "retryproof".
	Slot string
}

func (c Config) withDefaults() Config {
	c.Publication, c.Slot = cmp.Or(c.Publication, "retryproof"), cmp.Or(c.Slot, "retryproof")
	return c
}

var plainName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// Validate reports all problems with the configuration.
func (c Config) Validate() error {
	c = c.withDefaults()
	_, err := c.parseURL()
	errs := []error{err}
	for _, name := range []string{c.Publication, c.Slot} {
		if !plainName.MatchString(name) {
			errs = append(errs, fmt.Errorf(
				"stream/postgres: publication or slot name %q must be 1 to 63 lowercase letters, digits or underscores",
				name))
		}
	}
	return errors.Join(errs...)
}

// parseURL parses URL and strips pgxpool settings, which the server would reject.
func (c Config) parseURL() (*pgx.ConnConfig, error) {
	pool, err := pgxpool.ParseConfig(c.URL)
	if err != nil { // omitted because it may contain the password
		return nil, errors.New("stream/postgres: the database URL cannot be parsed")
	}

	config := pool.ConnConfig
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, connectTimeout)
	if config.ValidateConnect == nil { // The URL may list a standby first.
		config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsPrimary
	}
	return config, nil
}

// Slot is the status of a replication slot.
type Slot struct {
	// Status is pg_replication_slots.wal_status: reserved, extended, unreserved or lost. It is
	// empty if the slot does not exist.
	Status string
	// Active is true while a reader is connected.
	Active bool
	// RetainedBytes is the amount of WAL that the server retains for the slot.
	RetainedBytes int64
	// RemainingBytes is how much more WAL can be written before the slot is invalidated, or -1 if
	// there is no limit.
	RemainingBytes int64

	confirmed, end pglogrepl.LSN
}

// warnRetainedBytes is the amount of WAL retained for a replication slot at which [Slot.Warning]
// reports a problem. It equals PostgreSQL's default max_wal_size.
const warnRetainedBytes = 1 << 30

// Warning describes a problem with the slot and how to fix it, or returns "".
func (s Slot) Warning() string {
	switch {
	case s.Status == "":
		return "the replication slot does not exist; no WAL is retained until the stream job starts and creates it"
	case s.Status == "lost":
		return "the replication slot was invalidated and the job has lost events; recreate the slot with Source.Renew"
	case s.Status != "unreserved" && s.RetainedBytes < warnRetainedBytes:
		return ""
	}

	left := "can fill the database server's disk"
	if s.RemainingBytes >= 0 {
		left = fmt.Sprintf("will be invalidated after %d MB more WAL is written", s.RemainingBytes>>20)
	}

	return fmt.Sprintf(
		"the replication slot retains %d MB of WAL and %s; start the job or drop the slot",
		s.RetainedBytes>>20, left)
}

// Inspect queries the replication slot's status on a new connection. A slot that is not being read
// retains WAL and can fill the disk, so monitor it from a process that does not depend on the
// stream job.
func (c Config) Inspect(ctx context.Context) (s Slot, err error) {
	err = c.withConn(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		s, err = c.withDefaults().inspect(ctx, conn)
		return err
	})
	return s, err
}

// Database returns an identifier of the database that URL connects to: its name and its cluster's
// system identifier. It does not depend on the address, pooler or role in URL.
func (c Config) Database(ctx context.Context) (name string, err error) {
	err = c.withConn(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(
			ctx,
			"SELECT current_database() || ' of cluster ' || system_identifier FROM pg_control_system()",
			pgx.QueryExecModeExec,
		).Scan(&name)
	})
	return name, err
}

// Watch returns a function to call periodically from a background task. Each call inspects the
// replication slot and logs its [Slot.Warning], if there is one.
func (c Config) Watch(log *slog.Logger) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		slot, err := c.Inspect(ctx)
		if warning := slot.Warning(); err == nil && warning != "" {
			log.Warn(warning, "slot", c.withDefaults().Slot)
		}
		return 0, err
	}
}

// Prepare creates the publication and slot needed to read inserts into a table, if they are
// missing. The role must own the table to publish it. Several processes may call Prepare
// concurrently.
func (c Config) Prepare(ctx context.Context, schema, table string) error {
	c = c.withDefaults()
	return c.withConn(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if err := c.withLock(ctx, conn, func() error { return c.publish(ctx, conn, schema, table) }); err != nil {
			return err
		}
		return c.withLock(ctx, conn, func() error { // a transaction with writes cannot create a slot
			slot, err := c.inspect(ctx, conn)
			if err == nil && slot.Status == "" {
				_, err = c.create(ctx, conn)
			}
			return err
		})
	})
}

// withLock runs f under a transaction-level advisory lock. A session-level lock would leak if URL
// pointed to a pooler by mistake.
func (c Config) withLock(ctx context.Context, conn *pgx.Conn, f func() error) error {
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock(hashtext($1))", c.Publication); err != nil {
			return err
		}
		return f()
	})
	if err != nil && retrytype.CodeOf(err) == "" {
		return unavailable("the transaction that locks the PostgreSQL publication during setup failed", err)
	}
	return err
}

func (c Config) publish(ctx context.Context, conn *pgx.Conn, schema, table string) error {
	var exists, hasTable bool
	err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1),
		EXISTS (SELECT FROM pg_publication_tables WHERE pubname = $1 AND schemaname = $2 AND tablename = $3)`,
		c.Publication, schema, table).Scan(
		&exists,
		&hasTable,
	)

	statement := "CREATE PUBLICATION %s FOR TABLE %s WITH (publish = 'insert')"
	if exists {
		statement = "ALTER PUBLICATION %s ADD TABLE %s"
	}

	statement = fmt.Sprintf(statement,
		pgx.Identifier{c.Publication}.Sanitize(), pgx.Identifier{schema, table}.Sanitize())
	if err == nil && !hasTable {
		_, err = conn.Exec(ctx, statement)
	}
	if err != nil {
		return unavailable("cannot add the table to the publication; run this as the table's owner: "+statement, err)
	}
	return nil
}

// withConn calls f with a new connection.
func (c Config) withConn(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	config, err := c.parseURL()
	if err != nil {
		return err
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return unavailable("cannot connect to the database", err)
	}
	defer conn.Close(ctx) //nolint:errcheck // f has already finished
	return f(ctx, conn)
}

func (c Config) inspect(ctx context.Context, conn *pgx.Conn) (s Slot, err error) {
	var confirmed, end int64
	var other string
	err = conn.QueryRow(ctx, `SELECT coalesce(wal_status, ''), coalesce(active, false), coalesce(safe_wal_size, -1),
			coalesce(here - restart_lsn, 0)::bigint, coalesce(confirmed_flush_lsn - '0/0', 0)::bigint, (here - '0/0')::bigint,
			coalesce(nullif(database, current_database()), '')
		FROM pg_current_wal_insert_lsn() here LEFT JOIN pg_replication_slots ON slot_name = $1`,
		pgx.QueryExecModeExec, c.Slot).
		Scan(&s.Status, &s.Active, &s.RemainingBytes, &s.RetainedBytes, &confirmed, &end, &other)

	s.confirmed, s.end = pglogrepl.LSN(confirmed), pglogrepl.LSN(end)
	if err != nil {
		return Slot{}, unavailable("cannot query the replication slot", err)
	}
	if other != "" { // slot names are cluster-wide; do not disconnect another database's reader
		return Slot{}, unavailable(
			"the replication slot "+c.Slot+" belongs to the database "+other+" of this server; use another slot name",
			nil,
		)
	}
	return s, nil
}

// create creates the replication slot. The publication must exist first, because PostgreSQL decodes
// each row with the publication as it was when that row was committed.
func (c Config) create(ctx context.Context, conn *pgx.Conn) (Slot, error) {
	var exists bool
	err := conn.QueryRow(
		ctx,
		"SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1)",
		c.Publication,
	).Scan(&exists)
	if err == nil && !exists {
		return Slot{}, &retrytype.Error{
			Outcome: retrytype.NotDone,
			Code:    retrytype.CodePermanent,
			Message: "missing PostgreSQL publication " + c.Publication,
			Hint:    "CREATE PUBLICATION " + c.Publication + " FOR TABLE … WITH (publish = 'insert')",
		}
	}

	if err == nil {
		_, err = conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, 'pgoutput')", c.Slot)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return Slot{}, unavailable("creating the replication slot timed out; it waits for all open transactions on the server", err)
	}
	if err != nil {
		return Slot{}, unavailable(
			"cannot create the replication slot; check wal_level = logical and the REPLICATION role attribute",
			err)
	}
	return c.inspect(ctx, conn)
}

// terminateReader disconnects the replication slot's current reader, which may be a hung process
// from which this one has taken over the job.
func (c Config) terminateReader(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(
		ctx,
		"SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_name = $1 AND active",
		c.Slot,
	)
	if err != nil {
		return unavailable(
			"cannot disconnect the current reader of the replication slot; connect with the same database role as that reader",
			err)
	}
	return nil
}

func unavailable(message string, err error) error {
	return retrytype.Reject(retrytype.CodeUnavailable, message, err)
}
