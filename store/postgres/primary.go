package postgres

import (
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/store/internal/apptx"
)

// primary identifies the most recently promoted server that the store has seen.
type primary struct {
	// cluster is the system identifier. Timelines of different clusters are not comparable.
	cluster string

	// timeline is incremented by every promotion. It is 0 if the server does not expose it.
	timeline int64

	// check is a SELECT that fails with SQLSTATE 22P02 on a replica or on an older timeline. The
	// failure also stops the statements pipelined after it.
	check string

	// enter is check followed by the columns of [enterColumns].
	enter string
}

const (
	currentTimeline = "left(pg_walfile_name(pg_current_wal_lsn()), 8)" // in hexadecimal

	// formerPrimary appears in the server's error when primary.check finds an older timeline.
	formerPrimary = "a former primary"
)

func newPrimary(cluster string, timeline int64) *primary {
	cases := "WHEN pg_is_in_recovery() THEN 'a replica'"
	if timeline > 1 {
		cases += fmt.Sprintf(` WHEN %s < '%08X' COLLATE "C" THEN '%s'`, currentTimeline, timeline, formerPrimary)
	}

	check := "SELECT (CASE " + cases + " ELSE '1' END)::int"
	return &primary{cluster: cluster, timeline: timeline, check: check, enter: check + enterColumns}
}

// identify returns the identity of the server behind conn, or errReplica.
func identify(ctx context.Context, conn *pgconn.PgConn) (*primary, error) {
	anonymous := newPrimary("", 0)
	query := anonymous.check + "; SELECT system_identifier, " + currentTimeline + " FROM pg_control_system()"

	results, err := conn.Exec(ctx, query).ReadAll()
	switch state := apptx.SQLState(err); {
	case state == "22P02":
		return nil, errReplica
	case hasClass(state, "0A", "42", "55000", "XX"): // Some managed services lack these functions.
		return anonymous, nil
	case err != nil:
		return nil, err
	}

	row := results[1].Rows[0]
	timeline, err := strconv.ParseInt(string(row[1]), 16, 64)
	return newPrimary(string(row[0]), timeline), err
}

// requirePrimary rejects a connection to a replica or a former primary. If conn reveals a
// promotion, the connections to the previous primary are dropped.
func (d *database) requirePrimary(ctx context.Context, conn *pgconn.PgConn) error {
	found, err := identify(ctx, conn)
	if err != nil {
		return err
	}

	for {
		known := d.primary.Load()
		if known != nil && known.cluster == found.cluster {
			switch {
			case found.timeline < known.timeline:
				return errFormerPrimary
			case found.timeline == known.timeline:
				return nil
			}
		}

		if d.primary.CompareAndSwap(known, found) {
			if known != nil && d.connected.Load() {
				d.pool.Reset()
				d.monitor.sweep.Request()
			}
			return nil
		}
	}
}
