// Command retryproof holds the tools for any service, whether or not it uses the library: a
// black-box checker, an idempotency proxy, the operator CLI and schema migrations.
//
// Exit codes: 0 success, 1 failure, 2 usage error, 3 inconclusive check.
package main

import (
	"context"
	"io"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/migrate"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/admin"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkurl"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/proxy"
)

type commands struct {
	Check   checkCommand   `group:"Test and protect:" cmd:"" help:"Check a configuration or a running API for unsafe retries."`
	Proxy   proxy.Command  `group:"Test and protect:" cmd:"" help:"Run a reverse proxy that adds idempotency keys to an existing HTTP service."`
	Admin   admin.Command  `group:"Operate:" cmd:"" help:"Inspect and repair any service that uses the library or the proxy."`
	Migrate migrateCommand `group:"Operate:" cmd:"" help:"Create, drop or inspect the tables of the library and the proxy."`
}

func main() { cli.Main(run) }

// run executes one command line and returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	program := cli.Program{
		Name:        "retryproof",
		Description: "Test, protect and operate APIs that must be safe to retry.",
		Commands:    &commands{},
	}
	return program.Run(ctx, checkurl.WithoutCurl(args), cli.Output{Stdout: stdout, Stderr: stderr})
}

type migrateCommand struct{ migrate.Flags }

// Run manages the tables of the library and the proxy.
func (c *migrateCommand) Run(ctx context.Context, out cli.Output) error {
	return c.Apply(ctx, out, migrate.Schema{OptionalTables: proxy.Tables()})
}
