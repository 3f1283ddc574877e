// Command kill9 repeatedly sends SIGKILL to a retryproof server while buyers pay with retries.
// It then verifies that every order produced exactly one charge, one credit, one notification and
// one entry in the merchant's daily totals, and that nothing is pending.
//
//	go run ./cmd/retryproof/kill9 --binary ./bin/retryproof [--store URL] [--queue URL] [--crash CMD] [--kills 10] [--buyers 50] [--seed N] [-- OTHER FLAGS OF SERVE]
//
// With --crash, every second kill runs that command instead, to crash and restart a dependency.
// With --servers, kill9 starts no server and every kill runs the command; see scripts/regions.sh.
//
// Charges and notifications are counted in the provider emulators' journals, independently of the
// database under test.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// options holds the command-line flags.
type options struct {
	binary, store, queue, data, listen, crash string
	// servers accept payments; emulators is the server that records charges and notifications.
	servers   []string
	emulators string
	// lossless requires every acknowledged payment to survive.
	lossless                      bool
	kills, buyers                 int
	minLife, maxLife, think, heal time.Duration
	seed                          uint64
	// extra holds extra flags for serve.
	extra []string
}

func main() {
	var o options
	flag.StringVar(&o.binary, "binary", "", "the retryproof binary (required)")
	flag.StringVar(&o.store, "store", "", "URL of an empty database for serve (default: SQLite in --data)")
	flag.StringVar(&o.queue, "queue", "", "queue URL for serve (default: embedded)")
	flag.StringVar(&o.crash, "crash", "",
		"command that kills and restarts a dependency, such as the broker; used for every second kill")

	flag.Func("servers", "comma-separated addresses of running servers that --crash kills; buyers fail over in this order", func(list string) error {
		o.servers = strings.Split(list, ",")
		return nil
	})

	flag.StringVar(&o.emulators, "outside", "",
		"address of the server that hosts the provider emulators for --servers")
	flag.BoolVar(&o.lossless, "lossless", false, "fail when --crash loses a payment that was acknowledged")
	flag.StringVar(&o.data, "data", "", "data directory for serve (default: a temporary directory)")
	flag.StringVar(&o.listen, "listen", "127.0.0.1:18080", "address to serve on")
	flag.IntVar(&o.kills, "kills", 10, "number of kills")
	flag.IntVar(&o.buyers, "buyers", 50, "number of concurrent buyers")
	flag.DurationVar(&o.minLife, "min-life", 300*time.Millisecond, "minimum time between readiness and a kill")
	flag.DurationVar(&o.maxLife, "max-life", 3*time.Second, "maximum time between readiness and a kill")
	flag.DurationVar(&o.think, "think", 0, "mean pause between a buyer's payments")
	flag.DurationVar(&o.heal, "heal", 3*time.Minute, "time allowed for recovery after the last kill")
	flag.Uint64Var(&o.seed, "seed", uint64(time.Now().UnixNano()), "random seed for kill times and orders")
	flag.Parse()
	o.extra = flag.Args()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	if o.binary == "" || (len(o.servers) > 0) != (o.emulators != "") ||
		o.emulators != "" && o.crash == "" || o.kills < 0 || o.buyers < 1 || o.maxLife < o.minLife {
		fmt.Fprintln(os.Stderr,
			"kill9: --binary is required; --servers requires --outside and --crash; limits: --kills ≥ 0, --buyers ≥ 1, --min-life ≤ --max-life")
		os.Exit(2)
	}
	if err := run(ctx, o); err != nil {
		fmt.Fprintf(os.Stderr, "kill9: %v\nkill9: reproduce with --seed %d\n", err, o.seed)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if o.data == "" {
		dir, err := os.MkdirTemp("", "retryproof-kill9-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }()
		o.data = dir
	}

	fmt.Printf("kill9: seed %d, %d kills, %d buyers, store %q, queue %q\n",
		o.seed, o.kills, o.buyers, o.store, o.queue)
	server := &server{options: o}
	regions := o.emulators != ""
	if !regions {
		o.servers, o.emulators = []string{o.listen}, o.listen
		if err := server.start(ctx); err != nil {
			return err
		}
		defer server.kill()
	}

	began := time.Now()
	buyerPool, err := newBuyerPool(o)
	if err != nil {
		return err
	}

	buyerPool.start(ctx)
	moments := rand.New(rand.NewPCG(o.seed, 1))
	for i := range o.kills {
		life := o.minLife + time.Duration(moments.Int64N(int64(o.maxLife-o.minLife)+1))
		if err := pause(ctx, life); err != nil {
			return err
		}

		fmt.Printf("kill9: kill %d after %v; %d payments acknowledged so far\n",
			i+1, life.Round(time.Millisecond), buyerPool.acknowledged())
		if regions || o.crash != "" && i%2 == 1 {
			if err := buyerPool.failover.crash(ctx, o); err != nil {
				return err
			}
			continue
		}

		server.kill()
		if err := server.start(ctx); err != nil {
			return err
		}
	}

	if err := pause(ctx, o.maxLife); err != nil {
		return err
	}
	if err := buyerPool.finish(o.heal); err != nil {
		return err
	}
	if regions {
		if err := buyerPool.retryLost(ctx, began); err != nil {
			return err
		}
	}

	return verify(ctx, o, buyerPool)
}

var pause = clock.System().Sleep
