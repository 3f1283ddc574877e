package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
)

// Config names what a source reads.
type Config struct {
	// URL is a postgres:// URL or a libpq keyword string of the primary, not of a pooler, with a role that has
	// REPLICATION. Defaults to libpq's environment variables.
	URL string
	// Publication names the tables. It must be there before the slot. Defaults to "retryproof".
	Publication string
	// Slot is the replication slot, which Seek makes where there is none. Each job has its own:
	// who starts ends the connection of who reads it. Defaults to "retryproof".
	Slot string
}

func (c Config) withDefaults() Config {
	c.Publication, c.Slot = cmp.Or(c.Publication, "retryproof"), cmp.Or(c.Slot, "retryproof")
	return c
}

var plainName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	_, err := c.parseURL()
	errs := []error{err}
	for _, name := range []string{c.Publication, c.Slot} {
		if !plainName.MatchString(name) {
			errs = append(errs, fmt.Errorf("stream/postgres: the name %q must have lower-case letters, digits and _, at most 63", name))
		}
	}
	return errors.Join(errs...)
}

// parseURL takes the URL of a pool too, whose settings the server would refuse.
func (c Config) parseURL() (*pgx.ConnConfig, error) {
	pool, err := pgxpool.ParseConfig(c.URL)
	if err != nil { // it may quote the password
		return nil, errors.New("stream/postgres: the database URL cannot be parsed")
	}
	return pool.ConnConfig, nil
}

// Slot is what the server says of a replication slot.
type Slot struct {
	// Status is reserved, extended, unreserved or lost, as in pg_replication_slots.wal_status. Empty where there is no slot.
	Status string
	// Active says that somebody reads it.
	Active bool
	// RetainedBytes is how many bytes of its log the server keeps for the slot.
	RetainedBytes int64
	// RemainingBytes is how many bytes may still be written before the server gives the slot up; -1 for no bound.
	RemainingBytes int64

	confirmed, end pglogrepl.LSN
}

// warnRetainedBytes is from where on a slot is worth a warning: it is also PostgreSQL's default max_wal_size.
const warnRetainedBytes = 1 << 30

// Warning says what is wrong with the slot, and what to do; "" for nothing.
func (s Slot) Warning() string {
	switch {
	case s.Status == "":
		return "there is no replication slot: nothing is kept for the job until it starts"
	case s.Status == "lost":
		return "the server gave the replication slot up: the job has lost events (see Source.Renew)"
	case s.Status != "unreserved" && s.RetainedBytes < warnRetainedBytes:
		return ""
	}
	left := "until its disk is full"
	if s.RemainingBytes >= 0 {
		left = fmt.Sprintf("and gives the slot up after %d MB more", s.RemainingBytes>>20)
	}
	return fmt.Sprintf("the server keeps %d MB of its log for the replication slot, %s: start the job, or drop the slot", s.RetainedBytes>>20, left)
}

// Inspect asks the server for the slot, on a connection of its own. A slot fills the disk when nobody reads it, so ask from
// a process that does not depend on the job.
func (c Config) Inspect(ctx context.Context) (s Slot, err error) {
	err = c.withConn(ctx, func(conn *pgx.Conn) error {
		s, err = c.withDefaults().inspect(ctx, conn)
		return err
	})
	return s, err
}

// Database names the database that URL leads to, the same by whichever address, pooler or role.
func (c Config) Database(ctx context.Context) (name string, err error) {
	err = c.withConn(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT current_database() || ' of cluster ' || system_identifier FROM pg_control_system()", pgx.QueryExecModeExec).Scan(&name)
	})
	return name, err
}

// Watch returns a step for a loop beside the job: it logs the slot's Warning, if there is one.
func (c Config) Watch(log *slog.Logger) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		slot, err := c.Inspect(ctx)
		if warning := slot.Warning(); err == nil && warning != "" {
			log.Warn(warning, "slot", c.withDefaults().Slot)
		}
		return 0, err
	}
}

// Prepare makes what the server lacks for reading the inserts into a table: the publication, for which the role must own
// the table, and the slot. Several processes may call it at once.
func (c Config) Prepare(ctx context.Context, schema, table string) error {
	c = c.withDefaults()
	return c.withConn(ctx, func(conn *pgx.Conn) error {
		if err := c.withLock(ctx, conn, func() error { return c.publish(ctx, conn, schema, table) }); err != nil {
			return err
		}
		return c.withLock(ctx, conn, func() error { // a transaction that has written cannot make a slot
			slot, err := c.inspect(ctx, conn)
			if err == nil && slot.Status == "" {
				_, err = c.create(ctx, conn)
			}
			return err
		})
	})
}

