// Package open opens the databases that need no server. Package drivers adds the others.
package open

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	"github.com/retryproof/retryproof/store/sqlite"
)

// OpenedStore is an open database connection.
type OpenedStore struct {
	DB    store.DB
	Close func() error
	// Kind is "sqlite", "postgres", "mysql", "dynamodb" or "memory".
	Kind string
}

// SchemaMode selects what a [Func] does if the database lacks some of the required tables.
type SchemaMode int

const (
	// RequireSchema is the mode in which a [Func] returns an error if a table or the SQLite file is missing.
	RequireSchema SchemaMode = iota
	// MigrateSchema is the mode in which a [Func] creates missing tables.
	MigrateSchema
	// SkipSchema is the mode in which a [Func] neither checks nor creates tables.
	SkipSchema
)

// IsPostgres reports whether the URL names a PostgreSQL database.
func IsPostgres(url string) bool {
	return strings.HasPrefix(url, "postgres://") || strings.HasPrefix(url, "postgresql://")
}

// Features returns the library's features whose tables a driver checks or creates in this mode. For
// RequireSchema it returns an empty list, which selects no feature, because an application's database
// may have only some of the library's tables. For the other modes it returns nil, which selects all.
func (m SchemaMode) Features() []store.Feature {
	if m == RequireSchema {
		return []store.Feature{}
	}
	return nil
}

// Func opens the database at url. how decides what happens if any of the given tables is missing.
type Func func(ctx context.Context, url string, tables []*store.Schema, how SchemaMode) (OpenedStore, error)

// IsEmbedded reports whether the URL names a database that needs no server.
func IsEmbedded(url string) bool {
	return url == "memory" || strings.HasPrefix(url, "sqlite:")
}

// Embedded is the [Func] for the URLs that [IsEmbedded] accepts.
func Embedded(ctx context.Context, url string, tables []*store.Schema, how SchemaMode) (OpenedStore, error) {
	return EmbeddedWith(ctx, url, how.Features(), tables, how)
}

// EmbeddedWith is like [Embedded], but selects only the given features of the library. Nil selects all.
func EmbeddedWith(
	ctx context.Context, url string, features []store.Feature, tables []*store.Schema, how SchemaMode,
) (OpenedStore, error) {
	if url == "memory" {
		return OpenedStore{memory.New(), func() error { return nil }, "memory"}, nil
	}
	if how == RequireSchema {
		if err := CheckSQLiteFile(url); err != nil {
			return OpenedStore{}, err
		}
	}

	db, err := sqlite.Open(ctx, sqlite.Config{
		Features:        features,
		Path:            url,
		Tables:          tables,
		Migrate:         how == MigrateSchema,
		SkipSchemaCheck: how == SkipSchema,
	})
	if err != nil {
		return OpenedStore{}, fmt.Errorf("--store: %w", err)
	}
	return OpenedStore{db, db.Close, "sqlite"}, nil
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
