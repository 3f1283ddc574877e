package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
)

// withProxy opens an existing store and calls fn with a proxy that has no routes.
func (s storeFlag) withProxy(ctx context.Context, fn func(*Proxy) error) error {
	if err := open.CheckSQLiteFile(s.Store); err != nil {
		return err
	}
	db, err := open.Store(ctx, s.Store, retryproof.Tables(), open.RequireSchema)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	proxy, err := new(RunCommand).New(db.DB, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}

	return fn(proxy)
}

// unknownCommand implements proxy unknown.
type unknownCommand struct {
	storeFlag
}

// Run lists the requests whose outcome is unknown, including those that a crash interrupted.
func (c *unknownCommand) Run(ctx context.Context, out cli.Output) error {
	return c.withProxy(ctx, func(p *Proxy) error {
		page, err := admin.New(p.client).Unknown(ctx, admin.Filter{Limit: 500})
		if err != nil {
			return err
		}

		t := cli.NewTable(out.Stdout)
		t.Row("id", "state", "request", "upstream key", "since")
		for _, r := range page.Items {
			t.Row(string(r.ID), string(r.State), r.Endpoint, r.ProviderKey, r.CreatedAt.Format(time.RFC3339))
		}
		if page.Next != "" {
			fmt.Fprintln(t, "… there are more: use retryproof admin unknown to page and filter")
		}
		return t.Flush()
	})
}

// resolveCommand implements proxy resolve.
type resolveCommand struct {
	ID string `arg:"" help:"Request ID from proxy unknown."`
	storeFlag
	State  string `help:"Final state: SUCCEEDED, FAILED, or VOID if it never ran and never will." required:"" enum:"SUCCEEDED,FAILED,VOID"`
	By     string `help:"Your name, for the audit trail." required:""`
	Reason string `help:"How you verified the outcome. Stored as evidence with your name." required:""`
}

// Run records the manual resolution. Retries then receive the request's ID and state.
func (c *resolveCommand) Run(ctx context.Context, out cli.Output) error {
	command := admin.Command{
		Kind:    admin.Resolve,
		Targets: []string{c.ID},
		Outcome: retryproof.State(c.State),
		Actor:   c.By,
		Reason:  c.Reason,
	}
	if command.Outcome == retryproof.StateSucceeded {
		command.Reply = []byte(`{"status": 200}`)
	}

	// Unlike the admin command, this one contains the proxy's code, so no proxy has to be running.
	return c.withProxy(ctx, func(p *Proxy) error {
		ops := admin.New(p.client)
		request, err := ops.Request(ctx, retryproof.ID(c.ID))
		if err == nil && request.State == retryproof.StatePending {
			err = p.markInterrupted(ctx)
		}
		if err != nil {
			return err
		}

		actions, err := ops.Submit(ctx, command)
		if err != nil {
			return err
		}
		if a := actions[0]; a.Status != admin.Done {
			return fmt.Errorf("resolution %s: %s", a.Status, a.Detail)
		}

		_, err = fmt.Fprintf(out.Stdout, "%s is %s\n", c.ID, c.State)
		return err
	})
}

// markInterrupted runs one recovery pass, which moves requests with an expired lease from PENDING
// to UNKNOWN. A running proxy does this itself, but there may be none after a crash.
func (p *Proxy) markInterrupted(ctx context.Context) error {
	for _, task := range p.client.Tasks() {
		if strings.HasPrefix(task.Name, "recover:") {
			_, err := task.RunOnce(ctx)
			return err
		}
	}

	return nil
}