// withLock runs f in a transaction of conn, for one process at a time. A session's lock would stay for good where the URL is
// a pooler's by mistake (case 20).
func (c Config) withLock(ctx context.Context, conn *pgx.Conn, f func() error) error {
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock(hashtext($1))", c.Publication); err != nil {
			return err
		}
		return f()
	})
	if err != nil && retryproof.CodeOf(err) == "" {
		return unavailable("the database does not answer", err)
	}
	return err
}

func (c Config) publish(ctx context.Context, conn *pgx.Conn, schema, table string) error {
	var exists, hasTable bool
	err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1),
		EXISTS (SELECT FROM pg_publication_tables WHERE pubname = $1 AND schemaname = $2 AND tablename = $3)`, c.Publication, schema, table).Scan(&exists, &hasTable)
	statement := "CREATE PUBLICATION %s FOR TABLE %s WITH (publish = 'insert')"
	if exists {
		statement = "ALTER PUBLICATION %s ADD TABLE %s"
	}
	statement = fmt.Sprintf(statement, pgx.Identifier{c.Publication}.Sanitize(), pgx.Identifier{schema, table}.Sanitize())
	if err == nil && !hasTable {
		_, err = conn.Exec(ctx, statement)
	}
	if err != nil {
		return unavailable("the table is not published; its owner can: "+statement, err)
	}
	return nil
}

// withConn calls f with a connection of its own.
func (c Config) withConn(ctx context.Context, f func(*pgx.Conn) error) error {
	config, err := c.parseURL()
	if err != nil {
		return err
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return unavailable("the database does not answer", err)
	}
	defer conn.Close(context.WithoutCancel(ctx)) //nolint:errcheck // it has answered
	return f(conn)
}

func (c Config) inspect(ctx context.Context, conn *pgx.Conn) (s Slot, err error) {
	var confirmed, end int64
	var other string
	err = conn.QueryRow(ctx, `SELECT coalesce(wal_status, ''), coalesce(active, false), coalesce(safe_wal_size, -1),
			coalesce(here - restart_lsn, 0)::bigint, coalesce(confirmed_flush_lsn - '0/0', 0)::bigint, (here - '0/0')::bigint,
			coalesce(nullif(database, current_database()), '')
		FROM pg_current_wal_insert_lsn() here LEFT JOIN pg_replication_slots ON slot_name = $1`, pgx.QueryExecModeExec, c.Slot).
		Scan(&s.Status, &s.Active, &s.RemainingBytes, &s.RetainedBytes, &confirmed, &end, &other)
	s.confirmed, s.end = pglogrepl.LSN(confirmed), pglogrepl.LSN(end)
	if err != nil {
		return Slot{}, unavailable("the replication slot cannot be looked at", err)
	}
	if other != "" { // names of slots are those of a whole server: to go on would end its reader's connection
		return Slot{}, unavailable("the replication slot "+c.Slot+" belongs to the database "+other+" of this server", nil)
	}
	return s, nil
}

// create makes the slot. Without the publication it could never be read: the server looks for it as of the row's commit.
func (c Config) create(ctx context.Context, conn *pgx.Conn) (Slot, error) {
	var exists bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1)", c.Publication).Scan(&exists)
	if err == nil && !exists {
		return Slot{}, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodePermanent, Message: "there is no publication " + c.Publication,
			Hint: "CREATE PUBLICATION " + c.Publication + " FOR TABLE … WITH (publish = 'insert')"}
	}
	if err == nil {
		_, err = conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, 'pgoutput')", c.Slot)
	}
	if err != nil {
		return Slot{}, unavailable("the replication slot cannot be made; it needs wal_level = logical and a role with REPLICATION", err)
	}
	return c.inspect(ctx, conn)
}

// terminateReader ends the connection of whoever reads the slot: the job has been taken over, and the process that had it may hang.
func (c Config) terminateReader(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_name = $1 AND active", c.Slot)
	if err != nil {
		return unavailable("another process reads the replication slot, as a role that this one may not end", err)
	}
	return nil
}

func unavailable(message string, err error) error {
	return retryproof.Reject(retryproof.CodeUnavailable, message, err)
}
