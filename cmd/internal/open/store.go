// Package open selects and opens a database driver by URL. Register new drivers here.
package open

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/dynamodb"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// OpenedStore is an open database connection.
type OpenedStore struct {
	DB    store.DB
	Close func() error
	// Kind is "sqlite", "postgres", "mysql", "dynamodb" or "memory".
	Kind string
}

// SchemaMode selects what [Store] does if the database lacks some of the required tables.
type SchemaMode int

const (
	// RequireSchema is the mode in which [Store] returns an error if a table or the SQLite file is missing.
	RequireSchema SchemaMode = iota
	// MigrateSchema is the mode in which [Store] creates missing tables.
	MigrateSchema
	// SkipSchema is the mode in which [Store] neither checks nor creates tables.
	SkipSchema
)

// IsPostgres reports whether the URL names a PostgreSQL database.
func IsPostgres(url string) bool {
	return strings.HasPrefix(url, "postgres://") || strings.HasPrefix(url, "postgresql://")
}

// Store opens the database at url with the driver that the URL's scheme selects. how decides what
// happens if any of the given tables is missing.
func Store(ctx context.Context, url string, tables []*store.Schema, how SchemaMode) (OpenedStore, error) {
	migrate, unchecked := how == MigrateSchema, how == SkipSchema
	var db interface {
		store.DB
		io.Closer
	}

	var features []store.Feature
	if how == RequireSchema {
		if err := CheckSQLiteFile(url); err != nil {
			return OpenedStore{}, err
		}
		features = []store.Feature{} // an application's database may have only some of the library's tables
	}

	var err error
	kind, _, _ := strings.Cut(url, ":")
	switch {
	case url == "memory":
		return OpenedStore{memory.New(), func() error { return nil }, kind}, nil
	case IsPostgres(url):
		kind = "postgres"
		db, err = postgres.Open(ctx, postgres.Config{
			Features:        features,
			URL:             url,
			Tables:          tables,
			Migrate:         migrate,
			SkipSchemaCheck: unchecked,
		})

	case strings.HasPrefix(url, "mysql://"):
		db, err = mysql.Open(ctx, mysql.Config{
			Features:        features,
			URL:             url,
			Tables:          tables,
			Migrate:         migrate,
			SkipSchemaCheck: unchecked,
		})

	case strings.HasPrefix(url, "dynamodb://"):
		db, err = dynamodb.Open(ctx, dynamodb.Config{
			URL:             url,
			Tables:          tables,
			Migrate:         migrate,
			SkipSchemaCheck: unchecked,
		})

	case strings.HasPrefix(url, "sqlite:"):
		db, err = sqlite.Open(ctx, sqlite.Config{
			Features:        features,
			Path:            url,
			Tables:          tables,
			Migrate:         migrate,
			SkipSchemaCheck: unchecked,
		})

	default:
		return OpenedStore{}, cli.Misusef("--store %q: expected postgres://…, mysql://…, dynamodb://REGION/TABLE, sqlite:PATH or memory",
			cli.Redacted(url))
	}

	if err != nil {
		return OpenedStore{}, StoreError(err)
	}

	return OpenedStore{db, db.Close, kind}, nil
}

// CheckSQLiteFile returns an error if a sqlite: URL names a missing file, which opening would
// create. It ignores other URLs.
func CheckSQLiteFile(store string) error {
	path, ok := strings.CutPrefix(store, "sqlite:")
	if !ok {
		return nil
	}
	if _, err := os.Stat(strings.TrimPrefix(path, "//")); err != nil {
		if errors.Is(err, os.ErrNotExist) {
			err = errors.New("file does not exist")
		}
		return cli.Misusef("--store %s: %w", store, err)
	}
	return nil
}

// StoreError prefixes err with "--store". It also shortens a PostgreSQL connection error to one
// line, because the driver repeats that error for every address and TLS mode that it tried.
func StoreError(err error) error {
	var connect *pgconn.ConnectError
	if !errors.As(err, &connect) {
		return fmt.Errorf("--store: %w", err)
	}

	where := fmt.Sprintf("%s:%d", connect.Config.Host, connect.Config.Port)
	var why string
	var pgErr *pgconn.PgError
	var dial *net.OpError
	switch {
	case errors.As(err, &pgErr):
		why = "rejected the connection: " + pgErr.Message
	case errors.As(err, &dial):
		if dial.Addr != nil {
			where = dial.Addr.String()
		}
		why = "cannot be reached: " + strings.TrimPrefix(dial.Err.Error(), "connect: ")
	default:
		first, _, _ := strings.Cut(connect.Unwrap().Error(), "\n")
		why = "cannot be reached: " + first
	}

	return fmt.Errorf("--store: PostgreSQL at %s %s (user %s, database %s)",
		where, why, connect.Config.User, connect.Config.Database)
}
