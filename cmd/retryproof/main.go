// Command retryproof runs the payments system of this repository, and the tools
// around it.
//
//	retryproof serve      run the whole path, from the tap to the notification
//	retryproof migrate    create, remove or show the tables of a store
//	retryproof bench      measure payments a second beside raw commits a second
//	retryproof audit      count what must agree in a store
//	retryproof explore    simulate random faults and check the guarantees
//	retryproof story      play one payment and its branches in virtual time
//	retryproof operator   look at what has no outcome, decide it, reconcile
//	retryproof check      check a path's settings, or whether an API can be charged twice
//	retryproof proxy      put idempotency keys in front of a service that has none
//	retryproof health     ask a running server whether it could take a payment
//	retryproof version    say which build this is
//
// A small command is the file of its name here, a larger one the package of its name in internal.
//
// Exit codes: 0 success, 1 failure, 2 misuse.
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
	_ "golang.org/x/crypto/x509roots/fallback" // certificate authorities, where the machine has none: an image of one file

	"github.com/retryproof/retryproof/cmd/retryproof/internal/bench"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/checkurl"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/explore"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/operator"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/proxy"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/serve"
	"github.com/retryproof/retryproof/internal/clip"
)

// exit codes of the command line.
const (
	exitOK      = 0
	exitFailure = 1
	exitMisuse  = 2
)

// commandLine is the whole command line.
type commandLine struct {
	Serve    serve.Command    `cmd:"" help:"Run the whole path: phone page, payment API, ledger, processor, resolver, relay, queue, worker, push. Without flags everything is embedded."`
	Migrate  migrateCommand   `cmd:"" help:"Create (up), remove (down) or show (status) the tables of a store."`
	Bench    bench.Command    `cmd:"" help:"Measure the system on this machine."`
	Audit    auditCommand     `cmd:"" help:"Count what must agree in a store: charges, credits, notifications, sums."`
	Explore  explore.Command  `cmd:"" help:"Simulate random faults in virtual time and check the guarantees."`
	Story    storyCommand     `cmd:"" help:"Play the story of one payment, and what other designs would do, in virtual time."`
	Operator operator.Command `cmd:"" help:"Look at what has no outcome, decide it, reconcile with the processor."`
	Check    checkCommand     `cmd:"" help:"Check a path's settings, or whether an API can be charged twice."`
	Proxy    proxy.Command    `cmd:"" help:"Put idempotency keys in front of a service that has none."`
	Health   healthCommand    `cmd:"" help:"Ask a running server whether it could take a payment, as a health check."`
	Version  versionCommand   `cmd:"" help:"Say which build this is: version, revision, Go."`

	ShowVersion kong.VersionFlag `name:"version" help:"Say which build this is."`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // the second Ctrl-C ends the process at once
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// helpShown ends the parser after --help.
type helpShown struct{ code int }

// run parses and runs one command line.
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
	parser, err := kong.New(&commandLine{}, kong.Name("retryproof"), kong.Description("Tapped twice, charged once."),
		kong.Writers(stdout, stderr), kong.Exit(func(code int) { panic(helpShown{code}) }),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}), durations, addresses, kong.Vars{"version": versionText(debug.ReadBuildInfo())})
	if err != nil {
		fmt.Fprintln(stderr, "retryproof:", err)
		return exitFailure
	}
	if len(args) == 0 {
		fmt.Fprintln(stderr, "retryproof: give a command, such as serve (retryproof --help lists the commands, retryproof COMMAND --help its flags)")
		return exitMisuse
	}
	parsed, err := parser.Parse(joinNegatives(checkurl.WithoutCurl(args)))
	if err != nil {
		fmt.Fprintf(stderr, "retryproof: %s (retryproof --help lists the commands, retryproof COMMAND --help its flags)\n", noValue.ReplaceAllString(oneLine(err), "it needs a value"))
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
	return exitFailure
}

// noValue is what the parser says of a flag at the end of the line.
var noValue = regexp.MustCompile(`expected \S+ value but got "EOL"[^;]*`)

// oneLine keeps an error, which may quote others, on one line.
func oneLine(err error) string { return clip.Line(strings.ReplaceAll(err.Error(), "\n", "; ")) }
