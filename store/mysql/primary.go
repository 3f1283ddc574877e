package mysql

import (
	"context"
	"strconv"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A promoted replica may lack commits, and MySQL keeps no history of promotions. But replication needs
// another server_id on each server, which every user can read and which a restart keeps.
//
// So each query and each transaction requires the server_id that the store knows, and no row from a new
// primary is used before the lineage has changed. A check of each new connection would not do: the pool
// is the application's, and a proxy can move a connection that stays open.
//
// On Vitess the store does not see the servers, and so notices no failover.

// readOnly is an SQL expression that is 1 on a replica or a demoted primary, and otherwise 0.
const readOnly = "(@@read_only NOT IN ('0', 'OFF') OR @@innodb_read_only)"

var errFailedOver = retrytype.Reject(retrytype.CodeUnavailable,
	"mysql: the server_id has changed, as in a failover; a retry uses the new server", nil)

// Lineage returns a value that identifies the history of the database's commits. It combines the
// primary's server_id with a random number that is replaced when a restore is recorded. So it changes
// after a failover or a restore, either of which may have lost commits.
//
// It is empty on Vitess, and with Config.SkipSchemaCheck. It is also empty from the load of a dump
// until an operator has recorded the restore.
func (s *Store) Lineage() string {
	// The seal is the row that reveals a loaded dump, and holds that random number. Vitess has none.
	// While the seal is broken, nothing can commit. A caller that got a new lineage could not store it,
	// and its reads would then fail too.
	known := s.db.seal.Load()
	if known == nil || !known.intact {
		return ""
	}
	primary := strconv.FormatInt(s.db.serverID.Load(), 10)
	return core.NewLineage(primary, known.lineage)
}

// wrongServer returns an SQL expression that is 0 on the primary that the store knows, and otherwise 1.
func (d *database) wrongServer() string {
	return "(" + readOnly + " OR @@global.server_id <> " + strconv.FormatInt(d.serverID.Load(), 10) + ")"
}

// onPrimary returns an SQL condition that is true on the primary that the store knows, and raises an
// integer overflow on any other server. Adding it to a query costs no round trip.
func (d *database) onPrimary() string { return "~0 + " + d.wrongServer() + " > 0" }

// followPrimary handles a statement that has found its server to be read-only, or not the primary
// that the store knows. It always returns an error. If the server accepts writes, there was a
// failover: the store adopts it as the primary, so that a retry succeeds.
func (e *executor) followPrimary(ctx context.Context) error {
	rows, err := e.target.QueryContext(ctx, "SELECT "+readOnly+", @@global.server_id")
	if err != nil {
		return notDone(err)
	}
	defer func() { _ = rows.Close() }()
	if !rows.Next() {
		return store.Unavailable(rows.Err())
	}

	var isReadOnly bool
	var serverID int64
	if err := rows.Scan(&isReadOnly, &serverID); err != nil {
		return notDone(err)
	}
	if isReadOnly {
		return errReadOnly
	}

	e.db.serverID.Store(serverID)
	return errFailedOver
}
