package postgres

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sweep"
)

// primary identifies the most recently promoted server that the store has seen.
type primary struct {
	// cluster is PostgreSQL's system identifier, which a primary shares with its standbys. Timelines
	// are comparable only within one cluster. On Neon, it is followed by a colon and [neonBranch].
	cluster string

	// timeline is PostgreSQL's WAL timeline ID, which every promotion increments. It is 0 if the
	// server does not expose it.
	timeline int64

	// check is a SELECT that fails with SQLSTATE 22P02 on a replica or on a server with another
	// timeline. The failure also stops the statements pipelined after it.
	check string

	// enter is the first query of an application transaction that beginScript does not start. It
	// fails unless the server is the current primary. It also sets the transaction's timeouts and
	// tries to take the advisory lock named by TxOptions.Lock; see [enterColumns].
	enter string

	// host is the address at which this primary was found, if the URL lists several hosts. It is nil
	// until a background check has found it.
	host atomic.Pointer[host]
}

const (
	// currentTimeline is an SQL expression for a primary's WAL timeline ID, in hexadecimal.
	currentTimeline = "left(pg_walfile_name(pg_current_wal_lsn()), 8)"

	// neonBranch is an SQL expression for the hexadecimal ID of Neon's storage branch, and NULL on other
	// servers. A restore on Neon changes that ID, but keeps the system identifier and the WAL timeline.
	neonBranch = "nullif(current_setting('neon.timeline_id', true), '')"

	// formerPrimary is the text that identifies a server that is no longer the primary, as opposed to
	// a replica. The query in primary.check fails with this text in its error message if the server's
	// WAL timeline is older than the current primary's.
	formerPrimary = "a former primary"

	// promotedPrimary is the corresponding text for a server with a newer timeline.
	promotedPrimary = "a new primary"
)

// newPrimary describes the primary of a cluster on the given WAL timeline, which every promotion
// increments. It builds the query that fails on a replica, or on a server with another timeline.
func newPrimary(cluster string, timeline int64) *primary {
	cases := "WHEN pg_is_in_recovery() THEN 'a replica'"
	if timeline > 1 {
		cases += fmt.Sprintf(` WHEN %s < '%08X' COLLATE "C" THEN '%s'`, currentTimeline, timeline, formerPrimary)
	}

	// The application's pool or a pooler can reach a new primary before the store has connected to it.
	// Work must not run there until [Store.Lineage] shows that commits may have been lost.
	if timeline > 0 {
		cases += fmt.Sprintf(` WHEN %s <> '%08X' THEN '%s'`, currentTimeline, timeline, promotedPrimary)
	}
	if _, branch, onNeon := strings.Cut(cluster, ":"); onNeon {
		branch = strings.ReplaceAll(branch, "'", "''")
		cases += fmt.Sprintf(` WHEN %s <> '%s' THEN '%s'`, neonBranch, branch, promotedPrimary)
	}

	// Plain SQL cannot raise an error, so the query casts the problem's description to an integer.
	check := "SELECT (CASE " + cases + " ELSE '1' END)::int"
	return &primary{cluster: cluster, timeline: timeline, check: check, enter: check + enterColumns}
}

// server is the identity of a primary or a standby.
type server struct {
	standby  bool
	cluster  string
	timeline int64
	readOnly bool
}

// selectServer is the query for a server's identity: whether it is a standby, its cluster, its
// timeline, and whether it is read-only. It reads a standby's timeline from the control file, which
// needs no privileges.
const selectServer = `SELECT pg_is_in_recovery(), concat_ws(':', system_identifier, ` + neonBranch + `),
	CASE WHEN pg_is_in_recovery()
	THEN (SELECT to_hex(greatest(timeline_id, min_recovery_end_timeline))
		FROM pg_control_checkpoint(), pg_control_recovery())
	ELSE ` + currentTimeline + ` END, ` + isReadOnly + ` FROM pg_control_system()`

const isReadOnly = "current_setting('transaction_read_only')::bool"

// identify returns the identity of the server behind conn.
func identify(ctx context.Context, conn *pgconn.PgConn) (server, error) {
	results, err := conn.Exec(ctx, selectServer).ReadAll()
	if hasClass(apptx.SQLState(err), "0A", "42", "55000", "XX") { // Some managed services lack these functions.
		results, err = conn.Exec(ctx, "SELECT pg_is_in_recovery(), '', '0', "+isReadOnly).ReadAll()
	}
	if err != nil {
		return server{}, err
	}

	// Both queries return one row: whether it is a standby, the cluster's ID, the timeline in hex,
	// and whether it is read-only.
	row := results[0].Rows[0]
	timeline, err := strconv.ParseInt(string(row[2]), 16, 64)
	return server{
		standby:  string(row[0]) == "t",
		cluster:  string(row[1]),
		timeline: timeline,
		readOnly: string(row[3]) == "t",
	}, err
}

