// Package schematest tests an SQL driver on partial schemas and on generated migrations.
package schematest

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/migration"
)

// Database describes an empty test database to run migrations on.
type Database struct {
	Dialect, Namespace, DSN string

	// Check opens a store with the given features and tables without migrating, and closes it. It
	// returns an error if part of their schema is missing.
	Check func(features []store.Feature, tables []*store.Schema) error
}

// oldNotes and newNotes are two versions of one table. The new one adds a column and an index.
var (
	oldNotes = store.NewTable("notes", func(id *string, c *store.Columns) { store.Text(c, "id", id) })
	newNotes = store.NewTable("notes", func(priority *int, c *store.Columns) {
		store.Text(c, "id", new(string))
		c.Key()
		store.Int(c, "priority", priority)
	}, store.Index{Name: "urgent", By: []string{"priority"}})
)

// Migrations tests the output of migration.Generate with goose and with golang-migrate. It creates
// only the idempotency key tables and a test table, then adds the library's other tables and alters
// the test table, and finally migrates down.
func Migrations(t *testing.T, create func(*testing.T) Database) {
	testservice.Interop(t)
	for _, format := range []string{"goose", "golang-migrate"} {
		t.Run(format, func(t *testing.T) { migrateWith(t, format, create(t)) })
	}
}

// migrateWith applies two generated migrations to db with the tool that format names, and checks
// that the store opens only after each. It then migrates down, and checks that the store no longer
// opens.
func migrateWith(t *testing.T, format string, db Database) {
	dir := t.TempDir()
	run := func(direction string) {
		command := exec.CommandContext(t.Context(), "go", "run", ".", format, db.Dialect, db.DSN, dir, direction)
		command.Dir = "../../test/testdata/migrate"
		command.Env = append(command.Environ(), "GOWORK=off")
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", direction, err, output)
		}
	}

	keys := []store.Feature{store.FeatureKeys}
	for _, config := range []migration.Config{
		{Features: keys, Tables: []*store.Schema{oldNotes.Schema}},
		{Tables: []*store.Schema{newNotes.Schema}},
	} {
		if db.Check(config.Features, nil) == nil {
			t.Fatal("opening the store succeeded before its tables were created, want an error")
		}

		config.Dialect, config.Namespace = db.Dialect, db.Namespace
		config.Format, config.Existing = format, os.DirFS(dir)
		files, err := migration.Generate(config)
		txtest.Must(t, err)
		for _, file := range files {
			txtest.Must(t, os.WriteFile(filepath.Join(dir, file.Name), []byte(file.SQL), 0o600))
		}

		run("up")
		txtest.Must(t, db.Check(config.Features, config.Tables))
	}

	run("down")
	if db.Check(keys, nil) == nil {
		t.Error("opening the store succeeded after migrating down, want an error")
	}
}
