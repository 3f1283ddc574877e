package postgres

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store/internal/apptx"
)

// hostTimeout is the default connect_timeout when the URL lists several hosts. Without one, a host
// that has lost power would block the attempt.
const hostTimeout = 2 * time.Second

// pickPrimary makes new connections accept only the current primary. With several hosts it probes
// all of them first and recognizes a former primary by its timeline, which every promotion
// increments. Connections then live for at most a minute, so a former primary is soon abandoned.
func (d *database) pickPrimary(c *pgxpool.Config) {
	first := c.ConnConfig
	otherHost := func(f *pgconn.FallbackConfig) bool { return f.Host != first.Host || f.Port != first.Port }
	if !slices.ContainsFunc(first.Fallbacks, otherHost) {
		first.ValidateConnect = d.rejectReplica
		return
	}
	first.ValidateConnect = d.rejectFormerPrimary
	if first.ConnectTimeout == 0 {
		first.ConnectTimeout = hostTimeout
	}
	c.MaxConnLifetime = min(c.MaxConnLifetime, time.Minute)
	previous := c.BeforeConnect
	c.BeforeConnect = func(ctx context.Context, to *pgx.ConnConfig) error {
		if previous != nil {
			if err := previous(ctx, to); err != nil {
				return err
			}
		}

		if d.probing.CompareAndSwap(false, true) { // Only one connection waits for dead hosts.
			defer d.probing.Store(false)
			all := to.Copy()
			all.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
				return errors.Join(errNext, d.rejectFormerPrimary(ctx, conn))
			}
			_, _ = pgx.ConnectConfig(ctx, all)
		}
		return nil
	}
}

// errNext makes pgx continue with the next host during a probe.
var errNext = errors.New("postgres: probing next host")

func (d *database) rejectReplica(ctx context.Context, conn *pgconn.PgConn) error {
	replica, err := queryInt(ctx, conn, "SELECT pg_is_in_recovery()::int")
	if err == nil && replica == 1 {
		err = errReplica
	}
	return err
}

// timelineOf selects the server's timeline, or 0 on a replica.
const timelineOf = `SELECT CASE WHEN pg_is_in_recovery() THEN 0
	ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint END`

func (d *database) rejectFormerPrimary(ctx context.Context, conn *pgconn.PgConn) error {
	timeline, err := queryInt(ctx, conn, timelineOf)
	if err != nil {
		return err
	}
	if timeline == 0 {
		return errReplica
	}
	for {
		newest := d.timeline.Load()
		if timeline < newest {
			return errFormerPrimary
		}
		if d.timeline.CompareAndSwap(newest, timeline) {
			return nil
		}
	}
}

func queryInt(ctx context.Context, conn *pgconn.PgConn, sql string) (int64, error) {
	r := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if r.Err != nil {
		return 0, r.Err
	}
	return strconv.ParseInt(string(r.Rows[0][0]), 10, 64)
}

// notReplicated marks a connection whose COMMIT returned before the standby confirmed it.
const notReplicated = "retryproof: not replicated"

// OnNotice detects commits that were not replicated. If the wait for a synchronous standby is
// canceled, PostgreSQL reports success with only a warning, although a failover can lose the commit.
// With this handler, the store reports such a commit as Unknown.
//
// If you use synchronous replication, set it as ConnConfig.OnNotice on the pool that you pass to
// [New] or [NewSQL]. The store's private connections already have it.
func OnNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	if n.Routine == "SyncRepWaitForLSN" { // The message text depends on the locale.
		conn.CustomData()[notReplicated] = true
	}
}

func chainOnNotice(previous pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(conn *pgconn.PgConn, n *pgconn.Notice) {
		OnNotice(conn, n)
		if previous != nil {
			previous(conn, n)
		}
	}
}

// checkReplicated takes the classified result of a COMMIT and downgrades success to Unknown if the commit
// was not replicated. conn is nil for drivers other than pgx.
func (d *database) checkReplicated(conn *pgx.Conn, err error) error {
	var marks map[string]any
	if conn != nil {
		marks = conn.PgConn().CustomData()
	}
	if err == nil && marks[notReplicated] != nil {
		err = &retryproof.Error{
			Outcome: retryproof.Unknown,
			Code:    retryproof.CodeUnknown,
			Message: "postgres: the wait for the synchronous standby was canceled; a failover may lose this commit",
			Hint:    "retry with the same arguments",
		}
	}
	delete(marks, notReplicated)

	if err != nil && retryproof.OutcomeOf(err) == retryproof.Unknown {
		d.unconfirmed.Add(1)
	}
	return err
}

// awaitReplication must precede any read that follows an Unknown commit. That commit may be visible but not
// replicated, so finding its rows proves nothing until a later commit has reached the standby. The
// later commit used here only writes an empty WAL message.
func (d *database) awaitReplication(ctx context.Context, conn *pgxpool.Conn) error {
	seen := d.unconfirmed.Load()
	if seen == 0 {
		return nil
	}
	_, err := conn.Exec(ctx, "SELECT pg_logical_emit_message(true, 'retryproof', '')")
	err = d.checkReplicated(conn.Conn(), classifyCommitError(err))

	// Class 42 means that the function is not available on this server.
	if err != nil && !strings.HasPrefix(apptx.SQLState(err), "42") {
		const message = "postgres: cannot confirm that earlier commits reached the standby"
		return retryproof.Reject(retryproof.CodeUnavailable, message, err)
	}

	d.unconfirmed.CompareAndSwap(seen, 0)
	return nil
}
