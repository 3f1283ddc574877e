package postgres

// Since Go 1.27, pgx's database/sql driver scans arrays, ranges and JSON into Go types by itself. The rows
// of SQL.Pool and of a transaction are copies, so this file does the same for them.

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// scansArrays reports whether handle can scan an array into a slice. Only a query shows that, because
// it depends on the release of Go, on the driver and on any wrapper around the driver.
func scansArrays(ctx context.Context, handle *sql.DB) (bool, error) {
	rows, err := handle.QueryContext(ctx, "SELECT ARRAY[1]")
	if err != nil {
		return false, setupError(err)
	}
	defer func() { _ = rows.Close() }()

	scanned := rows.Next() && rows.Scan(new([]int32)) == nil
	return scanned, setupError(rows.Err())
}

// typeMaps holds values of *pgtype.Map, which are not safe for concurrent use.
var typeMaps = sync.Pool{New: func() any { return pgtype.NewMap() }}

// decodeColumn implements apptx.Decoder with pgx's built-in types. It does not know those that the
// application has registered on its connections.
//
// The type of dest alone decides whether database/sql or pgx converts the value. Trying one after the
// other would turn a JSON null into 0, and could call a sql.Scanner twice.
func decodeColumn(typeName string, value driver.Value, dest any) (decoded bool, err error) {
	target := reflect.ValueOf(dest)
	if dest == nil || target.Kind() == reflect.Pointer && target.IsNil() {
		return true, errors.New("destination pointer is nil")
	}
	if isStandardDestination(target.Type()) {
		return false, nil
	}

	types := typeMaps.Get().(*pgtype.Map)
	defer typeMaps.Put(types)

	var oid uint32 // for an unknown type, such as an array of enums, pgx goes by dest
	if known, ok := types.TypeForName(strings.ToLower(typeName)); ok {
		oid = known.OID
	}
	switch value := value.(type) {
	case nil:
		return true, types.Scan(oid, pgtype.TextFormatCode, nil, dest)
	case string:
		return true, types.Scan(oid, pgtype.TextFormatCode, []byte(value), dest)
	case []byte:
		if oid != pgtype.ByteaOID { // JSON or XML
			return true, types.Scan(oid, pgtype.TextFormatCode, value, dest)
		}
	}

	// The driver has already decoded this value. Unlike a nil buffer, an empty one cannot be taken for NULL.
	raw, err := types.Encode(oid, pgtype.BinaryFormatCode, value, []byte{})
	if err != nil {
		return true, err
	}
	return true, types.Scan(oid, pgtype.BinaryFormatCode, raw, dest)
}

// isStandardDestination reports whether pgx leaves a destination of type t to database/sql.
func isStandardDestination(t reflect.Type) bool {
	if t.Implements(reflect.TypeFor[sql.Scanner]()) {
		return true
	}
	// These can be slices of bytes, as pgtype.FlatArray[byte] is.
	if t.Implements(reflect.TypeFor[pgtype.ArraySetter]()) || t.Implements(reflect.TypeFor[pgtype.BytesScanner]()) {
		return false
	}

	switch t.Kind() {
	case reflect.Pointer:
		return t.Name() == "" && isStandardDestination(t.Elem()) // a named pointer can point to itself
	case reflect.Slice:
		return t.Elem().Kind() == reflect.Uint8
	case reflect.Struct:
		return t.ConvertibleTo(reflect.TypeFor[time.Time]())
	case reflect.Array, reflect.Map:
		return false
	}
	return true
}
