package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/internal/control"
)

// batchSize is the most items in one page or command of the API.
const batchSize = 500

// bulkCommand implements the actions on listed items, which it takes by ID or by filter.
type bulkCommand struct {
	Targets []string `arg:"" optional:"" name:"target" sep:"none" help:"IDs from the first column of a list."`
	All     string   `placeholder:"LIST" help:"Instead of IDs, take the items of this list for which the action can work: held, unknown, failed, retrying, waiting, scheduled, conflicts or dead-letters."`
	filter
	Max int `default:"500" help:"With --all, change nothing if more items than this match."`
	submission
}

// bulkLists has the valid values of --all as its keys. The items of most lists state which actions apply
// to them. For the other lists, the value holds the actions that apply to every item.
var bulkLists = map[string][]admin.Kind{
	"held": nil, "unknown": nil, "failed": nil, "retrying": nil, "waiting": nil, "scheduled": nil,

	"conflicts":    {admin.Dismiss},
	"dead-letters": {admin.Redrive, admin.Discard},
}

// Validate rejects an empty filter, as from a shell variable that is not set. It would select the whole list.
func (x *bulkCommand) Validate(parsed *kong.Context) error {
	for _, part := range parsed.Path {
		if part.Flag == nil || !slices.Contains([]string{"name", "caller", "contains"}, part.Flag.Name) {
			continue
		}
		if strings.TrimSpace(part.Flag.Target.String()) == "" {
			return fmt.Errorf("--%s is empty, so nothing was changed; give it a value, or omit it to take all items", part.Flag.Name)
		}
	}
	return nil
}

func (x *bulkCommand) Run(ctx context.Context, c *Command, parsed *kong.Context, out cli.Output) error {
	return x.run(ctx, c, out, admin.Command{Kind: admin.Kind(parsed.Selected().Name)})
}

// run submits command for the IDs on the command line or, with --all, for the items of that list that
// match the filter.
func (x *bulkCommand) run(ctx context.Context, c *Command, out cli.Output, command admin.Command) error {
	forcesMany := command.Kind == admin.Retry || command.Kind == admin.Redrive
	if command.Force && len(x.Targets) != 1 && !forcesMany {
		return cli.Misusef("--force takes one ID; check each operation at the provider")
	}
	if len(x.Targets) > 0 {
		if x.All != "" || x.filter != (filter{}) {
			return cli.Misusef("give either IDs, or --all with its filter")
		}
		command.Targets = x.Targets
		return x.submit(ctx, c, out, command)
	}

	if _, ok := bulkLists[x.All]; !ok {
		return cli.Misusef("give the IDs of the targets, or --all with the name of a list, such as --all unknown")
	}
	var items []item
	err := c.with(ctx, func(api *adminapi.Client) (err error) {
		items, err = x.match(ctx, api, out, command.Kind)
		return err
	})
	if err != nil {
		return err
	}

	if command.Kind == admin.CallAgain {
		if err := checkDuplicates(items, command.Duplicates); err != nil {
			return err
		}
	}

	coverage, undos := control.Coverage{}, 0
	for _, each := range items {
		command.Targets = append(command.Targets, each.ID)
		coverage[control.CallerLabel(each.Caller, each.CallerHash)]++
		if each.Undo {
			undos++
		}
	}
	fmt.Fprintf(out.Stderr, "%s covers %s\n", command.Kind, coverage)
	if command.Kind == admin.Cancel && undos > 0 {
		fmt.Fprintf(out.Stderr, "%s. Each leaves its step's effect in place, and is owed.\n", control.DroppedUndos(undos))
	}
	return x.submit(ctx, c, out, command)
}

// item is an entry of any list. Its fields are as in admin.Request.
type item struct {
	ID           string       `json:"id"`
	Operation    string       `json:"operation"`
	Caller       string       `json:"caller"`
	CallerHash   string       `json:"caller_hash"`
	Queue        string       `json:"queue"`
	Paused       bool         `json:"paused"`
	Undo         bool         `json:"undo"`
	Actions      []admin.Kind `json:"actions"`
	OneAtATime   []admin.Kind `json:"one_at_a_time"`
	MayDuplicate bool         `json:"may_duplicate"`
}

