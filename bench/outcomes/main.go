// Command outcomes makes the same calls with retryproof, River and DBOS while it kills their workers,
// restarts PostgreSQL and takes the provider down. It prints what became of the calls as a Markdown
// table. bench/README.md describes the method.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
)

const (
	calls       = 1000
	processes   = 2
	concurrency = 8 // in each process
	callTimeout = 10 * time.Second

	// The peers' retries outlast the outage, and their polls keep every worker busy.
	maxAttempts  = 25
	pollInterval = 50 * time.Millisecond
)

// A library makes the calls, which are numbered from 0.
type library interface {
	// enqueue creates the tables and stores every call, without making any.
	enqueue(ctx context.Context, pool *pgxpool.Pool) (listFunc, error)

	// work makes calls until the process is killed. Its replacement has the same name.
	work(ctx context.Context, pool *pgxpool.Pool, api providerClient, name string) error
}

// A listFunc returns the calls that a library shows as failed or unfinished.
type listFunc func(context.Context) ([]openCall, error)

// A cell is one row of the table.
type cell struct {
	provider providerKind
	name     string
	library  library
}

var cells = []cell{
	{deduplicates, "retryproof, `Within`", retryproofLibrary{retryproof.Within(23 * time.Hour)}},
	{deduplicates, "River", riverLibrary{}},
	{deduplicates, "DBOS", dbosLibrary{}},

	{searchable, "retryproof, `Never`", retryproofLibrary{retryproof.Never()}},
	{searchable, "retryproof, `UpTo(2)`", retryproofLibrary{retryproof.UpTo(2)}},
	{searchable, "River", riverLibrary{}},
	{searchable, "DBOS", dbosLibrary{}},

	{neither, "retryproof, `UpTo(2)`", retryproofLibrary{retryproof.UpTo(2)}},
	{neither, "River", riverLibrary{}},
	{neither, "DBOS", dbosLibrary{}},
	{neither, "retryproof, `Never`", retryproofLibrary{retryproof.Never()}},
	{neither, "River, one attempt", riverLibrary{oneAttempt: true}},
	{neither, "DBOS, one attempt", dbosLibrary{oneAttempt: true}},
}

func main() {
	name := flag.String("worker", "", "internal: run as the worker with this name")
	index := flag.Int("cell", 0, "internal: the worker's row of the table")
	dir := flag.String("dir", "", "internal: the directory of the worker's sockets")
	flag.Parse()

	if *name != "" {
		log.Fatal(work(context.Background(), cells[*index], *dir, *name))
	}
	if err := compare(); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, c cell, dir, name string) error {
	pool, err := connect(ctx, dir)
	if err != nil {
		return err
	}
	defer pool.Close()
	return c.library.work(ctx, pool, newProviderClient(c.provider, dir), name)
}

// compare runs the cells concurrently, because they mostly wait.
func compare() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	tallies := make([]tally, len(cells))
	group, ctx := errgroup.WithContext(ctx)
	for i, c := range cells {
		group.Go(func() (err error) {
			tallies[i], err = measure(ctx, i)
			if err != nil {
				return fmt.Errorf("%s: %s: %w", c.provider, c.name, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	fmt.Println("| Provider | Library | Replies cut off | Doubled | Lost | Left to an operator |")
	fmt.Println("|---|---|--:|--:|--:|--:|")
	for i, c := range cells {
		heading := c.provider
		if i > 0 && cells[i-1].provider == heading {
			heading = ""
		}
		t := tallies[i]
		fmt.Printf("| %s | %s | %d | %d | %d | %d |\n", heading, c.name, t.cutOff, t.doubled, t.lost, t.operator)
	}
	return nil
}
