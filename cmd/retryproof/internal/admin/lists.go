package admin

import (
	"cmp"
	"context"
	"strconv"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/cli"
)

var (
	requests = table[admin.Request]{
		[]any{"id", "state", "operation", "caller", "attempts", "since", "last error"},
		func(r admin.Request) []any {
			return []any{string(r.ID), string(r.State), r.Operation, r.Caller, r.Attempts, stamp(r.CreatedAt), r.LastError}
		},
	}
	conflicts = table[admin.Conflict]{
		[]any{"id", "operation", "since", "detail"},
		func(c admin.Conflict) []any { return []any{string(c.ID), c.Operation, stamp(c.At), c.Detail} },
	}
	deadLetters = table[admin.DeadLetter]{
		[]any{"id", "from", "type", "attempts", "since", "reason"},
		func(d admin.DeadLetter) []any {
			return []any{d.ID, cmp.Or(d.Subscription, "outbox"), d.Type, d.Attempts, stamp(d.At), d.Reason}
		},
	}
	actions = table[admin.Action]{
		[]any{"target", "action", "status", "time", "by", "reason", "detail"},
		func(a admin.Action) []any {
			kind := string(a.Kind) + " " + string(a.Outcome)
			return []any{a.Target, kind, string(a.Status), stamp(a.At), a.Actor, a.Reason, a.Detail}
		},
	}
)

type filterFlags struct {
	Name     string `help:"List only items of the operation (external call) or event subscription with this name."`
	Contains string `help:"List only items with this text in a field such as the ID or error, ignoring case."`
	After    string `help:"Fetch the next page: pass the cursor that was printed after the previous page."`
	Limit    int    `help:"Items per page, at most 500." default:"50"`
}

type lister[T any] func(*admin.Admin, context.Context, admin.Filter) (admin.Page[T], error)

func (t table[T]) list(ctx context.Context, c *Command, out cli.Output, f admin.Filter, list lister[T]) error {
	return c.with(ctx, func(a *admin.Admin) error {
		page, err := list(a, ctx, f)
		if err != nil {
			return err
		}
		return t.print(c, out, page)
	})
}

type (
	unknownCommand     filterFlags
	conflictsCommand   filterFlags
	deadLettersCommand filterFlags
	logCommand         filterFlags
)

func (f *unknownCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return requests.list(ctx, c, out, admin.Filter(*f), (*admin.Admin).Unknown)
}

func (f *conflictsCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return conflicts.list(ctx, c, out, admin.Filter(*f), (*admin.Admin).Conflicts)
}

func (f *deadLettersCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return deadLetters.list(ctx, c, out, admin.Filter(*f), (*admin.Admin).DeadLetters)
}

func (f *logCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return actions.list(ctx, c, out, admin.Filter(*f), (*admin.Admin).Actions)
}

type findCommand struct {
	Key      string `arg:"" optional:"" help:"Idempotency key, or the ID that retryproof gave the request. A request that made no external call is stored under a hash, so to find it by key also give its user or tenant (--caller) and its endpoint (--endpoint)."`
	Caller   string `help:"Find requests made by this authenticated user or tenant."`
	Endpoint string `help:"Narrow a search by key or --caller to this endpoint, such as 'POST /orders'. Without a key, only requests that made an external call match."`
	After    string `help:"Fetch the next page: pass the cursor that was printed after the previous page."`
}

// Run prints the first page of matching requests. One search call scans a limited number of rows,
// so Run repeats it until there is a match or no rows are left; empty output means that none match.
func (f *findCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(a *admin.Admin) error {
		for search := admin.Search(*f); ; {
			page, err := a.Find(ctx, search)
			if err != nil {
				return err
			}
			if search.After = page.Next; len(page.Items) > 0 || page.Next == "" {
				return requests.print(c, out, page)
			}
		}
	})
}

type showCommand struct {
	ID string `arg:"" help:"Request ID."`
}

func (s *showCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(a *admin.Admin) error {
		request, err := a.Request(ctx, retryproof.ID(s.ID))
		if err != nil {
			return err
		}
		return printJSON(out, request)
	})
}

type statusCommand struct{}

func (*statusCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(a *admin.Admin) error {
		s, err := a.Status(ctx)
		if err != nil {
			return err
		}
		if c.Format == "json" {
			return printJSON(out, s)
		}

		unknown := strconv.FormatInt(s.Unknown, 10)
		if s.Truncated {
			unknown += "+"
		}

		t := cli.NewTable(out.Stdout)
		t.Row(s.Service, "count", "oldest")
		t.Row("unknown outcomes", unknown, stamp(s.OldestUnknownAt))
		t.Row("unsent events", s.OutboxEvents, stamp(s.OldestEventAt))
		t.Row("conflicts", s.Conflicts)
		t.Row("dead letters", s.OutboxDeadLetters+s.InboxDeadLetters)
		return t.Flush()
	})
}
