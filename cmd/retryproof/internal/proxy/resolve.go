package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/open"
	"github.com/retryproof/retryproof/idempotency"
)

// withProxy opens an existing store and calls fn with a proxy that has no routes.
func (s storeFlag) withProxy(ctx context.Context, fn func(*Proxy, retryproof.InstallationID) error) error {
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

	return fn(proxy, db.DB.ID())
}

// unknownCommand implements proxy unknown.
type unknownCommand struct {
	storeFlag
}

// maxListed is the number of requests that proxy unknown prints.
const maxListed = 1000

// Run lists the UNKNOWN requests, and the PENDING ones, which are running or were interrupted.
func (c *unknownCommand) Run(ctx context.Context, out cli.Output) error {
	return c.withProxy(ctx, func(p *Proxy, installation retryproof.InstallationID) error {
		records, err := p.middleware.Unresolved(ctx, maxListed)
		if err != nil {
			return err
		}

		t := cli.NewTable(out.Stdout)
		t.Row("id", "state", "request", "upstream key", "since")
		for _, r := range records {
			key := installation.Name(r.ID.Sub(operationName))
			t.Row(string(r.ID), string(r.State), r.Scope.Endpoint, key, r.CreatedAt.Format(time.RFC3339))
		}
		if len(records) == maxListed {
			fmt.Fprintf(t, "… more may exist: the list is limited to %d\n", maxListed)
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
	id := retryproof.ID(c.ID)
	resolution := retryproof.Resolution[idempotency.Response]{
		State:  retryproof.State(c.State),
		Actor:  c.By,
		Reason: c.Reason,
	}

	return c.withProxy(ctx, func(p *Proxy, _ retryproof.InstallationID) error {
		err := p.middleware.Resolve(ctx, id, resolution)
		if retryproof.CodeOf(err) == retryproof.CodeStateChanged {
			if err = p.markInterrupted(ctx); err == nil {
				err = p.middleware.Resolve(ctx, id, resolution)
			}
		}
		if err != nil {
			return err
		}

		_, err = fmt.Fprintf(out.Stdout, "%s is %s\n", id, c.State)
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
