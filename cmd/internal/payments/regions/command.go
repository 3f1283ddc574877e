// Package regions implements "retryproof-payments regions", and the checks that keep the configuration of
// all Regions in agreement. A Region is one deployment of the payment service. All Regions share
// one database, which lists them and records each merchant's home, the Region that handles its
// payments.
package regions

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/retrytype"
)

// Command holds the subcommands of "retryproof-payments regions" and their shared --store flag.
type Command struct {
	// Open is set by the program, so that this package imports no client of a database server.
	Open open.Func `kong:"-"`

	Store string `type:"address" env:"RETRYPROOF_STORE" required:"" placeholder:"URL" help:"URL of the database that all Regions share. Use file:PATH to read the URL from a file."`

	List   listCommand   `cmd:"" help:"List the Regions, their status and their number of merchants."`
	Add    addCommand    `cmd:"" help:"Add a Region, or change its URL. Existing merchants stay where they are."`
	Move   moveCommand   `cmd:"" help:"Move merchants to another Region. Safe to interrupt and to repeat."`
	Remove removeCommand `cmd:"" help:"Remove a Region. Stop it first and, unless it is the last one, move its merchants to other Regions."`
}

// withDirectory opens the database at url, calls fn with its directory of Regions and merchants,
// and closes it. It never creates or migrates a database, so a mistyped URL cannot start a second
// installation.
func withDirectory(ctx context.Context, openStore open.Func, url string, fn func(region.Directory) error) error {
	if url == "" || url == "memory" {
		return cli.Misusef("Regions require --store with the URL of the database that they all share")
	}

	db, err := openStore(ctx, url, region.Tables(), open.RequireSchema)
	if err != nil {
		return fmt.Errorf("%w; all Regions must use one database, with its tables created by retryproof-payments migrate up", err)
	}
	defer func() { _ = db.Close() }()

	err = fn(region.Directory{DB: db.DB})
	if retrytype.CodeOf(err) == retrytype.CodeInvalid {
		return cli.Misuse(err)
	}
	return err
}

// find returns the entry in members for the Region with the given name, or the zero Member.
func find(members []region.Member, name string) region.Member {
	if i := slices.IndexFunc(members, func(m region.Member) bool { return m.Name == name }); i >= 0 {
		return members[i]
	}
	return region.Member{}
}

// stoppedAfter is how long a Region must miss its heartbeats to count as stopped.
const stoppedAfter = 15 * time.Second

func running(m region.Member) bool { return time.Since(m.SeenAt) < stoppedAfter }

type listCommand struct {
	Merchants bool `help:"List each merchant and its home Region instead."`
	cli.FormatFlag
}

// listed is one Region in the output of "regions list".
type listed struct {
	region.Member
	Running   bool `json:"running"`
	Merchants int  `json:"merchants"`
}

func (c *listCommand) Run(ctx context.Context, parent *Command, out cli.Output) error {
	return withDirectory(ctx, parent.Open, parent.Store, func(d region.Directory) error {
		if c.Merchants {
			return c.printHomes(ctx, d, out)
		}
		return c.printRegions(ctx, d, out)
	})
}

func (c *listCommand) printRegions(ctx context.Context, d region.Directory, out cli.Output) error {
	members, err := d.Members(ctx)
	if err != nil {
		return err
	}

	counts := map[string]int{}
	err = d.EachCaller(ctx, func(_, home string) error {
		counts[home]++
		return nil
	})
	if err != nil {
		return err
	}

	all := []listed{}
	for _, m := range members {
		all = append(all, listed{Member: m, Running: running(m), Merchants: counts[m.Name]})
	}
	if c.Format == "json" {
		return out.JSON(all)
	}

	table := cli.NewTable(out.Stdout)
	table.Row("REGION", "URL", "RUNNING", "MERCHANTS")
	for _, r := range all {
		table.Row(r.Name, r.URL, r.Running, r.Merchants)
	}
	return table.Flush()
}

// printHomes prints each merchant and its home Region. It prints them as it reads them, one per
// line, so that a long list is never held in memory.
func (c *listCommand) printHomes(ctx context.Context, d region.Directory, out cli.Output) error {
	return d.EachCaller(ctx, func(merchant, home string) error {
		if c.Format == "json" {
			return out.JSON(map[string]string{"merchant": merchant, "home": home})
		}
		_, err := fmt.Fprintln(out.Stdout, clip.Row(merchant, home))
		return err
	})
}

type addCommand struct {
	Name string `arg:"" help:"Name of the Region to add. Start its servers with serve --region NAME."`
	URL  string `arg:"" help:"The https URL at which other Regions and clients reach this Region."`
}

func (c *addCommand) Run(ctx context.Context, parent *Command, out cli.Output) error {
	return withDirectory(ctx, parent.Open, parent.Store, func(d region.Directory) error {
		if err := d.Add(ctx, c.Name, c.URL); err != nil {
			return err
		}
		fmt.Fprintf(out.Stdout, "Region %s is registered in installation %s\n", c.Name, d.DB.ID())
		return nil
	})
}

