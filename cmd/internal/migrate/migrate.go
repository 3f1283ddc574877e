// Package migrate implements the migrate command of both binaries.
package migrate

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/store"
)

// Schema describes what a binary stores besides the library's tables.
type Schema struct {
	Tables []*store.Schema
	// OptionalTables are managed in a database unless --features is set. Generated migrations omit them.
	OptionalTables []*store.Schema
	// Initialize, if set, runs after the tables are created.
	Initialize func(store.DB) error
}

// Flags holds the command's flags and arguments.
type Flags struct {
	Store  string `type:"address" env:"RETRYPROOF_STORE" placeholder:"URL" help:"Database URL: postgres://…, mysql://…, dynamodb://REGION/TABLE or sqlite:PATH. Use file:PATH to read the URL from a file."`
	Action string `arg:"" enum:"up,down,status,sql,generate" help:"up creates missing tables, columns and indexes; sql prints those statements without running them; status lists which are applied or missing; down drops retryproof's tables and their data; generate writes a migration file for goose or golang-migrate and needs no database."`

	Features []store.Feature `placeholder:"NAME" help:"keys, operations, outbox, inbox or schedules (default: all). Subscribing needs inbox, and also outbox if there is no broker."`

	Generate generateFlags `embed:"" group:"Flags for migrate generate:"`
}

// migratable is a store that manages its schema.
type migratable interface {
	store.DB
	Tables(ctx context.Context) ([]store.MigrationStep, error)
	Migrate(ctx context.Context) error
	Drop(ctx context.Context) error
	Close() error
}

// Apply performs the migrate action, such as up or down, then prints the status of each table, column
// and index. For the sql action it prints the pending statements instead. The generate action only
// writes a migration, without opening a database.
func (c *Flags) Apply(ctx context.Context, out cli.Output, schema Schema) (err error) {
	switch {
	case c.Action == "generate":
		return c.Generate.run(out, c.Features, schema.Tables)
	case c.Store == "":
		return cli.Misusef("migrate %s requires --store", c.Action)
	case !reflect.ValueOf(c.Generate).IsZero():
		return cli.Misusef("migrate %s accepts only --store and --features; the other flags apply to migrate generate", c.Action)
	case c.Features != nil && c.Action == "down":
		// It would also drop the tables that all features share.
		return cli.Misusef("migrate down drops the tables of all features; remove --features")
	case c.Features != nil && strings.HasPrefix(c.Store, "dynamodb:"):
		return cli.Misusef("DynamoDB has one table for all features; remove --features")
	}

	tables := schema.Tables
	if c.Features == nil {
		tables = slices.Concat(tables, schema.OptionalTables)
	}
	s, err := c.open(ctx, tables)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()

	switch c.Action {
	case "up":
		err = s.Migrate(ctx)
		if err == nil && schema.Initialize != nil {
			err = schema.Initialize(s)
		}
	case "down":
		err = s.Drop(ctx)
	}

	if err != nil {
		return drivers.StoreError(err)
	}

	steps, err := s.Tables(ctx)
	for _, step := range steps {
		switch {
		case c.Action == "sql" && !step.Applied:
			fmt.Fprintf(out.Stdout, "%s;\n", step.SQL)
		case c.Action == "sql":
		case step.Applied:
			fmt.Fprintf(out.Stdout, "applied  %s\n", step.Object)
		default:
			fmt.Fprintf(out.Stdout, "missing  %s\n", step.Object)
		}
	}
	return err
}

// open opens the database in --store without checking its schema. It rejects a store that cannot
// perform the action, and a missing SQLite file unless the action is up.
func (c *Flags) open(ctx context.Context, tables []*store.Schema) (migratable, error) {
	if c.Store == "memory" || c.Action == "sql" && strings.HasPrefix(c.Store, "dynamodb:") {
		return nil, cli.Misusef("--store %s does not support migrate %s", c.Store, c.Action)
	}
	// Opening a missing SQLite file creates it, which only the action up may do. A URL with an empty
	// path is checked even for up, so that it is rejected.
	if c.Action != "up" || c.Store == "sqlite:" || c.Store == "sqlite://" {
		if err := open.CheckSQLiteFile(c.Store); err != nil {
			return nil, err
		}
	}

	s, err := drivers.StoreWith(ctx, c.Store, c.Features, tables, open.SkipSchema)
	if err != nil {
		return nil, err
	}

	return s.DB.(migratable), nil
}
