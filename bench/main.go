// Command bench measures the payment service end to end, compares the library with hand-written SQL,
// River, Watermill and DBOS, and writes a table and a chart. Start it with run.sh; see README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

type options struct {
	postgres, nats, kafka   string
	binary, only, out, note string
	rounds, events, backlog int
	rate                    int
	duration, latency       time.Duration
}

func (o options) command() string {
	return fmt.Sprintf("bench/run.sh -only '%s' -rounds %d -events %d -backlog %d -rate %d -duration %v -latency %v",
		o.only, o.rounds, o.events, o.backlog, o.rate, o.duration, o.latency)
}

func (o options) conditions() string {
	return strings.TrimSpace(fmt.Sprintf("%d cores, %s. %s", runtime.NumCPU(), runtime.Version(), o.note))
}

// scenario is one benchmark, run by several competing implementations (contenders). The report
// compares each of them with the first.
type scenario struct {
	name, title string
	units       []string
	contenders  []*contender
}

type contender struct {
	name   string
	run    workload
	rounds [][]float64
	err    error
}

// workload runs a benchmark once for one implementation and returns a value for each metric that
// the benchmark reports, such as requests/s.
type workload func(*trial) ([]float64, error)

func main() {
	o := options{
		postgres: os.Getenv("RETRYPROOF_TEST_POSTGRES"),
		nats:     os.Getenv("RETRYPROOF_TEST_NATS"),
		kafka:    os.Getenv("RETRYPROOF_TEST_KAFKA"),
	}
	flag.StringVar(&o.binary, "binary", "retryproof-payments", "path of the retryproof-payments binary")
	flag.StringVar(&o.only, "only", "", "run only the scenarios whose name matches this regular expression")
	flag.StringVar(&o.out, "out", "results", "path of the report files to update, without the extensions .md, .svg and .json")
	flag.StringVar(&o.note, "note", "", "description of the machine and its load, to include in the report")
	flag.IntVar(&o.rounds, "rounds", 3, "number of measurements of each implementation in a scenario")
	flag.IntVar(&o.events, "events", 4000, "number of events in each throughput measurement, and of requests in each storage measurement")
	flag.IntVar(&o.backlog, "backlog", 1_000_000, "number of unsent outbox events in the backlog scenario")
	flag.IntVar(&o.rate, "rate", 0, "payments to send per second (default: as fast as the service responds)")
	flag.DurationVar(&o.duration, "duration", 4*time.Second, "how long each time-limited measurement runs")
	flag.DurationVar(&o.latency, "latency", 0, "delay added to each database and broker round trip, such as 1ms")
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelError)

	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// run measures the scenarios that o selects. It rewrites the report after each one, so that an
// interrupted run keeps its results. A failed scenario does not stop the others.
func run(o options) error {
	only, err := regexp.Compile(o.only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	selected := slices.DeleteFunc(scenarios(), func(s scenario) bool { return !only.MatchString(s.name) })

	switch {
	case o.postgres == "":
		return errors.New("RETRYPROOF_TEST_POSTGRES is not set; use bench/run.sh")
	case len(selected) == 0:
		return errors.New("-only matches no scenario; bench/README.md lists them")
	case o.rounds < 1 || o.events < 100 || o.backlog < 100 || o.duration <= 0:
		return errors.New("-rounds and -duration must be positive, and -events and -backlog at least 100")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	saved, err := loadResults(o.out + ".json")
	if err != nil {
		return err
	}

	var errs []error
	for _, s := range selected {
		errs = append(errs, s.measure(ctx, o))
		if ctx.Err() != nil {
			return ctx.Err()
		}
		saved.record(s, o)
		errs = append(errs, writeReport(o.out, saved))
	}
	fmt.Print(table(selected))
	return errors.Join(errs...)
}

// measure runs every implementation in the scenario once per round. It rotates their order, so that
// changes in the machine's load affect all of them alike.
func (s scenario) measure(ctx context.Context, o options) (errs error) {
	for round := range o.rounds {
		for i := range s.contenders {
			c := s.contenders[(i+round)%len(s.contenders)]
			if c.err != nil {
				continue
			}

			began := time.Now()
			values, err := runTrial(ctx, o, c.run)
			if c.err = err; err != nil {
				errs = errors.Join(errs, fmt.Errorf("%s, %s: %w", s.name, c.name, err))
				fmt.Fprintf(os.Stderr, "%s, %s failed: %v\n", s.name, c.name, err)
				continue
			}
			c.rounds = append(c.rounds, values)
			fmt.Fprintf(os.Stderr, "%s, %s: %.1f (%.0f s)\n", s.name, c.name, values, time.Since(began).Seconds())
		}
	}
	return errs
}
