//go:build integration

package drivers

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"go/version"
	"net/netip"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// scanned holds expressions of many types. Each is scanned into every destination of everyDestination.
var scanned = []string{
	`ARRAY['a', 'b,"c"', '', 'NULL']`, `'{}'::text[]`, `ARRAY['a', NULL]`,
	`ARRAY[1, 9007199254740993]`, `ARRAY[[1, 2], [3, 4]]`, `ARRAY[1, 2]::int2[]`, `ARRAY[12.50]`,
	`ARRAY['2026-03-01 20:00:00.123456+09'::timestamptz]`, `ARRAY['\x00ff'::bytea]`,
	`ARRAY['{"cents":5}'::jsonb]`, `ARRAY['6ba7b810-9dad-11d1-80b4-00c04fd430c8'::uuid]`,
	`'[1,5)'::int4range`, `'empty'::int4range`, `'{[1,3),[7,)}'::int4multirange`,
	`tstzrange('2026-03-01+00', NULL)`,
	`'{"cents":9007199254740993}'::jsonb`, `'{"cents":"5"}'::json`, `'["a"]'::jsonb`,
	`'null'::jsonb`, `'5'::jsonb`, `'"a"'::jsonb`, `'<p><Cents>5</Cents></p>'::xml`,
	`'192.0.2.1'::inet`, `'192.0.2.0/24'::cidr`, `'6ba7b810-9dad-11d1-80b4-00c04fd430c8'::uuid`,
	`'a'`, `''`, `'{"cents":5}'::text`, `5`, `5::oid`, `0.1::float4`, `12.50`, `true`,
	`'\x00ff'::bytea`, `''::bytea`, `'1 day'::interval`, `ROW(5)`,
	`'2026-03-01 20:00:00+09'::timestamptz`, `'2026-03-01'::date`,
}

// scannedIfFitting holds expressions with their own destinations. If a NULL does not fit its
// destination, pgx tries its other types in a random order, so no two results need to agree.
var scannedIfFitting = map[string]func() []any{
	`NULL::text[]`: func() []any { return []any{&[]string{"old"}, new(*[]string), new(pgtype.Array[string])} },
	`NULL::jsonb`:  func() []any { return []any{new(price), new(&price{5}), &map[string]any{"old": 1}} },
	`NULL::inet`:   func() []any { return []any{new(netip.Addr), new(*netip.Addr)} },
	`NULL::int`:    func() []any { return []any{new(int64), new(*int64), new(pgxInt), new(scanLog), new(*scanLog)} },

	`'infinity'::timestamptz`: func() []any { return []any{new(time.Time), new(pgxTime), new(string)} },
}

type price struct{ Cents int64 }

// scanLog is a sql.Scanner that records its calls, and rejects NULL.
type scanLog struct{ Calls []string }

func (l *scanLog) Scan(value any) error {
	l.Calls = append(l.Calls, fmt.Sprintf("%T %v", value, value))
	if value == nil {
		return sql.ErrNoRows
	}
	return nil
}

// These types have only one of pgx's own interfaces for scanning.
type (
	pgxInt   struct{ Value pgtype.Int8 }
	pgxFloat struct{ Value pgtype.Float8 }
	pgxText  struct{ Value pgtype.Text }
	pgxTime  struct{ Value pgtype.Timestamptz }
)

func (d *pgxInt) ScanInt64(v pgtype.Int8) error               { d.Value = v; return nil }
func (d *pgxFloat) ScanFloat64(v pgtype.Float8) error         { d.Value = v; return nil }
func (d *pgxText) ScanText(v pgtype.Text) error               { d.Value = v; return nil }
func (d *pgxTime) ScanTimestamptz(v pgtype.Timestamptz) error { d.Value = v; return nil }

// everyDestination returns pointers to zero values, and two destinations that cannot be used.
func everyDestination() []any {
	return []any{
		new([]string), new([]*string), new(*[]string), new([]int64), new([][]int32), new([2]int64),
		new([]float64), new([]time.Time), new([][]byte), new([]price), new([][16]byte), new([]scanLog),
		new(pgtype.Array[string]), new(pgtype.FlatArray[byte]), new(pgtype.PreallocBytes),
		new(pgtype.Range[int32]), new(pgtype.Range[time.Time]), new(pgtype.Multirange[pgtype.Range[int32]]),
		new(price), new(*price), new(map[string]any), new(map[string]int64), new(json.RawMessage),
		new(netip.Addr), new(netip.Prefix), new([16]byte), new(pgxInt), new(pgxFloat), new(pgxText), new(pgxTime),
		new(string), new(int64), new(*int64), new(float64), new(bool), new([]byte), new(any),
		new(time.Time), new(time.Duration), new(sql.NullString), new(scanLog), new(*scanLog),
		nil, (*[]string)(nil),
	}
}

