// Package postgres is a change data capture source for package stream. It reads inserted rows
// through PostgreSQL logical decoding and requires no changes to the writing application.
//
// Guarantees: every committed insert is delivered in commit order with a unique ID, and
// rolled-back rows never are. The server retains WAL from the job's last checkpoint; missing WAL
// is an error, never a silent gap.
//
// Limitations: updates and deletes are skipped. WAL accumulates on the server while the job is
// stopped; see [Config.Watch].
//
// Crash points: rows after the last checkpoint are redelivered with the same IDs.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/retrytype"
)

// Row is a row inserted into a table of the PostgreSQL publication. If the job's Program.Row cannot
// decode it, for example after a schema change, it is kept as a dead letter until a later version
// of the program can. Program.Row should return [stream.ErrIgnored] for tables that it does not
// need.
type Row struct {
	Schema, Table string
	// Columns holds values in PostgreSQL's text format. NULL columns are omitted.
	Columns map[string]string
}

// Source implements [stream.Source]: it reads inserted rows from a logical replication slot. The
// event time is the server's commit time. A Source is not safe for concurrent use.
type Source struct {
	config Config

	// queries is a regular connection and log is the replication connection.
	queries *pgx.Conn
	log     *pgconn.PgConn
	tables  map[uint32]*pglogrepl.RelationMessage

	// next is the WAL position after the last fully delivered transaction, and confirmed is the
	// position after the last one that the job has checkpointed.
	next, confirmed pglogrepl.LSN

	// begun is the transaction being received, and rows counts its rows so far.
	begun       pglogrepl.BeginMessage
	rows        int
	heartbeatAt time.Time

	// awaitingHeartbeat is true if the source has written a heartbeat message to the WAL and has
	// received nothing from the server since.
	awaitingHeartbeat bool

	// renewed is the WAL position at which [Source.Renew] recreated the replication slot. Seek may
	// skip ahead to it without reporting lost WAL.
	renewed pglogrepl.LSN
}

const (
	// readWait is how long Read waits to fill a batch.
	readWait = 100 * time.Millisecond
	// heartbeatInterval is how often an idle source writes an empty WAL message, so that the job's
	// event time advances even without inserts.
	heartbeatInterval = 10 * time.Second
)

// NewSource returns a source. It connects when the job starts.
func NewSource(config Config) (*Source, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	return &Source{config: config.withDefaults()}, nil
}

// Close closes the connections. The slot remains and keeps retaining WAL. Seek reconnects.
func (s *Source) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.log != nil {
		_ = s.log.Close(ctx)
	}
	if s.queries != nil {
		_ = s.queries.Close(ctx)
	}
	s.queries, s.log, s.awaitingHeartbeat = nil, nil, false
}

// Seek implements [stream.Source]: it reconnects and starts replication at the WAL position at. The
// empty position is the start of the replication slot, which is created if necessary. If the WAL at
// a position is no longer available, the error has CodePermanent; see [Source.Renew].
func (s *Source) Seek(ctx context.Context, at stream.Position) (err error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	s.Close()
	defer func() {
		if err != nil {
			s.Close()
		}
	}()

	if s.next, err = parse(at); err != nil {
		return err
	}

	config, err := s.config.parseURL()
	if err == nil {
		s.queries, err = pgx.ConnectConfig(ctx, config)
	}
	if err != nil {
		return unavailable("cannot connect to the database", err)
	}

	slot, err := s.slot(ctx)
	if err != nil {
		return err
	}

	s.next = max(s.next, slot.confirmed)
	s.confirmed = s.next
	if err := s.config.terminateReader(ctx, s.queries); err != nil {
		return err
	}

	logging := config.Config.Copy()
	logging.RuntimeParams["replication"] = "database"
	if s.log, err = pgconn.ConnectConfig(ctx, logging); err == nil {
		err = pglogrepl.StartReplication(ctx, s.log, s.config.Slot, s.next, pglogrepl.StartReplicationOptions{
			PluginArgs: []string{
				"proto_version '1'",
				"publication_names '" + s.config.Publication + "'",
				"messages 'true'",
			},
		})
	}

	if err != nil {
		return unavailable("cannot start logical replication", err)
	}

	s.tables, s.rows, s.heartbeatAt = map[uint32]*pglogrepl.RelationMessage{}, 0, time.Time{}
	return nil
}

func parse(at stream.Position) (pglogrepl.LSN, error) {
	if at == "" {
		return 0, nil
	}
	lsn, err := pglogrepl.ParseLSN(string(at))
	if err != nil {
		return 0, retrytype.Reject(retrytype.CodeInvalid,
			"stream/postgres: the position is not a valid LSN", err)
	}
	return lsn, nil
}

// slot returns the replication slot's status, and first creates a missing slot if the job has no
// checkpoint yet. It returns an error if the WAL at the source's position is no longer available.
func (s *Source) slot(ctx context.Context) (Slot, error) {
	slot, err := s.config.inspect(ctx, s.queries)
	if err == nil && slot.Status == "" && s.next == 0 {
		slot, err = s.config.create(ctx, s.queries)
	}
	if err != nil {
		return slot, err
	}

	passed := s.next != 0 && s.next < slot.confirmed && slot.confirmed != s.renewed
	if passed || slot.Status == "" || slot.Status == "lost" || s.next > slot.end {
		return slot, &retrytype.Error{
			Outcome: retrytype.NotDone,
			Code:    retrytype.CodePermanent,
			Message: fmt.Sprintf("WAL from position %s is no longer available for replication slot %s",
				s.next, s.config.Slot),
			Hint: "recreate the slot with Source.Renew, start the stream job, " +
				"and correct its results for the rows committed since its last checkpoint",
		}
	}
	return slot, nil
}

