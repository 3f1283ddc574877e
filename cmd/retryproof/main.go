// Command retryproof runs the payment service, the idempotency proxy and the testing tools.
//
//	retryproof serve      run the payment service
//	retryproof migrate    create, drop or inspect database tables
//	retryproof bench      measure throughput and CPU cost
//	retryproof audit      check the payment database for inconsistencies
//	retryproof explore    simulate random faults and verify the guarantees
//	retryproof story      simulate scripted failure scenarios
//	retryproof admin      inspect and repair any service through its database
//	retryproof operator   inspect, resolve and reconcile payments
//	retryproof regions    list, add and remove Regions, and move merchants
//	retryproof check      check a configuration or a running API for retry safety
//	retryproof proxy      add idempotency keys to an existing HTTP service
//	retryproof health     check whether a server is ready
//	retryproof version    print version information
//
// Small commands are files in this directory; larger ones are packages under internal.
//
// Exit codes: 0 success, 1 failure, 2 usage error, 3 inconclusive check.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"
	_ "golang.org/x/crypto/x509roots/fallback" // root CAs for scratch images

	"github.com/retryproof/retryproof/cmd/retryproof/internal/admin"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/bench"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkurl"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/explore"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/operator"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/proxy"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/regions"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/serve"
	"github.com/retryproof/retryproof/internal/clip"
)

// The process's exit codes. exitMisuse reports invalid flags or arguments, and exitInconclusive a
// check that neither passed nor failed.
const (
	exitOK           = 0
	exitFailure      = 1
	exitMisuse       = 2
	exitInconclusive = 3
)

// commandLine declares the subcommands and global flags.
type commandLine struct {
	Serve    serve.Command    `cmd:"" help:"Run the payment service. Without flags it starts a demo with an embedded database, queue and provider emulators."`
	Migrate  migrateCommand   `cmd:"" help:"Create, drop or inspect database tables."`
	Bench    bench.Command    `cmd:"" help:"Measure throughput and CPU cost on this machine."`
	Audit    auditCommand     `cmd:"" help:"Check that payments, ledger entries and notifications are consistent."`
	Explore  explore.Command  `cmd:"" help:"Simulate crashes, lost responses and other random faults, and check that nothing is lost or takes effect twice."`
	Story    storyCommand     `cmd:"" help:"Simulate scripted failure scenarios, to show which designs prevent duplicates and which do not."`
	Admin    admin.Command    `cmd:"" help:"Inspect and repair any service that uses the library or the proxy, through its database."`
	Operator operator.Command `cmd:"" help:"Inspect, resolve and reconcile payments on a running server."`
	Regions  regions.Command  `cmd:"" help:"List, add and remove Regions (deployments of the payment service that share one database), and move merchants between them."`
	Check    checkCommand     `cmd:"" help:"Check whether retries can take effect twice, by analyzing a configuration or testing a running API."`
	Proxy    proxy.Command    `cmd:"" help:"Run a reverse proxy that adds idempotency keys to an existing HTTP service."`
	Health   healthCommand    `cmd:"" help:"Check whether a running server is ready to accept payments."`
	Version  versionCommand   `cmd:"" help:"Print the version, revision and Go version."`

	ShowVersion kong.VersionFlag `name:"version" help:"Print version information."`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits immediately
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// helpShown is the panic value that stops the command-line parser after --help. The parser would
// otherwise call os.Exit; run recovers the panic and returns code instead.
type helpShown struct{ code int }

// run executes one command line and returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) (code int) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case helpShown:
			code = p.code
		default:
			panic(p)
		}
	}()

	keepPrivate()
	parser, err := kong.New(&commandLine{}, kong.Name("retryproof"),
		kong.Description("Idempotent payment service, idempotency proxy and retry-safety testing tools."),
		kong.Writers(stdout, stderr), kong.Exit(func(code int) { panic(helpShown{code}) }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}), durations, addresses,
		kong.Vars{"version": versionText(debug.ReadBuildInfo())})
	if err != nil {
		fmt.Fprintln(stderr, "retryproof:", err)
		return exitFailure
	}

	if len(args) == 0 {
		fmt.Fprintln(stderr,
			"retryproof: a command is required, such as serve (retryproof --help lists the commands)")
		return exitMisuse
	}

	parsed, err := parser.Parse(joinNegatives(checkurl.WithoutCurl(args)))
	if err != nil {
		fmt.Fprintf(stderr, "retryproof: %s (retryproof --help lists the commands; COMMAND --help lists flags)\n",
			noValue.ReplaceAllString(oneLine(err), "a value is required"))
		return exitMisuse
	}

	parsed.BindTo(ctx, (*context.Context)(nil))
	parsed.Bind(cli.Output{Stdout: stdout, Stderr: stderr})
	if err = parsed.Run(); err == nil {
		return exitOK
	}

	fmt.Fprintln(stderr, "retryproof:", oneLine(err))
	if errors.As(err, new(cli.MisuseError)) {
		return exitMisuse
	}
	if errors.As(err, new(cli.InconclusiveError)) {
		return exitInconclusive
	}

	return exitFailure
}

// noValue matches the command-line parser's error when the last argument is a flag that lacks its
// value.
var noValue = regexp.MustCompile(`expected \S+ value but got "EOL"[^;]*`)

// oneLine formats err on a single line without terminal control characters.
func oneLine(err error) string { return clip.Line(strings.ReplaceAll(err.Error(), "\n", "; ")) }