// checkDuplicates returns a usage error if more of the items may cause a duplicate call than the
// operator has accepted, or if any may and they belong to several operations. The service has the
// same rule, but applies it to each batch separately.
func checkDuplicates(items []item, accepted int) error {
	var operations []string
	duplicates := 0
	for _, each := range items {
		if !slices.Contains(operations, each.Operation) {
			operations = append(operations, each.Operation)
		}
		if each.MayDuplicate {
			duplicates++
		}
	}

	problem := fmt.Sprintf("%d of %d calls may be duplicates, so nothing was changed", duplicates, len(items))
	if duplicates > 0 && len(operations) > 1 {
		return cli.Misusef("%s; select one of the operations %q with --name", problem, operations)
	}
	if duplicates > accepted {
		// The check above has left only one operation.
		return cli.Misusef("%s; to accept that for %q, add --duplicates %d", problem, operations[0], duplicates)
	}
	return nil
}

// checkPaused returns an error unless the queues of the items are paused. The service has the same
// rule, but may reject a later batch after it has accepted the first.
func checkPaused(ctx context.Context, api *adminapi.Client, items []item) error {
	var unpaused []string
	for _, each := range items {
		if !each.Paused {
			unpaused = append(unpaused, each.Queue)
		}
	}
	if len(unpaused) == 0 {
		return nil
	}

	// The queue of a removed job has no workers, and may no longer accept a pause.
	var overview struct{ Status admin.Status }
	if err := api.Get(ctx, "queues", nil, &overview); err != nil {
		return err
	}
	unpaused = slices.DeleteFunc(unpaused, func(id string) bool { return slices.Contains(overview.Status.NotRunning, id) })
	if err := control.RequirePause(unpaused); err != nil {
		return cli.Misuse(err)
	}
	return nil
}

// match returns the items of the list in --all that the filter selects. It skips those to which the
// action kind cannot be applied in bulk. It returns an error if no item is left, or more than --max.
// It keeps the list's order, so that dead letters are redriven oldest first.
//
// It reads the whole list before any action is submitted. Otherwise an item whose new call fails could
// return to the list and be selected a second time.
func (x *bulkCommand) match(ctx context.Context, api *adminapi.Client, out cli.Output, kind admin.Kind) ([]item, error) {
	query := x.query(batchSize)
	list := x.All
	if bulkLists[x.All] == nil {
		list = "work"
		query.Set("state", x.All)
	}

	var items []item
	seen := map[string]bool{} // an item that was rescheduled can be on two pages
	skipped := 0
	for {
		var page admin.Page[item]
		if err := api.Get(ctx, list, query, &page); err != nil {
			return nil, err
		}

		earlier := len(items)
		for _, each := range page.Items {
			canWork := slices.Contains(each.Actions, kind) || slices.Contains(bulkLists[x.All], kind)
			if !canWork || slices.Contains(each.OneAtATime, kind) {
				skipped++
			} else if !seen[each.ID] {
				seen[each.ID] = true
				items = append(items, each)
			}
		}
		if kind == admin.Cancel && x.All != "scheduled" {
			if err := checkPaused(ctx, api, items[earlier:]); err != nil {
				return nil, err
			}
		}
		if len(items) > x.Max {
			return nil, cli.Misusef("more than %d items match, so nothing was changed; narrow the filter or raise --max", x.Max)
		}
		if page.Next == "" && page.Skipped {
			fmt.Fprintln(out.Stderr, "part of a queue was not read, so more may match; run this again once it is shorter")
		}
		if page.Next == "" {
			break
		}
		query.Set("after", page.Next)
	}

	if len(items) == 0 && skipped == 0 {
		return nil, fmt.Errorf("nothing was changed: no item in the list %q matches; "+
			"--contains takes only whole words, IDs and keys, and retryproof admin status shows the names and counts", x.All)
	}
	if len(items) == 0 {
		return nil, fmt.Errorf("nothing was changed: %d items match, and %s can work for none in bulk now; "+
			"try one by its ID to see why", skipped, kind)
	}
	if skipped > 0 {
		fmt.Fprintf(out.Stderr, "skipping %d items for which %s cannot work in bulk now; try one by its ID to see why\n", skipped, kind)
	}

	return items, nil
}
