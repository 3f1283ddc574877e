// Package postgres reads what is inserted into tables of a PostgreSQL database, by logical decoding, for a job of
// package stream. The program that inserts knows nothing of it, and writes nothing more.
//
// Promises: each committed row is given, in the order of the commits, under an id of its own, and none that was rolled
// back; the server keeps its log from the job's last checkpoint on; where it did not, that is an error and no gap.
//
// Does not promise: changed and deleted rows, which are passed over; nor a bound for the server's disk, where its log is
// kept while the job stands still (see [Config.Watch]).
//
// Crash points: what was read behind the last checkpoint is given again, with the same ids.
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

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
)

// Row is a row that was inserted. A program that cannot read it, since the table was changed, returns an error from
// Program.Row, and the row waits for a later version; [stream.ErrIgnored] leaves out other tables.
type Row struct {
	Schema, Table string
	// Columns are in PostgreSQL's text form. One that is NULL is not there.
	Columns map[string]string
}

// Source implements [stream.Source]. An event happened when its row was committed, by the server's clock. Its methods
// must not run at the same time.
type Source struct {
	config Config
	// queries and log are connections; the server sends its log on the second.
	queries *pgx.Conn
	log     *pgconn.PgConn
	tables  map[uint32]*pglogrepl.RelationMessage
	// next is behind the last commit that was given whole, and confirmed behind the last that the checkpoint has.
	next, confirmed pglogrepl.LSN
	// begun is the commit whose rows come, and rows is how many came.
	begun       pglogrepl.BeginMessage
	rows        int
	heartbeatAt time.Time
	// renewed is where the slot begins that Renew has made.
	renewed pglogrepl.LSN
}

const (
	// readWait is for how long Read gathers.
	readWait = 100 * time.Millisecond
	// heartbeatInterval is how often a mark is written into the log while nothing comes, so that the job knows the time.
	heartbeatInterval = 10 * time.Second
)

// NewSource returns a source. It connects when the job starts.
func NewSource(config Config) (*Source, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	return &Source{config: config.withDefaults()}, nil
}

// Close ends the connections. The slot stays, and with it the server's log. Seek opens new connections.
func (s *Source) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.log != nil {
		_ = s.log.Close(ctx)
	}
	if s.queries != nil {
		_ = s.queries.Close(ctx)
	}
	s.queries, s.log = nil, nil
}

// Seek implements [stream.Source]. The empty position is where the slot begins, which is made where there is none. A
// position from which on the server has not kept its log is an error with CodePermanent: see Renew.
func (s *Source) Seek(ctx context.Context, at stream.Position) (err error) {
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
		return unavailable("the database does not answer", err)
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
			PluginArgs: []string{"proto_version '1'", "publication_names '" + s.config.Publication + "'", "messages 'true'"},
		})
	}
	if err != nil {
		return unavailable("the server does not send its log", err)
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
		return 0, retryproof.Reject(retryproof.CodeInvalid, "the position is none in a PostgreSQL log", err)
	}
	return lsn, nil
}

// slot finds the slot, and makes it for a job that begins.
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
		return slot, &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodePermanent,
			Message: fmt.Sprintf("the server has not kept its log from %s on for the replication slot %s", s.next, s.config.Slot),
			Hint:    "call Renew, start the job, and recount what was committed since its last checkpoint"}
	}
	return slot, nil
}

// Renew replaces the slot by one that begins now, where the job then goes on. What was committed since its last checkpoint
// and before the call is not given any more: recount it.
func (s *Source) Renew(ctx context.Context) error {
	s.Close()
	return s.config.withConn(ctx, func(conn *pgx.Conn) error {
		if _, err := s.config.inspect(ctx, conn); err != nil { // it may be another database's
			return err
		}
		if err := s.config.terminateReader(ctx, conn); err != nil {
			return err
		}
		if _, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1", s.config.Slot); err != nil {
			return unavailable("the replication slot cannot be dropped", err)
		}
		slot, err := s.config.create(ctx, conn)
		s.renewed = slot.confirmed
		return err
	})
}

// Read implements [stream.Source]. After an error that is not NotDone only Seek helps.
func (s *Source) Read(ctx context.Context, limit int) ([]stream.Event[Row], stream.Position, error) {
	out, err := s.read(ctx, limit)
	if err != nil {
		s.Close()
		// What was received is lost with the connection, so the job has to begin again with its checkpoint.
		return nil, "", &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnavailable, Message: "the server's log was interrupted", Err: err}
	}
	return out, stream.Position(s.next.String()), nil
}

func (s *Source) read(ctx context.Context, limit int) (out []stream.Event[Row], err error) {
	if s.log == nil {
		return nil, errors.New("the source is closed")
	}
	// This is what the checkpoint has, and never more. It also tells the server that somebody is there.
	if err := pglogrepl.SendStandbyStatusUpdate(ctx, s.log, pglogrepl.StandbyStatusUpdate{WALWritePosition: s.confirmed}); err != nil {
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
		s.heartbeatAt = time.Now()
		_, err = s.queries.Exec(ctx, "SELECT pg_logical_emit_message(true, 'retryproof', '')")
	}
	return out, err
}

// take adds the event of a message, if it is one. A commit without rows, such as that of a mark, only tells the time.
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
	table := s.tables[m.RelationID] // the server sends it before the first row, and after a change
	row := Row{Schema: table.Namespace, Table: table.RelationName, Columns: map[string]string{}}
	for i, c := range m.Tuple.Columns {
		if c.DataType == pglogrepl.TupleDataTypeText {
			row.Columns[table.Columns[i].Name] = string(c.Data)
		}
	}
	return row
}

// Confirm implements [stream.Source]: the server may remove its log before the position. The next Read, or Seek, tells it.
func (s *Source) Confirm(_ context.Context, at stream.Position) error {
	confirmed, err := parse(at)
	s.confirmed = max(s.confirmed, confirmed)
	return err
}
