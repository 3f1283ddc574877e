// Command outcomes makes the same calls with retryproof, River and DBOS while it injects faults into
// their workers, PostgreSQL and the provider. It prints the outcomes as a Markdown table, and fails if
// retryproof with a SearchLag has not finished every call exactly once. bench/README.md describes the
// method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
)

const (
	processes   = 2
	concurrency = 8 // in each process
	callTimeout = 10 * time.Second

	// The peers' retries outlast the outage, and their polls keep every worker busy.
	maxAttempts  = 25
	pollInterval = 50 * time.Millisecond

	// What the libraries are told about the provider. Each has a margin over the drill's true figure.
	longLag  = 35 * time.Second
	shortLag = 10 * time.Second
	window   = 20 * time.Second
)

// A library makes the calls, which are numbered from 0.
type library interface {
	// enqueue creates the tables and stores every call, without making any.
	enqueue(ctx context.Context, pool *pgxpool.Pool, calls int) (listFunc, error)

	// work makes calls until the process is killed. Its replacement has the same name.
	work(ctx context.Context, pool *pgxpool.Pool, api providerClient, name string) error
}

// A listFunc returns the calls that a library shows as failed or unfinished.
type listFunc func(context.Context) ([]openCall, error)

// A cell is one row of the table.
type cell struct {
	drill   drill
	kind    providerKind
	name    string
	library library
}

func (c cell) title() string { return fmt.Sprintf("%s: %s: %s", c.drill.name, c.kind, c.name) }

// check returns an error if t breaks the promise of Operation.SearchLag.
func (c cell) check(t tally) error {
	l, ok := c.library.(retryproofLibrary)
	if !ok || l.lag == 0 {
		return nil
	}
	if t.doubled+t.lost+t.operator > 0 {
		return fmt.Errorf("%s: calls were doubled, lost or left to an operator", c.title())
	}
	return nil
}

var cells = []cell{
	{crashes, deduplicates, "retryproof, `Within`", retryproofLibrary{repeat: retryproof.Within(23 * time.Hour)}},
	{crashes, deduplicates, "River", riverLibrary{}},
	{crashes, deduplicates, "DBOS", dbosLibrary{}},

	{crashes, searchable, "retryproof, `Never`", retryproofLibrary{repeat: retryproof.Never()}},
	{crashes, searchable, "retryproof, `Never`, `SearchLag`", retryproofLibrary{retryproof.Never(), shortLag}},
	{crashes, searchable, "retryproof, `UpTo(2)`", retryproofLibrary{repeat: retryproof.UpTo(2)}},
	{crashes, searchable, "River", riverLibrary{}},
	{crashes, searchable, "DBOS", dbosLibrary{}},

	{crashes, neither, "retryproof, `UpTo(2)`", retryproofLibrary{repeat: retryproof.UpTo(2)}},
	{crashes, neither, "River", riverLibrary{}},
	{crashes, neither, "DBOS", dbosLibrary{}},
	{crashes, neither, "retryproof, `Never`", retryproofLibrary{repeat: retryproof.Never()}},
	{crashes, neither, "River, one attempt", riverLibrary{oneAttempt: true}},
	{crashes, neither, "DBOS, one attempt", dbosLibrary{oneAttempt: true}},

	{laggingSearch, searchable, "retryproof, `Never`, `SearchLag`", retryproofLibrary{retryproof.Never(), longLag}},
	{laggingSearch, searchable, "retryproof, `UpTo(2)`, `SearchLag`", retryproofLibrary{retryproof.UpTo(2), longLag}},
	{laggingSearch, searchable, "River", riverLibrary{lag: longLag}},
	{laggingSearch, searchable, "DBOS", dbosLibrary{lag: longLag}},

	{lateRequests, searchable, "retryproof, `Never`, `SearchLag`", retryproofLibrary{retryproof.Never(), longLag}},
	{lateRequests, searchable, "River", riverLibrary{lag: longLag}},
	{lateRequests, searchable, "DBOS", dbosLibrary{lag: longLag}},

	{outageOfCalls, both, "retryproof, `Within`, `SearchLag`", retryproofLibrary{retryproof.Within(window), shortLag}},
	{outageOfCalls, both, "River", riverLibrary{lag: shortLag}},
	{outageOfCalls, both, "DBOS", dbosLibrary{lag: shortLag}},

	{outageOfAll, both, "retryproof, `Within`, `SearchLag`", retryproofLibrary{retryproof.Within(window), shortLag}},
	{outageOfAll, both, "River", riverLibrary{lag: shortLag}},
	{outageOfAll, both, "DBOS", dbosLibrary{lag: shortLag}},

	{lossyFailover, searchable, "retryproof, `Never`, `SearchLag`", retryproofLibrary{retryproof.Never(), shortLag}},
	{lossyFailover, searchable, "River", riverLibrary{lag: shortLag}},
	{lossyFailover, searchable, "DBOS", dbosLibrary{lag: shortLag}},
}

func main() {
	only := flag.String("only", "", `run the rows whose "drill: provider: library" matches this regular expression`)
	name := flag.String("worker", "", "internal: run as the worker with this name")
	index := flag.Int("cell", 0, "internal: the worker's row of the table")
	dir := flag.String("dir", "", "internal: the directory of the worker's sockets")
	flag.Parse()

	if *name != "" {
		log.Fatal(work(context.Background(), cells[*index], *dir, *name))
	}
	if err := compare(*only); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, c cell, dir, name string) error {
	pool, err := connect(ctx, dir)
	if err != nil {
		return err
	}
	defer pool.Close()
	return c.library.work(ctx, pool, newProviderClient(c.kind, dir), name)
}

// compare runs the cells concurrently, because they mostly wait. One that fails does not stop the others.
func compare(only string) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	selected := func(c cell) bool { return pattern.MatchString(c.title()) }
	if !slices.ContainsFunc(cells, selected) {
		return fmt.Errorf("-only: no row matches %q", only)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	outcomes := make([]*outcome, len(cells))
	errs := make([]error, len(cells))
	var group sync.WaitGroup
	for i, c := range cells {
		if !selected(c) {
			continue
		}
		group.Go(func() {
			o, err := measure(ctx, i)
			if err != nil {
				errs[i] = fmt.Errorf("%s: %w", c.title(), err)
				return
			}
			outcomes[i] = &o
			errs[i] = c.check(o.tally)
		})
	}
	group.Wait()

	printTable(outcomes)
	return errors.Join(errs...)
}

// printTable prints the cells that have an outcome.
func printTable(outcomes []*outcome) {
	fmt.Println("| Drill | Provider | Library | Replies cut off | Doubled | Lost | Left to an operator | Time to finish |")
	fmt.Println("|---|---|---|--:|--:|--:|--:|--:|")

	var previous string
	for i, o := range outcomes {
		if o == nil {
			continue
		}
		c := cells[i]

		heading := fmt.Sprintf("%s | %s", c.drill.name, c.kind)
		if heading == previous {
			heading = "|"
		} else {
			previous = heading
		}
		took := "unfinished"
		if o.took > 0 {
			took = fmt.Sprintf("%.0f s", o.took.Seconds())
		}
		fmt.Printf("| %s | %s | %d | %d | %d | %d | %s |\n",
			heading, c.name, o.cutOff, o.doubled, o.lost, o.operator, took)
	}
}
