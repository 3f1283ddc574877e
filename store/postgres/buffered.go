package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// bufferedRows implements pgx.Rows over a result that has been read completely. Code written for a
// pool may run a statement while it iterates over rows, but a transaction has only one connection.
type bufferedRows struct {
	// tx is the transaction that ran the query, or nil if the query failed before it could use one.
	tx *managedTx

	ctx       context.Context // the query's context
	fields    []pgconn.FieldDescription
	tag       pgconn.CommandTag
	current   [][]byte
	remaining [][][]byte
	err       error
}

// fill reads all of rows into memory and closes it. The values are copied, because pgx reuses their
// buffers.
func (r *bufferedRows) fill(rows pgx.Rows) error {
	defer rows.Close()

	r.fields = slices.Clone(rows.FieldDescriptions())
	for rows.Next() {
		row := slices.Clone(rows.RawValues())
		for i := range row {
			row[i] = bytes.Clone(row[i])
		}
		r.remaining = append(r.remaining, row)
	}
	r.tag = rows.CommandTag()
	return rows.Err()
}

func (r *bufferedRows) Close()                                       { r.current, r.remaining = nil, nil }
func (r *bufferedRows) Err() error                                   { return r.err }
func (r *bufferedRows) CommandTag() pgconn.CommandTag                { return r.tag }
func (r *bufferedRows) FieldDescriptions() []pgconn.FieldDescription { return r.fields }
func (r *bufferedRows) RawValues() [][]byte                          { return r.current }

func (r *bufferedRows) Conn() *pgx.Conn {
	if r.tx == nil {
		return nil
	}
	return r.tx.conn.conn
}

func (r *bufferedRows) TypeMap() *pgtype.Map {
	if r.tx == nil {
		return nil
	}
	return r.Conn().TypeMap()
}

func (r *bufferedRows) Next() bool {
	if r.err != nil || len(r.remaining) == 0 {
		r.Close()
		return false
	}
	r.current, r.remaining = r.remaining[0], r.remaining[1:]
	return true
}

// Scan implements pgx.Rows. As in pgx, a single pgx.RowScanner scans the whole row itself.
func (r *bufferedRows) Scan(dest ...any) error {
	if len(dest) == 1 && r.err == nil {
		if scanner, ok := dest[0].(pgx.RowScanner); ok {
			r.err = scanner.ScanRow(r)
			return r.err
		}
	}
	return r.decode(func(types *pgtype.Map) error { return pgx.ScanRow(types, r.fields, r.current, dest...) })
}

// Values implements pgx.Rows. As in pgx, a value of an unknown type is returned as a string or as
// bytes, depending on its wire format.
func (r *bufferedRows) Values() ([]any, error) {
	values := make([]any, len(r.current))
	err := r.decode(func(types *pgtype.Map) (err error) {
		for i, raw := range r.current {
			oid, format := r.fields[i].DataTypeOID, r.fields[i].Format
			switch known, ok := types.TypeForOID(oid); {
			case raw == nil:
			case ok:
				if values[i], err = known.Codec.DecodeValue(types, oid, format, raw); err != nil {
					return err
				}
			case format == pgx.TextFormatCode:
				values[i] = string(raw)
			default:
				values[i] = raw
			}
		}
		return nil
	})
	return values, err
}

// decode calls f with the connection's type map to decode the current row. It holds the
// transaction's lock, because the map is not safe for concurrent use.
func (r *bufferedRows) decode(f func(*pgtype.Map) error) error {
	if r.err != nil {
		return r.err
	}
	if len(r.current) != len(r.fields) {
		return errors.New("postgres: no current row; call Next first")
	}

	r.err = r.tx.do(r.ctx, func(conn *pgx.Conn) error { return f(conn.TypeMap()) })
	return r.err
}

// firstRow implements pgx.Row by scanning the first row of a result and closing it.
type firstRow struct{ rows pgx.Rows }

func (f firstRow) Scan(dest ...any) error {
	defer f.rows.Close()
	if !f.rows.Next() {
		return cmp.Or(f.rows.Err(), pgx.ErrNoRows)
	}
	return f.rows.Scan(dest...)
}