// scanResult is what a destination holds after Scan.
type scanResult struct {
	value  any
	failed bool
}

type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// scanInto scans the value of expression into each of the destinations.
func scanInto(ctx context.Context, t *testing.T, q querier, expression string, destinations []any) (results []scanResult) {
	t.Helper()
	query := "SELECT " + expression + " AS the_column FROM generate_series(1, $1)"
	rows, err := q.QueryContext(ctx, query, len(destinations))
	must(t, err)
	defer func() { _ = rows.Close() }()

	for _, dest := range destinations {
		if !rows.Next() {
			t.Fatalf("%s: a row is missing: %v", expression, rows.Err())
		}
		err := rows.Scan(dest)
		if err != nil && !strings.Contains(err.Error(), "the_column") {
			t.Errorf("%s into %T: the error does not name the column: %v", expression, dest, err)
		}
		results = append(results, scanResult{value: dest, failed: err != nil})
	}
	must(t, rows.Err())
	return results
}

// wantSameScans compares the application's handle with the store's pool wrapper and transaction.
func wantSameScans(t *testing.T, handle *sql.DB, db *postgres.SQL, expression string, destinations func() []any) {
	t.Helper()
	want := scanInto(t.Context(), t, handle, expression, destinations())

	got := map[string][]scanResult{}
	got["Pool"] = scanInto(t.Context(), t, db.Pool(), expression, destinations())
	must(t, db.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx *sql.Tx) error {
		got["the transaction"] = scanInto(ctx, t, tx, expression, destinations())
		got["Pool in the transaction"] = scanInto(ctx, t, db.Pool(), expression, destinations())
		return nil
	}))

	for way, results := range got {
		for i, result := range results {
			if !reflect.DeepEqual(result, want[i]) {
				t.Errorf("%s into %T through %s: got %+v (failed: %t), want %+v (failed: %t)",
					expression, result.value, way, result.value, result.failed, want[i].value, want[i].failed)
			}
		}
	}
}

func TestPool_ScansLikeTheApplicationsHandle(t *testing.T) {
	t.Parallel()
	config := installPostgres(t, postgres.Config{})
	parsed, err := pgx.ParseConfig(config.URL)
	must(t, err)
	opaque := func(conn driver.Conn) driver.Conn { return opaqueConn{conn.(queryingConn)} }

	for name, tt := range map[string]struct {
		handle      *sql.DB
		scansArrays bool // since Go 1.27
	}{
		"pgx":         {openHandle(t, "pgx", config.URL), true},
		"otelsql-pgx": {openHandle(t, "otelsql-pgx", config.URL), true},
		"opaque-pgx":  {sql.OpenDB(wrappingConnector{stdlib.GetConnector(*parsed), opaque}), true},
		"OpenDB2":     {stdlib.OpenDB2(config.URL, stdlib.Options2{}), true},
		"pq":          {openHandle(t, "pq", config.URL), false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			t.Cleanup(func() { _ = tt.handle.Close() })
			db := newSQLStore(t, tt.handle, config)
			for _, expression := range scanned {
				wantSameScans(t, tt.handle, db, expression, everyDestination)
			}
			for expression, destinations := range scannedIfFitting {
				wantSameScans(t, tt.handle, db, expression, destinations)
			}

			var tags []string
			err := db.Pool().QueryRowContext(t.Context(), "SELECT ARRAY['a']").Scan(&tags)
			want := tt.scansArrays && version.Compare(runtime.Version(), "go1.27") >= 0
			if (len(tags) == 1) != want {
				t.Errorf("got %q, %v, want the array to be scanned: %t", tags, err, want)
			}
		})
	}
}

// opaqueConn hides pgx's connection, but passes on its rows.
type opaqueConn struct{ queryingConn }

type queryingConn interface {
	driver.Conn
	driver.ExecerContext
	driver.QueryerContext
	driver.NamedValueChecker
}
