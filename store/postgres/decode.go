package postgres

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// decodeRows converts the result of a query to rows of t, which it puts in buffer while that has room.
// It accepts both the binary format and the text format, which statements that were not prepared return.
func decodeRows(t *store.Schema, result pgx.Rows, buffer []store.Value) ([]store.Row, error) {
	width := len(t.Columns)
	var rows []store.Row
	for result.Next() {
		if len(buffer) < width {
			buffer = make([]store.Value, width)
		}
		row := buffer[:width:width]
		buffer = buffer[width:]

		fields := result.FieldDescriptions()
		for i, raw := range result.RawValues() {
			var ok bool
			if row[i], ok = decodeValue(t.Columns[i].Kind, fields[i], raw); !ok {
				return nil, sqltable.Undecodable(t, i)
			}
		}
		rows = append(rows, row)
	}
	return rows, result.Err()
}

// decodeValue converts one column of a result, in the text or binary wire format, to a store value
// of the given kind. A nil raw is NULL. It reports false if the column does not fit that kind.
func decodeValue(kind store.Kind, field pgconn.FieldDescription, raw []byte) (store.Value, bool) {
	text := field.Format == pgx.TextFormatCode
	switch {
	case raw == nil:
		return store.Value{}, true
	case kind == store.Integer && text:
		n, err := strconv.ParseInt(string(raw), 10, 64)
		return store.N(n), err == nil
	case kind == store.Integer && field.DataTypeOID == pgtype.Int8OID && len(raw) == 8:
		return store.N(int64(binary.BigEndian.Uint64(raw))), true
	case kind == store.Blob && field.DataTypeOID == pgtype.ByteaOID:
		ok := true
		if text {
			raw, ok = decodeBytea(raw)
		}
		return store.Value{Kind: kind, Text: string(raw)}, ok
	case kind == store.String:
		return store.S(string(raw)), text || field.DataTypeOID == pgtype.TextOID
	}
	return store.Value{}, false
}

// decodeBytea decodes both text formats that the bytea_output setting can select: hex and escape.
func decodeBytea(text []byte) ([]byte, bool) {
	if digits, ok := bytes.CutPrefix(text, []byte(`\x`)); ok {
		decoded, err := hex.AppendDecode(nil, digits)
		return decoded, err == nil
	}

	decoded := make([]byte, 0, len(text))
	for len(text) > 0 {
		switch {
		case text[0] != '\\':
			decoded, text = append(decoded, text[0]), text[1:]
		case bytes.HasPrefix(text, []byte(`\\`)):
			decoded, text = append(decoded, '\\'), text[2:]
		case len(text) < 4:
			return nil, false
		default:
			octet, err := strconv.ParseUint(string(text[1:4]), 8, 8)
			if err != nil {
				return nil, false
			}
			decoded, text = append(decoded, byte(octet)), text[4:]
		}
	}
	return decoded, true
}
