// Command outcomes makes the same calls with retryproof, River and DBOS while it injects faults into
// their workers, PostgreSQL and the provider. It prints the outcomes as Markdown tables, and fails if
// retryproof with a SearchLag has not finished every call exactly once. README.md describes the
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
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/clock"
)

const (
	processes   = 2
	concurrency = 8 // in each process
	callTimeout = 10 * time.Second

	// The peers' retries outlast the outage, and their polls keep every worker busy.
	maxAttempts  = 100
	pollInterval = 50 * time.Millisecond

	// Creating many databases at the same moment would slow the trials that are running.
	stagger = 2 * time.Second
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

func main() {
	only := flag.String("only", "", `run the rows whose "drill: provider: library" matches this regular expression`)
	runs := flag.Int("runs", 3, "number of trials of each row")
	parallel := flag.Int("parallel", 10*runtime.NumCPU(), "number of trials that run at a time")
	name := flag.String("worker", "", "internal: run as the worker with this name")
	index := flag.Int("cell", 0, "internal: the worker's row of the table")
	dir := flag.String("dir", "", "internal: the directory of the worker's sockets")
	flag.Parse()

	if *name != "" {
		log.Fatal(work(context.Background(), cells[*index], *dir, *name))
	}
	if err := compare(*only, *runs, *parallel); err != nil {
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

// compare runs several trials at a time, because they mostly wait. One that fails does not stop the others.
func compare(only string, runs, parallel int) error {
	if runs < 1 || parallel < 1 {
		return errors.New("-runs and -parallel must be positive")
	}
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

	var (
		mu       sync.Mutex
		outcomes = make([][]outcome, len(cells))
		errs     []error
	)
	record := func(index int, o outcome, err error) {
		mu.Lock()
		defer mu.Unlock()

		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", cells[index].title(), err))
			return
		}
		outcomes[index] = append(outcomes[index], o)
		errs = append(errs, cells[index].check(o.tally))
	}

	var group sync.WaitGroup
	slots := make(chan struct{}, parallel)
	for n := range runs * len(cells) {
		index := n % len(cells)
		if !selected(cells[index]) {
			continue
		}
		slots <- struct{}{}
		if clock.System().Sleep(ctx, stagger) != nil {
			break
		}
		group.Go(func() {
			o, err := measure(ctx, index)
			record(index, o, err)
			<-slots
		})
	}
	group.Wait()

	printTables(outcomes)
	return errors.Join(errors.Join(errs...), ctx.Err())
}

// printTables prints a table for each drill and provider, with the figure of every run in each column.
func printTables(outcomes [][]outcome) {
	var previous string
	for i, runs := range outcomes {
		if len(runs) == 0 {
			continue
		}
		c := cells[i]

		heading := fmt.Sprintf("%s, with a provider that %s", c.drill.name, c.kind)
		if heading != previous {
			previous = heading
			fmt.Printf("\n### %s\n\n", heading)
			fmt.Println("| Library | Replies cut off | Doubled | Lost | Left to an operator | Seconds to finish |")
			fmt.Println("|---|--:|--:|--:|--:|--:|")
		}

		var columns [5][]string
		for _, o := range runs {
			for column, figure := range o.figures() {
				columns[column] = append(columns[column], figure)
			}
		}
		fmt.Printf("| %s |", c.name)
		for _, figures := range columns {
			fmt.Printf(" %s |", strings.Join(figures, ", "))
		}
		fmt.Println()
	}
}

func (o outcome) figures() [5]string {
	took := "unfinished"
	if o.took > 0 {
		took = fmt.Sprintf("%.0f", o.took.Seconds())
	}
	return [5]string{
		strconv.Itoa(o.cutOff), strconv.Itoa(o.doubled), strconv.Itoa(o.lost), strconv.Itoa(o.operator), took,
	}
}