// requirePrimary rejects a connection to a replica or a former primary.
func (d *database) requirePrimary(ctx context.Context, conn *pgconn.PgConn) error {
	found, err := identify(ctx, conn)
	if err == nil {
		_, err = d.accept(found)
	}
	return err
}

// followPrimary adopts the server behind conn, on which a call has failed with errFailedOver. If that
// fails, it closes conn, so that the next call tries another connection.
func (d *database) followPrimary(ctx context.Context, conn *pgx.Conn) {
	rollback(ctx, conn)
	if err := d.requirePrimary(ctx, conn.PgConn()); err != nil {
		_ = conn.Close(ctx)
	}
}

// followPrimarySQL is the database/sql counterpart of followPrimary. conn must not be in a transaction.
func (d *database) followPrimarySQL(ctx context.Context, conn *sql.Conn) {
	var found server
	var timeline string
	err := conn.QueryRowContext(ctx, selectServer).Scan(&found.standby, &found.cluster, &timeline, &found.readOnly)
	if err != nil {
		return
	}
	if found.timeline, err = strconv.ParseInt(timeline, 16, 64); err != nil {
		return
	}
	if _, err := d.accept(found); err != nil {
		sweep.Discard(conn)
	}
}

// accept returns the current primary if found is that server, and an error if found is a standby, a
// former primary, or another cluster that is read-only. If found has been newly promoted, it becomes
// the current primary, and the connections to the previous one are dropped.
func (d *database) accept(found server) (*primary, error) {
	if found.standby {
		return nil, errReplica
	}

	// Each promotion increments the timeline. The loop repeats if another goroutine changes
	// d.primary.
	for {
		known := d.primary.Load()
		if known != nil && known.cluster == found.cluster {
			switch {
			case found.timeline < known.timeline:
				return nil, errFormerPrimary
			case found.timeline == known.timeline:
				return known, nil
			}
		}

		// A blue/green switchover leaves the old cluster read-only, and stale DNS can lead back to it.
		// Its rows are out of date, so reading them would look like a loss of commits.
		if known != nil && known.cluster != found.cluster && found.readOnly {
			return nil, errReadOnlyCluster
		}

		if next := newPrimary(found.cluster, found.timeline); d.replacePrimary(known, next) {
			return next, nil
		}
	}
}

// replacePrimary makes next the current primary and drops the connections to the previous one. It
// does nothing and returns false if known is no longer the current primary.
func (d *database) replacePrimary(known, next *primary) bool {
	if !d.primary.CompareAndSwap(known, next) {
		return false
	}
	if known != nil && d.connected.Load() {
		d.pool.Reset()
		d.monitor.sweep.Request()
	}
	return true
}

// detectRewind handles a cluster that has returned to an older WAL timeline, after a restore or
// because the former primary became the leader again. If h is the current primary's host and the
// server found there reports an older timeline, the store accepts that timeline from then on. A
// primary that is merely unreachable never has this effect.
func (d *database) detectRewind(h host, found server) {
	known := d.primary.Load()
	if at, ok := known.seenAt(); ok && at == h && found.cluster == known.cluster && found.timeline < known.timeline {
		d.replacePrimary(known, newPrimary(found.cluster, found.timeline))
	}
}

// seenAt returns the address at which the primary server p was found, or false if p is nil or its
// address is not known yet.
func (p *primary) seenAt() (host, bool) {
	if p == nil || p.host.Load() == nil {
		return host{}, false
	}
	return *p.host.Load(), true
}

// Lineage identifies the history of the database's commits. It combines the primary's system
// identifier, its branch on Neon, its WAL timeline, and the generation of the store's tables, an OID
// that changes when they are recreated.
//
// So it changes in a failover, a point-in-time recovery or the restore of a dump, any of which may
// lose commits. It is empty while the primary or the generation is unknown. If the server hides its
// timeline, as Aurora does, only the restore of a dump changes the lineage.
func (s *Store) Lineage() string {
	p, generation := s.db.primary.Load(), s.db.Generation.Load()
	if p == nil || generation == 0 {
		return ""
	}
	primary := p.cluster + "/" + strconv.FormatInt(p.timeline, 10)
	return core.NewLineage(primary, generation)
}
