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
	"flag"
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

	if _, err := db.Pool().ExecContext(ctx, dialect(schema)); err != nil {
		return err
	}
	return demo(ctx, db, dialect, os.Stdout)
}

type database interface {
	store.Transactor[*sql.Tx]
	Pool() *sql.DB
	Close() error
}

// open returns a database with the library's tables, and the value for service.dialect.
func open(ctx context.Context, address string) (database, func(string) string, error) {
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

func forPostgres(query string) string { return query }

var (
	recordset   = regexp.MustCompile(`json_to_recordset\(\$1\) AS (\w+) \(([^)]*)\)`)
	typedColumn = regexp.MustCompile(`(\w+) \w+`)
	sqliteWords = strings.NewReplacer(
		"json_array_elements_text", "json_each",
		"timestamptz", "timestamp",
		"FOR NO KEY UPDATE", "", // a transaction locks the whole database
		"ON CONFLICT", "WHERE true ON CONFLICT", // or SQLite would take ON for part of a join
	)
)

// forSQLite translates the little that SQLite lacks of the service's SQL.
func forSQLite(query string) string {
	if match := recordset.FindStringSubmatch(query); match != nil {
		columns := typedColumn.ReplaceAllString(match[2], "value ->> '$1' AS $1")
		query = strings.Replace(query, match[0], "(SELECT "+columns+" FROM json_each($1)) AS "+match[1], 1)
	}
	return sqliteWords.Replace(query)
}
