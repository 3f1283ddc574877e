package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/control"
)

var (
	requests = table[admin.Request]{
		[]any{"id", "state", "operation", "caller", "since", "ended", "last error"},
		func(r admin.Request) []any {
			state := cmp.Or(r.SagaStatus, string(r.State), r.Stage) + settled(r.SettledByHand)
			return []any{string(r.ID), state, r.Operation, r.Caller, stamp(r.CreatedAt), stamp(r.FinishedAt), r.LastError}
		},
	}
	needs = table[admin.Request]{
		[]any{"id", "state", "operation", "caller", "since", "next attempt", "actions", "reason", "last error"},
		func(r admin.Request) []any {
			kinds := strings.Trim(fmt.Sprint(r.Actions), "[]")
			if !r.TooEarlyUntil.IsZero() {
				kinds += " (more at " + stamp(r.TooEarlyUntil) + ")"
			}
			next := "never"
			if !r.NextAttemptAt.IsZero() {
				next = stamp(r.NextAttemptAt)
			}
			return []any{string(r.ID), string(r.State), r.Operation, r.Caller, stamp(r.CreatedAt), next, kinds, r.Reason, r.LastError}
		},
	}
	work = table[admin.Request]{
		[]any{"id", "queue", "caller", "group", "next attempt", "last error"},
		func(r admin.Request) []any {
			return []any{string(r.ID), r.Queue, cmp.Or(r.Caller, r.CallerHash), r.Group, stamp(r.NextAttemptAt), r.LastError}
		},
	}
	sagas = table[admin.Saga]{
		[]any{"id", "saga", "status", "caller", "started", "ended"},
		func(s admin.Saga) []any {
			return []any{string(s.ID), s.Name, s.Status + settled(s.SettledByHand), s.Caller, stamp(s.StartedAt), stamp(s.EndedAt)}
		},
	}
	conflicts = table[admin.Conflict]{
		[]any{"id", "operation", "since", "detail", "advice"},
		func(c admin.Conflict) []any {
			return []any{string(c.ID), c.Operation, stamp(c.At), c.Detail, c.Advice.Text}
		},
	}
	deadLetters = table[admin.DeadLetter]{
		[]any{"id", "from", "type", "group", "attempts", "since", "reason"},
		func(d admin.DeadLetter) []any {
			from := cmp.Or(d.Subscription, "outbox")
			if d.Topic != "" {
				from += " (topic " + d.Topic + ")"
			}
			return []any{d.ID, from, d.Type, d.Group, d.Attempts, stamp(d.At), d.Reason}
		},
	}
	actions = table[admin.Action]{
		[]any{"target", "action", "status", "time", "by", "reason", "detail"},
		func(a admin.Action) []any {
			kind := string(a.Kind) + " " + string(a.Outcome)
			if a.Forced {
				kind = "forced " + kind
			}
			return []any{a.Target, kind, string(a.Status), stamp(a.At), a.Actor, a.Reason, a.Detail}
		},
	}
)

func settled(byHand bool) string {
	if byHand {
		return " (settled by hand)"
	}
	return ""
}

type filter struct {
	Name     string `help:"Take only items of this operation, saga or subscription, or for 'admin work' and dead letters this queue. group/NAME takes all work of a saga or a notifier."`
	Caller   string `help:"Take only items of exactly this user or tenant, including jobs that store only its hash."`
	Contains string `help:"Take only items with these whole words in the input or error, or with this whole ID, key or caller, ignoring case. 'admin search' finds parts."`
}

// query returns the parameters of a list that select what f does.
func (f filter) query(limit int) url.Values {
	query := url.Values{"name": {f.Name}, "contains": {f.Contains}, "limit": {strconv.Itoa(limit)}}
	if f.Caller != "" { // a service of an earlier release rejects the parameter
		query.Set("caller", f.Caller)
	}
	return query
}

type listCommand struct {
	filter
	After string `help:"Fetch the next page: pass the cursor that was printed after the previous page."`
	Limit int    `help:"Items per page, at most 500." default:"50"`
}

