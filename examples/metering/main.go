// Command metering counts and bills usage; see
// https://github.com/retryproof/retryproof/blob/main/docs/library/metering.md.
//
// The service is request.go, usage.go, billing.go and schema.sql. The other files are stand-ins: this
// one for your program, provider.go for your card provider, and demo.go for your gateway.
package main

import (
	"context"
	"database/sql"
	_ "embed"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"strings"
	_ "time/tzdata" // for images without time zones

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

//go:embed schema.sql
var schema string

func main() {
	address := flag.String("db", ":memory:", "a postgres:// URL, or the path of a SQLite file")
	flag.Parse()
	if err := run(context.Background(), *address); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, address string) error {
	db, dialect, err := open(ctx, address)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	tables, _ := dialect(schema, nil)
	if _, err := db.Pool().ExecContext(ctx, tables); err != nil {
		return err
	}
	return demo(ctx, db, dialect, os.Stdout)
}

type database interface {
	store.Transactor[*sql.Tx]
	Pool() *sql.DB
	Close() error
}

type dialect = func(query string, args []any) (string, []any)

// open returns a database with the library's tables.
func open(ctx context.Context, address string) (database, dialect, error) {
	features := []store.Feature{store.FeatureOperations} // which includes jobs
	if !strings.HasPrefix(address, "postgres://") && !strings.HasPrefix(address, "postgresql://") {
		db, err := sqlite.Open(ctx, sqlite.Config{Path: address, Features: features, Migrate: true})
		return db, forSQLite, err
	}

	pool, err := sql.Open("pgx", address)
	if err != nil {
		return nil, nil, err
	}
	pool.SetMaxOpenConns(16)
	pool.SetMaxIdleConns(16)
	db, err := postgres.NewSQL(ctx, pool, postgres.Config{Features: features, Migrate: true})
	return db, forPostgres, err
}

func forPostgres(query string, args []any) (string, []any) { return query, args }

var (
	unnest      = regexp.MustCompile(`unnest\([^)]*\)\s+AS (\w+) \(([^)]*)\)`)
	sqliteWords = strings.NewReplacer(
		"timestamptz", "timestamp",
		"FOR NO KEY UPDATE", "", // a transaction locks the whole database
		"ON CONFLICT", "WHERE true ON CONFLICT", // or SQLite would take ON for part of a join
	)
)

// forSQLite translates the little that SQLite lacks of the service's SQL. It has no arrays, so the
// arguments of unnest become one JSON array of rows.
func forSQLite(query string, args []any) (string, []any) {
	match := unnest.FindStringSubmatch(query)
	if match == nil {
		return sqliteWords.Replace(query), args
	}

	columns := strings.Split(match[2], ",")
	rows := make([][]any, len(args[0].([]any)))
	for i, name := range columns {
		columns[i] = fmt.Sprintf("value ->> %d AS %s", i, name)
		for j, value := range args[i].([]any) {
			rows[j] = append(rows[j], value)
		}
	}
	encoded, _ := json.Marshal(rows) // strings, numbers and recent times always encode

	table := "(SELECT " + strings.Join(columns, ", ") + " FROM json_each($1)) AS " + match[1]
	return sqliteWords.Replace(strings.Replace(query, match[0], table, 1)), []any{string(encoded)}
}
