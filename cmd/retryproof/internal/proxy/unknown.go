package proxy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/resolve"
)

// unknownCommand lists what waits for a person.
type unknownCommand struct {
	storeFlag
}

// maxUnknown is how many requests are listed.
const maxUnknown = 1000

// Run lists requests whose outcome nobody knows.
func (c *unknownCommand) Run(ctx context.Context, out cli.Output) error {
	stores, err := open.Store(ctx, c.Store, effect.Tables(), open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = stores.Close() }()

	engine, err := effect.New(effect.In(stores.DB), effect.Config{})
	if err != nil {
		return err
	}

	due, err := resolve.In(stores.DB).Due(ctx, resolve.Due{
		Now:    clock.System().Now(),
		Margin: engine.Config().Margin,
		Limit:  maxUnknown,
	})
	if err != nil {
		return err
	}

	t := cli.NewTable(out.Stdout)
	t.Row("id", "request", "key at the service", "since")
	for _, g := range due {
		if g.State == effect.Pending { // its proxy was killed, and no repeat came
			if _, mine, err := engine.Lease(ctx, g, "list", time.Millisecond); err != nil || !mine {
				continue
			}
		}
		t.Row(string(g.ID), g.Scope.Endpoint, g.Key(), g.CreatedAt.Format(time.RFC3339))
	}

	return t.Flush()
}

// verdictCommand records what a person has found out.
type verdictCommand struct {
	ID string `arg:"" help:"The id that the list shows."`
	storeFlag
	State  string `help:"SUCCEEDED, FAILED, or VOID when it never ran and never will." required:"" enum:"SUCCEEDED,FAILED,VOID"`
	By     string `help:"Your name." required:""`
	Reason string `help:"What was seen, and where. It is kept as evidence with your name." required:""`
}

// Run applies the verdict.
func (c *verdictCommand) Run(ctx context.Context, out cli.Output) error {
	stores, err := open.Store(ctx, c.Store, effect.Tables(), open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = stores.Close() }()

	engine, err := effect.New(effect.In(stores.DB), effect.Config{})
	if err != nil {
		return err
	}

	nobody := func(context.Context, effect.Guard) (effect.Finish, error) {
		return effect.Finish{}, errors.New("nobody is asked")
	}

	// Without a status, repeats get the state.
	resolver, err := resolve.New(engine, resolve.In(stores.DB), nobody,
		func(effect.Guard) effect.Response { return effect.Response{} }, resolve.Config{})
	if err != nil {
		return err
	}

	g, err := resolver.Decide(ctx, resolve.Verdict{
		ID:     retryproof.ID(c.ID),
		Finish: effect.Finish{State: effect.State(c.State)},
		By:     c.By,
		Reason: c.Reason,
	})
	if err == nil {
		fmt.Fprintf(out.Stdout, "%s is %s\n", g.ID, g.State)
	}

	return err
}