// list prints the first page of a list that has a match. One request examines a limited number of
// rows, so list continues until there is a match or no rows are left; empty output means none match.
func (t table[T]) list(ctx context.Context, c *Command, out cli.Output, name string, query url.Values) error {
	return c.with(ctx, func(api *adminapi.Client) error {
		for {
			var page admin.Page[T]
			if err := api.Get(ctx, name, query, &page); err != nil {
				return err
			}
			if len(page.Items) > 0 || page.Next == "" {
				return t.print(c, out, page)
			}
			query.Set("after", page.Next)
		}
	})
}

// Run lists the items that the subcommand is named after.
func (f *listCommand) Run(ctx context.Context, c *Command, parsed *kong.Context, out cli.Output) error {
	query := f.query(f.Limit)
	query.Set("after", f.After)
	switch name := parsed.Selected().Name; name {
	case "held", "unknown", "failed":
		query.Set("state", name)
		return needs.list(ctx, c, out, "work", query)
	case "sagas":
		query.Set("state", name)
		query.Set("status", cmp.Or(c.Sagas.Status, "running"))
		return sagas.list(ctx, c, out, "work", query)
	case "conflicts":
		return conflicts.list(ctx, c, out, name, query)
	case "dead-letters":
		return deadLetters.list(ctx, c, out, name, query)
	case "log":
		return actions.list(ctx, c, out, "actions", query)
	}

	// The remaining subcommand is "work", whose argument names the list.
	switch c.Work.Stage {
	case "all":
		return requests.list(ctx, c, out, "work", query)
	case "finished":
		query.Set("state", c.Work.Stage)
		return requests.list(ctx, c, out, "work", query)
	}
	query.Set("state", c.Work.Stage)
	return work.list(ctx, c, out, "work", query)
}

type workCommand struct {
	Stage string `arg:"" optional:"" default:"retrying" enum:"all,scheduled,waiting,running,finished,retrying" help:"all, scheduled, waiting, running, finished or retrying (the default)."`
	listCommand
}

type sagasCommand struct {
	Status string `arg:"" optional:"" help:"running (the default), undoing, undo_failed, completed, undone or any."`
	listCommand
}

type findCommand struct {
	Key      string `arg:"" optional:"" help:"Idempotency key, request ID or provider key; a key without an operation also needs --caller and --endpoint."`
	Caller   string `help:"Find requests made by this authenticated user or tenant, and the work that they have caused."`
	Endpoint string `help:"Narrow a search by key or --caller to this endpoint, such as 'POST /orders'. Without a key, only requests that made an external call match."`
	After    string `help:"Fetch the next page: pass the cursor that was printed after the previous page."`
}

func (f *findCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	query := url.Values{"key": {f.Key}, "caller": {f.Caller}, "endpoint": {f.Endpoint}, "after": {f.After}}
	return requests.list(ctx, c, out, "search", query)
}

type searchCommand struct {
	Text  string `arg:"" help:"Part of an ID, a key, a caller, an input or an error. Case is ignored."`
	After string `help:"Search further: pass the cursor that was printed after the previous page."`
}

// searchResult is a page of the console's search. Its sections have the matches that are not work, such
// as dead letters.
type searchResult struct {
	admin.Page[admin.Request]
	Sections []struct {
		Title string       `json:"title"`
		Items []admin.Item `json:"items"`
		Error string       `json:"error,omitempty"`
	} `json:"sections,omitempty"`
}

func (s *searchCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(api *adminapi.Client) error {
		var result searchResult
		if err := api.Get(ctx, "search", url.Values{"contains": {s.Text}, "after": {s.After}}, &result); err != nil {
			return err
		}
		if c.Format == "json" {
			return adminapi.PrintJSON(out, result)
		}

		for _, section := range result.Sections {
			t := cli.NewTable(out.Stdout)
			t.Row(strings.ToLower(section.Title), "status", "time", "detail")
			for _, item := range section.Items {
				t.Row(item.Title, item.Status, stamp(item.At), item.Detail)
			}
			if err := t.Flush(); err != nil {
				return err
			}
			if section.Error != "" {
				fmt.Fprintln(out.Stderr, "this list may be incomplete:", clip.Line(section.Error))
			}
			fmt.Fprintln(out.Stdout)
		}
		return requests.print(c, out, result.Page)
	})
}

type showCommand struct {
	ID string `arg:"" help:"ID of a request, of other work or of a dead letter."`
}