type removeCommand struct {
	Name string `arg:"" help:"Name of the Region to remove."`
}

func (c *removeCommand) Run(ctx context.Context, parent *Command, out cli.Output) error {
	return withDirectory(ctx, parent.Open, parent.Store, func(d region.Directory) error {
		members, err := d.Members(ctx)
		if err != nil {
			return err
		}
		if running(find(members, c.Name)) {
			return fmt.Errorf("cannot remove Region %s: it was running within the last %v; stop it first", c.Name, stoppedAfter)
		}

		err = d.Remove(ctx, c.Name)
		if retrytype.CodeOf(err) == retrytype.CodeStateChanged {
			return fmt.Errorf("%w: run retryproof-payments regions move --from %s --to REGION first", err, c.Name)
		}
		if err == nil {
			fmt.Fprintf(out.Stdout, "Region %s is no longer registered in installation %s\n", clip.Line(c.Name), d.DB.ID())
		}
		return err
	})
}

type moveCommand struct {
	Merchant []string `xor:"who" required:"" placeholder:"ID" sep:"none" help:"Merchant to move, even one without payments; repeatable."`
	From     string   `xor:"who" required:"" placeholder:"REGION" help:"Move every merchant of this Region, even if it is down."`
	To       string   `required:"" placeholder:"REGION" help:"The merchants' new home Region."`
	Force    bool     `help:"Move even if --to is down; payments get 503 until it starts."`
}

func (c *moveCommand) Run(ctx context.Context, parent *Command, out cli.Output) error {
	if c.From == c.To {
		return cli.Misusef("--from and --to must be different Regions")
	}
	for _, merchant := range c.Merchant {
		if merchant == "" || retrytype.CheckText("merchant", merchant) != nil {
			return cli.Misusef("--merchant %q is not a merchant ID", merchant)
		}
	}

	return withDirectory(ctx, parent.Open, parent.Store, func(d region.Directory) error {
		if err := c.checkRegions(ctx, d); err != nil {
			return err
		}

		moved := 0
		err := c.each(ctx, d, func(merchant string) error {
			if err := move(ctx, d, merchant, c.To); err != nil {
				return err
			}
			moved++
			_, err := fmt.Fprintf(out.Stdout, "merchant %s is now handled by Region %s\n", clip.Line(merchant), c.To)
			return err
		})
		if err != nil {
			return fmt.Errorf("stopped after moving %d merchants; repeat the command to continue: %w", moved, err)
		}

		fmt.Fprintf(out.Stdout, "merchants moved: %d\n", moved)
		return nil
	})
}

// checkRegions returns an error if --from or --to is not a registered Region. Unless --force is
// set, it also returns one if the --to Region is not running, or if the server at its URL belongs
// to another Region or uses another database.
func (c *moveCommand) checkRegions(ctx context.Context, d region.Directory) error {
	members, err := d.Members(ctx)
	if err != nil {
		return err
	}

	to := find(members, c.To)
	switch {
	case to.Name == "":
		return cli.Misusef("--to %q is not a Region; see retryproof-payments regions list", c.To)
	case c.From != "" && find(members, c.From).Name == "":
		return cli.Misusef("--from %q is not a Region; see retryproof-payments regions list", c.From)
	case c.Force:
		return nil
	case !running(to):
		return fmt.Errorf("cannot move the merchants, because Region %s is not running: "+
			"start serve --region %[1]s, or add --force", c.To)
	}

	// Ignore a failure to fetch. The Region's URL may be unreachable from this machine, and its
	// heartbeat has already shown that it is running.
	if peer, err := fetch(ctx, NewTransport(), to); err == nil {
		return peer.is(to, d.DB.ID())
	}
	return nil
}

// each calls f for each merchant to move: those in --merchant, or all that are assigned to the
// Region in --from.
func (c *moveCommand) each(ctx context.Context, d region.Directory, f func(merchant string) error) error {
	for _, merchant := range c.Merchant {
		if err := f(merchant); err != nil {
			return err
		}
	}
	if c.From == "" {
		return nil
	}

	return d.EachCaller(ctx, func(merchant, home string) error {
		if home != c.From {
			return nil
		}
		return f(merchant)
	})
}

// move assigns the merchant to the Region (deployment) named to, which then handles its payments.
// It retries with backoff, because the merchant's concurrent payments compete for the database row
// that records the assignment.
func move(ctx context.Context, d region.Directory, merchant, to string) error {
	const retries, timeout = 20, 30 * time.Second

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	attempt := func(ctx context.Context) error { return d.Move(ctx, merchant, to) }
	return backoff.Retry(ctx, clock.System(), entropy.System(), retries, attempt, func() {})
}
