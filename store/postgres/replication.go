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
)

// This file is about the other copies of a database: which one may be written, and what a COMMIT
// means when a synchronous standby has to have it, too.

// hostTimeout bounds the wait for each of several hosts, unless connect_timeout does: one that lost
// its power never answers.
const hostTimeout = 2 * time.Second

// pickPrimary makes every new connection lead to a server that may be written. Of several hosts it
// looks at all before: a primary that was replaced, and runs again or still, is known by its timeline,
// which each promotion raises. Connections live for a minute then, so that it is soon left.
func (d *database) pickPrimary(c *pgxpool.Config) {
	first := c.ConnConfig
	if !slices.ContainsFunc(first.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != first.Host || f.Port != first.Port }) {
		first.ValidateConnect = d.refuseReplica
		return
	}
	first.ValidateConnect = d.refuseReplaced
	if first.ConnectTimeout == 0 {
		first.ConnectTimeout = hostTimeout
	}
	c.MaxConnLifetime = min(c.MaxConnLifetime, time.Minute)
	yours := c.BeforeConnect
	c.BeforeConnect = func(ctx context.Context, to *pgx.ConnConfig) error {
		if yours != nil {
			if err := yours(ctx, to); err != nil {
				return err
			}
		}
		if d.looking.CompareAndSwap(false, true) { // others need not wait for a dead host, too
			defer d.looking.Store(false)
			all := to.Copy()
			all.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
				return errors.Join(errNext, d.refuseReplaced(ctx, conn))
			}
			_, _ = pgx.ConnectConfig(ctx, all)
		}
		return nil
	}
}

var errNext = errors.New("look at the next host, too")

func (d *database) refuseReplica(ctx context.Context, conn *pgconn.PgConn) error {
	replica, err := ask(ctx, conn, "SELECT pg_is_in_recovery()::int")
	if err == nil && replica == 1 {
		err = errReplica
	}
	return err
}

// timelineOf is 0 for a replica.
const timelineOf = "SELECT CASE WHEN pg_is_in_recovery() THEN 0 ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint END"

func (d *database) refuseReplaced(ctx context.Context, conn *pgconn.PgConn) error {
	timeline, err := ask(ctx, conn, timelineOf)
	if err != nil {
		return err
	}
	if timeline == 0 {
		return errReplica
	}
	for {
		newest := d.timeline.Load()
		if timeline < newest {
			return errReplaced
		}
		if d.timeline.CompareAndSwap(newest, timeline) {
			return nil
		}
	}
}

func ask(ctx context.Context, conn *pgconn.PgConn, sql string) (int64, error) {
	r := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if r.Err != nil {
		return 0, r.Err
	}
	return strconv.ParseInt(string(r.Rows[0][0]), 10, 64)
}

// notReplicated marks a connection whose COMMIT ended before the standby had it.
const notReplicated = "retryproof: not replicated"

// OnNotice notes the warning with which PostgreSQL reports success although somebody has cancelled the
// wait for a synchronous standby: a failover may lose that commit, and so it is Unknown. The store's own
// connections have it. Set it as ConnConfig.OnNotice of a pool that you give to [New], if the server
// has synchronous standbys.
func OnNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	if n.Routine == "SyncRepWaitForLSN" { // the message itself is translated
		conn.CustomData()[notReplicated] = true
	}
}

func noticing(yours pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(conn *pgconn.PgConn, n *pgconn.Notice) {
		OnNotice(conn, n)
		if yours != nil {
			yours(conn, n)
		}
	}
}

// confirmed judges a COMMIT: err is what it returned.
func (d *database) confirmed(conn *pgx.Conn, err error) error {
	marks := conn.PgConn().CustomData()
	if err == nil && marks[notReplicated] != nil {
		err = &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown,
			Message: "the wait for the synchronous standby was cancelled: a failover may lose this commit", Hint: "read it back"}
	}
	delete(marks, notReplicated)
	if err != nil && retryproof.OutcomeOf(err) == retryproof.Unknown {
		d.unsure.Add(1)
	}
	return err
}

// certain comes before everything that follows an Unknown commit. What is read back may be there and
// not replicated, so that to find it proves nothing until a later commit has reached the standby:
// this one, which writes nothing but a message in the log that nobody reads.
func (d *database) certain(ctx context.Context, conn *pgxpool.Conn) error {
	seen := d.unsure.Load()
	if seen == 0 {
		return nil
	}
	_, err := conn.Exec(ctx, "SELECT pg_logical_emit_message(true, 'retryproof', '')")
	if err = d.confirmed(conn.Conn(), classifyCommitError(err)); err != nil && !strings.HasPrefix(sqlState(err), "42") { // 42: a server that has no such function
		return retryproof.Reject(retryproof.CodeUnavailable, "it is not known whether the standby has what was committed before", err)
	}
	d.unsure.CompareAndSwap(seen, 0)
	return nil
}