func (s *showCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(api *adminapi.Client) error {
		return api.Print(ctx, out, "request", url.Values{"id": {s.ID}})
	})
}

type statusCommand struct{}

func (*statusCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	return c.with(ctx, func(api *adminapi.Client) error {
		var overview struct {
			Status admin.Status
			Queues []*control.Queue
		}
		if err := api.Get(ctx, "queues", nil, &overview); err != nil {
			return err
		}
		s := overview.Status
		if c.Format == "json" {
			return adminapi.PrintJSON(out, struct {
				admin.Status
				Queues []*control.Queue `json:"queues"`
			}{s, overview.Queues})
		}

		count := func(n int64) string {
			if s.Truncated {
				return fmt.Sprint(n, "+")
			}
			return strconv.FormatInt(n, 10)
		}

		t := cli.NewTable(out.Stdout)
		t.Row(s.Service, "count", "oldest")
		t.Row("held", count(s.Held), "-")
		t.Row("unknown outcomes", count(s.Unknown), stamp(s.OldestUnknownAt))
		t.Row("failed", count(s.Failed), "-")
		if s.LongRetrying > 0 {
			t.Row("failing for 15 minutes", count(s.LongRetrying), stamp(s.OldestRetryingAt))
		}
		t.Row("unsent events", s.OutboxEvents, stamp(s.OldestEventAt))
		t.Row("conflicts", s.Conflicts)
		t.Row("dead letters", s.OutboxDeadLetters+s.InboxDeadLetters)
		for _, limit := range slices.Sorted(maps.Keys(s.PlacesInUse)) {
			t.Row("places in use of "+limit, s.PlacesInUse[limit])
		}
		for _, queue := range s.FailingQueues {
			t.Row("all work is failing", queue)
		}
		for _, queue := range s.Unreadable {
			t.Row("unreadable work", queue)
		}
		for _, queue := range s.NotRunning {
			t.Row("no process runs", queue)
		}
		return errors.Join(t.Flush(), printTopics(out, s.Topics), printQueues(out, overview.Queues))
	})
}

// printTopics prints nothing for a service that has only the default topic.
func printTopics(out cli.Output, topics []admin.TopicStatus) error {
	if len(topics) < 2 {
		return nil
	}

	fmt.Fprintln(out.Stdout)
	t := cli.NewTable(out.Stdout)
	t.Row("topic", "unsent", "oldest", "unhandled", "dead letters")
	for _, topic := range topics {
		unhandled := "?"
		if topic.ConsumerLag >= 0 {
			unhandled = strconv.FormatInt(topic.ConsumerLag, 10)
		}
		t.Row(cmp.Or(topic.Name, "(default)"), topic.OutboxEvents, stamp(topic.OldestEventAt), unhandled,
			topic.OutboxDeadLetters+topic.InboxDeadLetters)
	}
	return t.Flush()
}

func printQueues(out cli.Output, queues []*control.Queue) error {
	fmt.Fprintln(out.Stdout)
	t := cli.NewTable(out.Stdout)
	t.Row("queue", "held", "unknown", "failed", "retrying", "running", "waiting", "scheduled", "paused")
	for _, q := range queues {
		row := []any{q.ID}
		for _, stage := range control.Stages {
			row = append(row, q.Count(stage))
		}
		t.Row(append(row, q.Paused)...)
		if q.Counts == nil {
			fmt.Fprintln(out.Stderr, "only a process that runs", clip.Line(q.ID), "can count its work; use --api")
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	return printSchedules(out, queues)
}

func printSchedules(out cli.Output, queues []*control.Queue) error {
	var jobs []*control.Queue
	for _, q := range queues {
		if q.Schedule != nil {
			jobs = append(jobs, q)
		}
	}
	if len(jobs) == 0 {
		return nil
	}

	fmt.Fprintln(out.Stdout)
	t := cli.NewTable(out.Stdout)
	t.Row("job", "last run", "next run", "last error")
	for _, q := range jobs {
		next := stamp(q.Schedule.NextRun)
		if q.Schedule.Stopped {
			next = "no process runs it"
		}
		t.Row(q.ID, stamp(q.Schedule.LastRun), next, clip.Line(q.Schedule.LastError))
	}
	return t.Flush()
}
