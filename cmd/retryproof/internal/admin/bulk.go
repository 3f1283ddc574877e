package admin

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/adminapi"
	"github.com/retryproof/retryproof/cmd/internal/cli"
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

// bulkLists holds the values of --all, with the actions of a list whose items do not state theirs.
var bulkLists = map[string][]admin.Kind{
	"held": nil, "unknown": nil, "failed": nil, "retrying": nil, "waiting": nil, "scheduled": nil,

	"conflicts":    {admin.Dismiss},
	"dead-letters": {admin.Redrive, admin.Discard},
}

func (x *bulkCommand) Run(ctx context.Context, c *Command, parsed *kong.Context, out cli.Output) error {
	return x.run(ctx, c, out, admin.Command{Kind: admin.Kind(parsed.Selected().Name)})
}

func (x *bulkCommand) run(ctx context.Context, c *Command, out cli.Output, command admin.Command) error {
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
	err := c.with(ctx, func(api *adminapi.Client) (err error) {
		command.Targets, err = x.match(ctx, api, out, command.Kind)
		return err
	})
	if err != nil {
		return err
	}
	return x.submit(ctx, c, out, command)
}

// match returns the IDs that the filter selects. It reads them all before anything changes, because
// an item whose new call fails returns to the list, and must not be taken again.
func (x *bulkCommand) match(ctx context.Context, api *adminapi.Client, out cli.Output, kind admin.Kind) ([]string, error) {
	query := url.Values{"name": {x.Name}, "contains": {x.Contains}, "limit": {strconv.Itoa(batchSize)}}

	var ids []string
	skipped := 0
	for {
		var page admin.Page[struct {
			ID      string
			Actions []admin.Kind
		}]
		if err := api.Get(ctx, x.All, query, &page); err != nil {
			return nil, err
		}

		for _, item := range page.Items {
			if slices.Contains(item.Actions, kind) || slices.Contains(bulkLists[x.All], kind) {
				ids = append(ids, item.ID)
			} else {
				skipped++
			}
		}
		if len(ids) > x.Max {
			return nil, cli.Misusef("more than %d items match, so nothing was changed; narrow the filter or raise --max", x.Max)
		}
		if page.Next == "" {
			break
		}
		query.Set("after", page.Next)
	}

	if len(ids) == 0 && skipped == 0 {
		return nil, fmt.Errorf("nothing was changed: no item in the list %q matches; "+
			"retryproof admin status shows the names and counts", x.All)
	}
	if len(ids) == 0 {
		return nil, fmt.Errorf("nothing was changed: %d items match, and %s can work for none", skipped, kind)
	}
	if skipped > 0 {
		fmt.Fprintf(out.Stderr, "skipping %d items for which %s cannot work\n", skipped, kind)
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil // an item that was rescheduled can be on two pages
}
