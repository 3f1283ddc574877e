// Command retryproof-payments runs, simulates and operates the payment service.
//
// Small commands are files in this directory; larger ones are packages under internal.
//
// Exit codes: 0 success, 1 failure, 2 usage error.
package main

import (
	"context"
	"io"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/console"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/explore"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/regions"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/serve"
)

type commands struct {
	Serve     serve.Command            `cmd:"" help:"Run the payment service. Without flags it starts a demo with an embedded database, queue and provider emulators."`
	Migrate   migrateCommand           `cmd:"" help:"Create, drop or inspect database tables."`
	Audit     auditCommand             `cmd:"" help:"Check that payments, ledger entries and notifications are consistent."`
	Explore   explore.Command          `cmd:"" help:"Simulate crashes, lost responses and other random faults, and check that nothing is lost or takes effect twice."`
	Story     storyCommand             `cmd:"" help:"Simulate scripted failure scenarios, to show which designs prevent duplicates and which do not."`
	Find      console.FindCommand      `cmd:"" help:"Find payments by ID, order, key, charge or buyer."`
	Show      console.ShowCommand      `cmd:"" help:"Print a payment with its refunds, history and hops."`
	Reconcile console.ReconcileCommand `cmd:"" help:"Compare a period with the provider's records. Exits 1 if differences remain."`
	Replay    console.ReplayCommand    `cmd:"" help:"Apply the events of a period that the queue has lost."`
	Jobs      console.JobsCommand      `cmd:"" help:"Print the queue delay and the progress of the daily totals."`
	Regions   regions.Command          `cmd:"" help:"List, add and remove Regions (deployments of the payment service that share one database), and move merchants between them."`
	Health    healthCommand            `cmd:"" help:"Check whether a running server is ready to accept payments."`
	Version   cli.VersionCommand       `cmd:"" help:"Print the version, revision and Go version."`

	ShowVersion kong.VersionFlag `name:"version" help:"Print version information."`
}

func main() { cli.Main(run) }

// run executes one command line and returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	program := cli.Program{
		Name:        "retryproof-payments",
		Description: "A payment service that charges once, and its simulator.",
		Commands:    &commands{},
	}
	return program.Run(ctx, args, cli.Output{Stdout: stdout, Stderr: stderr})
}
