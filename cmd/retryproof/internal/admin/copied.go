package admin

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
)

type copiedCommand struct {
	Confirm string `placeholder:"HOST/DATABASE" help:"The copy's host and database name, or its path for SQLite. Without it, the command only shows what it would discard."`
	Reason  string `help:"Why you are doing this, for the audit log. Required with --confirm."`
}

const copyWarning = `Never do this to a database that replaces production: its unfinished work would be lost.
For that, use 'retryproof admin restored' or 'retryproof admin moved'.`

const sharingWarning = `Before the copy's service starts, give it its own broker, key store and provider credentials.
On production's broker, it takes events that production then never handles.
Your own tables and personal data are unchanged, so scheduled jobs still find real customers.`

// Run shows the unfinished work that a copied database has inherited from production. If --confirm
// names that database, it discards the work and gives the copy a new installation ID.
func (x *copiedCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	switch {
	case c.Store == "" || c.API != "":
		return cli.Misusef("copied requires --store and no --api, because the service must be stopped")
	case c.Service != "":
		return cli.Misusef("copied applies to every service in the database; omit --service")
	}

	db, err := drivers.Store(ctx, c.Store, nil, open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	name, err := databaseName(c.Store)
	if err != nil {
		return err
	}
	inherited, err := admin.InspectCopy(ctx, db.DB)
	if err != nil {
		return err
	}
	fmt.Fprintf(out.Stderr, "Database %s has the services %q.\n", name, inherited.Services)
	if err := printInherited(c, out, inherited); err != nil {
		return err
	}
	fmt.Fprintln(out.Stderr, copyWarning)
	fmt.Fprintln(out.Stderr, sharingWarning)

	if x.Confirm != name {
		return cli.Misusef("nothing was changed; if %s is the copy, pass that name to --confirm", name)
	}
	if c.By == "" || x.Reason == "" {
		return cli.Misusef("nothing was changed; --by and --reason are required for the audit log")
	}

	fmt.Fprintln(out.Stderr, "Checking that no replica is running, which can take 90 seconds.")
	id, err := admin.DetachCopy(ctx, db.DB, c.By, x.Reason)
	if err != nil {
		return fmt.Errorf("the copy is not ready for use: %w", err)
	}
	fmt.Fprintf(out.Stderr, "Done. The copy's installation ID is %s.\n", id)
	return nil
}

func printInherited(c *Command, out cli.Output, inherited admin.Inherited) error {
	if c.Format == "json" {
		return adminapi.PrintJSON(out, inherited)
	}

	w := cli.NewTable(out.Stdout)
	w.Row("to discard", "count")
	w.Row("unfinished or failed calls, jobs, sagas, steps and undos", inherited.Operations)
	w.Row("queued operator actions", inherited.Actions)
	for _, table := range slices.Sorted(maps.Keys(inherited.Rows)) {
		w.Row("rows of "+table, inherited.Rows[table])
	}
	return w.Flush()
}

// databaseName returns the name that the operator must pass to --confirm for the database at address:
// HOST/DATABASE, or the path of an SQLite file. Its errors omit the parser's message, which can contain
// the password.
func databaseName(address string) (string, error) {
	if path, ok := strings.CutPrefix(address, "sqlite:"); ok {
		return strings.TrimPrefix(path, "//"), nil
	}

	// Use the driver's parser, because URL parameters and environment variables can also supply the host
	// or the database name.
	if open.IsPostgres(address) {
		config, err := pgconn.ParseConfig(address)
		if err != nil {
			return "", cli.Misusef("--store is not a valid URL")
		}
		return config.Host + "/" + config.Database, nil
	}

	parsed, err := url.Parse(address)
	if err != nil {
		return "", cli.Misusef("--store is not a valid URL")
	}
	return parsed.Hostname() + parsed.Path, nil
}
