package migrate

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/migration"
)

// generateFlags holds the flags of "migrate generate", which writes SQL migrations for
// goose or golang-migrate.
type generateFlags struct {
	Dialect        string `help:"SQL dialect: postgres, mysql or sqlite (required)." placeholder:"NAME"`
	Format         string `help:"Migration tool: goose (default) or golang-migrate." placeholder:"TOOL"`
	Namespace      string `placeholder:"NAME" help:"PostgreSQL schema, or table prefix for MySQL and SQLite. Set it if your store overrides the default."`
	GlobalKeyspace string `placeholder:"NAME" help:"For a sharded Vitess keyspace: the unsharded one for shared settings. Also prints the VSchema."`
	Dir            string `placeholder:"DIR" help:"Migration directory to add to (default: print to stdout). A migration with the next number is added if the existing ones lack part of the schema."`
}

// run generates the migration for the features' tables and the given ones. With --dir, it writes
// whatever the migrations there lack as new files. Otherwise it prints the SQL that creates the
// tables.
func (g generateFlags) run(out cli.Output, features []store.Feature, tables []*store.Schema) error {
	config := migration.Config{
		Dialect:   g.Dialect,
		Format:    g.Format,
		Features:  features,
		Namespace: g.Namespace,
		Tables:    tables,

		GlobalKeyspace: g.GlobalKeyspace,
	}
	if g.Dir != "" {
		if info, err := os.Stat(g.Dir); err != nil || !info.IsDir() {
			return cli.Misusef("--dir %s is not a directory; create it first", g.Dir)
		}
		config.Existing = os.DirFS(g.Dir)
	}

	files, err := migration.Generate(config)
	switch {
	case err != nil:
		return cli.Misusef("%w", err)
	case len(files) == 0:
		fmt.Fprintf(out.Stdout, "%s is up to date\n", g.Dir)
	case g.Dir == "": // the first file has the up migration
		_, err := fmt.Fprint(out.Stdout, upSection(files[0].SQL))
		return err
	}

	for _, file := range files {
		path := filepath.Join(g.Dir, file.Name)
		if err := os.WriteFile(path, []byte(file.SQL), 0o600); err != nil {
			return err
		}
		// Override the process's private umask: another user may apply the migration.
		if err := os.Chmod(path, 0o644); err != nil { //nolint:gosec // source code
			return err
		}
		fmt.Fprintln(out.Stdout, "created", path)
	}
	return nil
}

// upSection returns a migration script without goose's down section, which would drop the tables if
// the output were piped to an SQL client.
func upSection(script string) string {
	up, _, _ := strings.Cut(script, "\n-- +goose Down")
	return up
}
