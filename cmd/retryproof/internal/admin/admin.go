// Package admin implements the admin command, which operates any service through its database.
package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/clip"
)

// Command groups the subcommands.
type Command struct {
	Store   string `type:"address" env:"RETRYPROOF_STORE" required:"" placeholder:"URL" help:"The service's database, such as postgres://… or sqlite:PATH. Use file:PATH to read the URL from a file."`
	Service string `help:"The service's Config.Service. Required if several share the database."`
	cli.FormatFlag

	Status      statusCommand      `cmd:"" help:"Count unknown outcomes, conflicts, dead letters and unsent events."`
	Unknown     unknownCommand     `cmd:"" help:"List operations with an unknown outcome."`
	Conflicts   conflictsCommand   `cmd:"" help:"List conflicts with a provider's records."`
	DeadLetters deadLettersCommand `cmd:"" help:"List messages that could not be sent or handled."`
	Log         logCommand         `cmd:"" help:"List operator actions and their results, newest first."`
	Find        findCommand        `cmd:"" help:"Find requests by key, ID or caller."`
	Show        showCommand        `cmd:"" help:"Print a request with its input, last error and history as JSON."`
	Retry       actionCommand      `cmd:"" help:"Attempt to recover unknown outcomes now."`
	Resolve     resolveCommand     `cmd:"" help:"Record the outcome of unknown operations."`
	Dismiss     actionCommand      `cmd:"" help:"Close conflicts after correcting them."`
	Redrive     actionCommand      `cmd:"" help:"Retry dead letters after fixing their cause."`
	Discard     actionCommand      `cmd:"" help:"Permanently delete dead letters."`
	Erase       actionCommand      `cmd:"" help:"Delete the stored inputs and responses of callers. Their retries are still deduplicated."`
	Console     consoleCommand     `cmd:"" help:"Serve the web console on a loopback address."`
}

// with opens the database for the duration of fn. It never creates or migrates one.
func (c *Command) with(ctx context.Context, fn func(*admin.Admin) error) error {
	if err := open.CheckSQLiteFile(c.Store); err != nil {
		return err
	}
	db, err := open.Store(ctx, c.Store, nil, open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	a, err := admin.Open(ctx, db.DB, c.Service)
	if retryproof.CodeOf(err) == retryproof.CodeInvalid {
		return cli.Misusef("--service: %w", err)
	}
	if err == nil {
		err = fn(a)
	}
	if retryproof.CodeOf(err) == retryproof.CodeInvalid {
		return cli.Misuse(err)
	}
	return err
}

// printJSON escapes terminal control characters in stored text.
func printJSON(out cli.Output, v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err == nil {
		_, err = fmt.Fprintf(out.Stdout, "%s\n", clip.JSON(text))
	}
	return err
}

// table describes how to print a list.
type table[T any] struct {
	header []any
	row    func(T) []any
}

func (t table[T]) print(c *Command, out cli.Output, page admin.Page[T]) error {
	if c.Format == "json" {
		return printJSON(out, page)
	}

	w := cli.NewTable(out.Stdout)
	w.Row(t.header...)
	for _, item := range page.Items {
		w.Row(t.row(item)...)
	}

	err := w.Flush()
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