// Renew recreates the replication slot at the current WAL position, where the job then resumes. Use
// it after WAL was lost. Rows committed between the last checkpoint and this call are skipped, so
// the application must recompute the results that they affect.
func (s *Source) Renew(ctx context.Context) error {
	s.Close()
	return s.config.withConn(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := s.config.inspect(ctx, conn); err != nil { // the slot may belong to another database
			return err
		}
		if err := s.config.terminateReader(ctx, conn); err != nil {
			return err
		}
		const drop = `SELECT pg_drop_replication_slot(slot_name)
			FROM pg_replication_slots WHERE slot_name = $1`
		if _, err := conn.Exec(ctx, drop, s.config.Slot); err != nil {
			return unavailable("the replication slot cannot be dropped", err)
		}

		slot, err := s.config.create(ctx, conn)
		s.renewed = slot.confirmed
		return err
	})
}

// Read implements [stream.Source]: it returns up to limit events from the replication stream,
// waiting up to 100 ms for them. After an error, call Seek before reading again.
func (s *Source) Read(ctx context.Context, limit int) ([]stream.Event[Row], stream.Position, error) {
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()

	out, err := s.read(ctx, limit)
	if err != nil {
		s.Close()
		// Received rows are lost with the connection. Unknown makes the job restore its
		// checkpoint.
		return nil, "", &retrytype.Error{
			Outcome: retrytype.Unknown,
			Code:    retrytype.CodeUnavailable,
			Message: "the replication stream was interrupted",
			Err:     err,
		}
	}
	return out, stream.Position(s.next.String()), nil
}

func (s *Source) read(ctx context.Context, limit int) (out []stream.Event[Row], err error) {
	if s.log == nil {
		return nil, errors.New("the source is not connected; call Seek before Read")
	}
	// Never confirm more than the checkpoint contains. The update also serves as a keepalive.
	status := pglogrepl.StandbyStatusUpdate{WALWritePosition: s.confirmed}
	if err := pglogrepl.SendStandbyStatusUpdate(ctx, s.log, status); err != nil {
		return nil, err
	}

	wait, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	for len(out) < limit {
		message, err := s.log.ReceiveMessage(wait)
		if err != nil && wait.Err() != nil {
			break
		}
		if err != nil {
			return nil, err
		}

		s.awaitingHeartbeat = false
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			return nil, pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyData:
			if m.Data[0] != pglogrepl.XLogDataByteID {
				continue
			}
			if out, err = s.take(out, m.Data[1:]); err != nil {
				return nil, err
			}
		}
	}

	if len(out) == 0 && time.Since(s.heartbeatAt) >= heartbeatInterval && ctx.Err() == nil {
		if s.awaitingHeartbeat {
			return nil, errors.New("the last heartbeat written to the WAL did not arrive on the replication connection")
		}
		s.heartbeatAt, s.awaitingHeartbeat = time.Now(), true
		_, err = s.queries.Exec(ctx, "SELECT pg_logical_emit_message(true, 'retryproof', '')")
	}
	return out, err
}

// take decodes one WAL message and, if it is an insert, appends its event to out. A commit without
// rows appends a heartbeat, an event that has only a time.
func (s *Source) take(out []stream.Event[Row], data []byte) ([]stream.Event[Row], error) {
	x, err := pglogrepl.ParseXLogData(data)
	if err != nil {
		return nil, err
	}

	message, err := pglogrepl.Parse(x.WALData)
	if err != nil {
		return nil, err
	}

	switch m := message.(type) {
	case *pglogrepl.RelationMessage:
		s.tables[m.RelationID] = m
	case *pglogrepl.BeginMessage:
		s.begun, s.rows = *m, 0

	case *pglogrepl.InsertMessage:
		id := fmt.Sprintf("%s:%d", s.begun.FinalLSN, s.rows)
		s.rows++
		out = append(out, stream.Event[Row]{ID: id, At: s.begun.CommitTime, Data: s.row(m)})

	case *pglogrepl.CommitMessage:
		s.next = m.TransactionEndLSN
		if s.rows == 0 {
			out = append(out, stream.Event[Row]{At: m.CommitTime})
		}
	}
	return out, nil
}

func (s *Source) row(m *pglogrepl.InsertMessage) Row {
	table := s.tables[m.RelationID] // sent before the first row and after schema changes
	row := Row{Schema: table.Namespace, Table: table.RelationName, Columns: map[string]string{}}
	for i, c := range m.Tuple.Columns {
		if c.DataType == pglogrepl.TupleDataTypeText {
			row.Columns[table.Columns[i].Name] = string(c.Data)
		}
	}
	return row
}

// Confirm implements [stream.Source]: it records that the job has checkpointed everything before
// at. The next Read reports that position to the server, which may then discard earlier WAL.
func (s *Source) Confirm(_ context.Context, at stream.Position) error {
	confirmed, err := parse(at)
	s.confirmed = max(s.confirmed, confirmed)
	return err
}
