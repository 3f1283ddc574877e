// Package migration generates numbered SQL migrations of the library's tables for goose and
// golang-migrate. It needs no database. The command "retryproof migrate generate" calls it.
//
// Each migration records in comments what it creates. Given the existing migrations, [Generate]
// returns only what a new feature or library version adds, so applied files never change.
//
// Those migrations only add to the schema.
//
// Like the API for driver authors, this package may change in a minor release.
package migration

import (
	"cmp"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// Config describes the migration to generate.
type Config struct {
	// Dialect is "postgres", "mysql" (also for MariaDB) or "sqlite". Required.
	Dialect string

	// Format is "goose" or "golang-migrate". Defaults to "goose".
	Format string

	// Features limits the library's tables to those of the listed features. If nil, all are included.
	Features []store.Feature

	// Tables lists store tables to include in addition to the library's own, such as saga.Tables()
	// for a service that uses saga.Participant.
	Tables []*store.Schema

	// Namespace is the PostgreSQL schema, or the table name prefix for MySQL and SQLite. It must match
	// the driver's Config.Schema or Config.Prefix, and has the same default.
	Namespace string

	// GlobalKeyspace is the MySQL driver's Config.GlobalKeyspace. If it is set, the migration is for a
	// sharded Vitess keyspace, and begins with its VSchema in a comment.
	GlobalKeyspace string

	// Existing is the application's migration directory. The new migration is numbered after the
	// last one in it. Defaults to an empty directory.
	Existing fs.FS
}

// File is a migration file.
type File struct {
	Name string // file name, such as "00007_retryproof.sql"
	SQL  string
}

var validNamespace = regexp.MustCompile(`^([a-z_][a-z0-9_]{0,40})?$`)

// Generate returns the next migration: one file for goose, or an up and a down file for
// golang-migrate. It returns no files if the existing migrations are complete.
//
// Migrating down drops the stored idempotency keys with their tables, so a retried request then
// runs again.
func Generate(config Config) ([]File, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}

	schema := config.schema()
	past, err := readHistory(config.Existing, schema.target)
	if err != nil {
		return nil, fmt.Errorf("migration: read existing migrations: %w", err)
	}

	tables := sqltable.Select(config.Features, config.Tables)
	if config.Dialect == "mysql" {
		// The MySQL driver has one more table, with which it notices that a dump was loaded.
		tables = config.mysql().WithSeal(tables)
	}
	up, down := schema.script(tables, past)
	if up != "" && config.GlobalKeyspace != "" {
		up = "/* Add this to the keyspace's VSchema first, with the vindex of your own tables:\n" + config.mysql().VSchema(tables) + "\n*/\n" + up
	}

	name := fmt.Sprintf("%0*d_retryproof", past.digits, past.version+1)
	switch {
	case up == "":
		return nil, nil
	case config.Format == "golang-migrate":
		return []File{{Name: name + ".up.sql", SQL: up}, {Name: name + ".down.sql", SQL: down}}, nil
	default:
		return []File{{Name: name + ".sql", SQL: "-- +goose Up\n" + up + "\n-- +goose Down\n" + down}}, nil
	}
}

func (c Config) validate() error {
	switch {
	case !slices.Contains([]string{"postgres", "mysql", "sqlite"}, c.Dialect):
		return fmt.Errorf("migration: dialect must be postgres, mysql or sqlite, got %q", c.Dialect)
	case !slices.Contains([]string{"", "goose", "golang-migrate"}, c.Format):
		return fmt.Errorf("migration: format must be goose or golang-migrate, got %q", c.Format)
	case c.GlobalKeyspace != "" && c.Dialect != "mysql":
		return fmt.Errorf("migration: a global keyspace requires the dialect mysql, got %q", c.Dialect)
	case !validNamespace.MatchString(c.Namespace):
		return fmt.Errorf("migration: namespace %q must be a lower-case identifier of at most 41 characters",
			c.Namespace)
	case c.Dialect == "postgres" && strings.HasPrefix(c.Namespace, "pg_"),
		c.Dialect == "sqlite" && strings.HasPrefix(c.Namespace, "sqlite_"):
		return fmt.Errorf("migration: namespace %q begins with a prefix that %s reserves", c.Namespace, c.Dialect)
	}
	return sqltable.CheckFeatures(c.Features)
}

// schema generates the migration SQL for one SQL dialect and one PostgreSQL schema or table name
// prefix.
type schema struct {
	// target is the SQL dialect and the schema or table prefix, such as "postgres/retryproof".
	// Generated migrations record it in their comments.
	target string

	preamble string // SQL that precedes the statements of the first migration
	dialect  dialect
}

type dialect interface {
	Steps([]*store.Schema, sqltable.Found) []store.MigrationStep
	IndexName(*store.Schema, string) string
}

func (c Config) mysql() sqltable.MySQL {
	return sqltable.MySQL{Prefix: cmp.Or(c.Namespace, "retryproof_"), Global: c.GlobalKeyspace}
}

// schema returns the SQL generator for c's dialect and namespace. c must be valid.
func (c Config) schema() schema {
	prefix := cmp.Or(c.Namespace, "retryproof_")
	switch c.Dialect {
	case "mysql":
		return schema{target: "mysql/" + prefix, dialect: c.mysql()}
	case "sqlite":
		return schema{target: "sqlite/" + prefix, dialect: sqltable.SQLite(prefix)}
	}

	name := cmp.Or(c.Namespace, "retryproof")
	return schema{
		target:   "postgres/" + name,
		preamble: "\nCREATE SCHEMA IF NOT EXISTS \"" + name + "\";\n",
		dialect:  sqltable.Postgres(name),
	}
}

// script returns the SQL that creates the tables, columns and indexes that past migrations have not
// created (up), and the SQL that drops them again (down).
func (s schema) script(tables []*store.Schema, past history) (up, down string) {
	for _, t := range tables {
		steps := s.dialect.Steps([]*store.Schema{t}, past.found)
		steps = slices.DeleteFunc(steps, func(step store.MigrationStep) bool { return step.Applied })
		if len(steps) == 0 {
			continue
		}

		up += "\n" + marker(s.target, "table") + t.Name + " " + strings.Join(sqltable.Names(t.Columns), " ") + "\n"
		for _, index := range t.Indexes {
			up += marker(s.target, "index") + s.dialect.IndexName(t, index.Name) + "\n"
		}
		up += sqltable.Script(steps)

		for _, step := range steps {
			down = step.Undo + ";\n" + down
		}
	}
	if up == "" {
		return "", ""
	}

	if len(past.found.Columns) == 0 {
		up = s.preamble + up
	}
	return "-- Keep the comments below: retryproof reads them to generate later migrations.\n" + up, down
}
