// Package admin implements "retryproof admin", which inspects and repairs any service that uses the
// library or the proxy through the API of its console. Given only a database, it serves that API
// in process.
package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/drivers"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
)

// Command holds the subcommands of "retryproof admin" and the flags that they share.
type Command struct {
	Store   string `type:"address" env:"RETRYPROOF_STORE" placeholder:"URL" help:"The service's database, such as postgres://… or sqlite:PATH, used unless --api is given. Use file:PATH to read the URL from a file."`
	Service string `help:"Name of the service, as set in its retryproof.Config.Service. Required with --store if several services share the database."`
	By      string `env:"USER" help:"Your name for the audit log, with --store. With --api, the token determines it."`
	adminapi.Flags

	Status         statusCommand    `group:"Inspect:" cmd:"" help:"Count what needs an operator, and queued work."`
	Work           workCommand      `group:"Inspect:" cmd:"" help:"List work that is retrying, running, waiting, scheduled or finished."`
	Held           listCommand      `group:"Inspect:" cmd:"" help:"List calls that are not made because the database may have lost commits."`
	Unknown        listCommand      `group:"Inspect:" cmd:"" help:"List operations with an unknown outcome."`
	Failed         listCommand      `group:"Inspect:" cmd:"" help:"List started operations whose failure nothing has handled, and owed undos."`
	Sagas          sagasCommand     `group:"Inspect:" cmd:"" help:"List sagas by their status, newest first."`
	Conflicts      listCommand      `group:"Inspect:" cmd:"" help:"List operations whose record contradicts the provider."`
	DeadLetters    listCommand      `group:"Inspect:" cmd:"" help:"List messages that are no longer retried."`
	Log            listCommand      `group:"Inspect:" cmd:"" help:"List operator actions and their results, newest first."`
	Search         searchCommand    `group:"Inspect:" cmd:"" help:"Search work, conflicts and dead letters for a text."`
	Find           findCommand      `group:"Inspect:" cmd:"" help:"Find stored requests by idempotency key, request ID or caller."`
	Show           showCommand      `group:"Inspect:" cmd:"" help:"Print a stored request or other work, with its history, as JSON."`
	Retry          retryCommand     `group:"Repair:" cmd:"" help:"Make the next attempt at operations or other work now. It calls only if Repeat allows that."`
	CallAgain      callAgainCommand `group:"Repair:" cmd:"" help:"Make the call of unknown, held or failed operations once more. It may be a duplicate."`
	Cancel         cancelCommand    `group:"Repair:" cmd:"" help:"End work without another attempt, or stop and undo a saga. Operations must be SCHEDULED. Canceling a step cancels its saga, and a canceled undo is owed. To cancel a backlog, pause its queue first."`
	GiveUp         bulkCommand      `group:"Repair:" cmd:"" help:"Make no further call for operations whose outcome is unknown. An earlier call can still succeed. Without a SearchLag, an operator may then have to record the outcome."`
	Pause          actionCommand    `group:"Repair:" cmd:"" help:"Stop queues in all replicas; 'admin status' lists them."`
	Resume         actionCommand    `group:"Repair:" cmd:"" help:"Restart paused queues."`
	Resolve        resolveCommand   `group:"Repair:" cmd:"" help:"Record an unknown outcome manually, after checking with the provider. FAILED and VOID do not do the work, and for a step they undo its saga; if it is still wanted, use call-again."`
	Dismiss        bulkCommand      `group:"Repair:" cmd:"" help:"Close conflicts that you have corrected."`
	DismissFailure bulkCommand      `group:"Repair:" cmd:"" help:"Take failed operations that you have dealt with off their list. A dismissed undo can never be called again."`
	Redrive        redriveCommand   `group:"Repair:" cmd:"" help:"Retry dead letters after fixing their cause. Those of one subscription keep their order."`
	Discard        bulkCommand      `group:"Repair:" cmd:"" help:"Delete dead letters permanently."`
	Erase          actionCommand    `group:"Repair:" cmd:"" help:"Delete the stored inputs and responses of callers. That includes the work that they have caused. The result lists what is kept. Retries are still deduplicated. Block the caller first, because a new request stores a new copy."`
	Restored       actionCommand    `group:"Repair:" cmd:"" help:"Record a restore from backup. Run it before the service starts, so that no started operation is called twice."`
	NothingLost    actionCommand    `group:"Repair:" cmd:"" help:"Release the work that a lossless failover holds. Wrong after a restore, or if the standby was behind in this or an earlier failover: calls would be repeated."`
	Moved          actionCommand    `group:"Repair:" cmd:"" help:"Record a move without loss. It releases held work. Wrong for an older backup: calls would be repeated."`
	Copied         copiedCommand    `group:"Repair:" cmd:"" help:"Declare a copy of production. It loses its unfinished work, and gets a new installation ID."`
	Console        consoleCommand   `group:"Inspect:" cmd:"" help:"Serve the admin web console on a loopback address."`
}

// with calls fn with a client of the service's admin API. That is the server at --api or, with only
// --store, a console that runs in this process on that database.
func (c *Command) with(ctx context.Context, fn func(*adminapi.Client) error) error {
	if c.API == "" && c.Store != "" {
		// The console requires a name even for reads. Commands that change anything require --by.
		local := admin.Config{Authorize: func(*http.Request) (string, error) { return cmp.Or(c.By, "reader"), nil }}
		return c.serve(ctx, local, func(console http.Handler) error { return fn(adminapi.InProcess(console)) })
	}

	if c.Service != "" {
		return cli.Misusef("--service requires --store; with --api, the URL selects the service")
	}
	api, err := c.Client()
	if err != nil {
		return err
	}
	return fn(api)
}

// serve opens the --store database, calls fn with the console of --service, and closes the
// database. It never creates or migrates a database.
func (c *Command) serve(ctx context.Context, config admin.Config, fn func(http.Handler) error) error {
	db, err := drivers.Store(ctx, c.Store, nil, open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	a, err := admin.Open(ctx, db.DB, c.Service)
	if retrytype.CodeOf(err) == retrytype.CodeInvalid {
		return cli.Misusef("--service: %w", err)
	}
	if err != nil {
		return err
	}

	console, err := a.Handler(config)
	if err != nil {
		return err
	}
	return fn(console)
}

// table describes how to print a list of T as text: the column headers and the cells of each row.
type table[T any] struct {
	header []any
	row    func(T) []any
}

func (t table[T]) print(c *Command, out cli.Output, page admin.Page[T]) error {
	if c.Format == "json" {
		return adminapi.PrintJSON(out, page)
	}

	w := cli.NewTable(out.Stdout)
	w.Row(t.header...)
	for _, item := range page.Items {
		w.Row(t.row(item)...)
	}

	err := w.Flush()
	if page.Skipped {
		fmt.Fprintln(out.Stderr, "part of a queue or a list was not read, so more may match; 'admin search' reads every job and operation")
	}
	if page.Next != "" {
		fmt.Fprintln(out.Stderr, "for the next page, add --after", clip.Line(page.Next))
	}
	return err
}

func stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}
