// Command kill9 kills a retryproof server at random moments, again and again,
// while buyers pay with retries, and then counts: every intent of a buyer must
// have become one charge, one credit and one notification, be in its merchant's daily
// totals once, and nothing may be left pending.
//
//	go run ./cmd/retryproof/kill9 --binary ./bin/retryproof [--store URL] [--queue URL] [--crash CMD] [--kills 10] [--buyers 50] [--seed N] [-- OTHER FLAGS OF SERVE]
//
// With --crash every other kill is a run of that command, which kills a server that
// retryproof uses and starts it again. With --servers nothing is started here, and every kill is that
// command's: see scripts/regions.sh.
//
// The charges are counted where the processor keeps them and the notifications
// where the phones show them, in files of their own, not in the ledger.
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

// options say what to kill, how often, and after how long.
type options struct {
	binary, store, queue, data, listen, crash string
	// servers are where buyers pay, and outside is where their charges and notifications are counted.
	servers []string
	outside string
	// lossless: an answer must outlive every kill.
	lossless                      bool
	kills, buyers                 int
	minLife, maxLife, think, heal time.Duration
	seed                          uint64
	// more are flags that serve gets besides.
	more []string
}

func main() {
	var o options
	flag.StringVar(&o.binary, "binary", "", "the retryproof binary (required)")
	flag.StringVar(&o.store, "store", "", "serve's --store; an empty database, or empty for SQLite in --data")
	flag.StringVar(&o.queue, "queue", "", "serve's --queue; empty for the embedded one")
	flag.StringVar(&o.crash, "crash", "", "a command that kills and starts another server, such as the queue's; for every other kill")
	flag.Func("servers", "addresses of servers that --crash kills, separated by commas; buyers go to the next when one does not answer", func(list string) error {
		o.servers = strings.Split(list, ",")
		return nil
	})
	flag.StringVar(&o.outside, "outside", "", "address of the serve that is processor and phones for --servers")
	flag.BoolVar(&o.lossless, "lossless", false, "fail when --crash loses a payment that was acknowledged")
	flag.StringVar(&o.data, "data", "", "serve's --data; a new temporary folder when empty")
	flag.StringVar(&o.listen, "listen", "127.0.0.1:18080", "address to serve on")
	flag.IntVar(&o.kills, "kills", 10, "how often the server is killed")
	flag.IntVar(&o.buyers, "buyers", 50, "how many buyers pay at a time")
	flag.DurationVar(&o.minLife, "min-life", 300*time.Millisecond, "shortest life of a server after it is ready")
	flag.DurationVar(&o.maxLife, "max-life", 3*time.Second, "longest life")
	flag.DurationVar(&o.think, "think", 0, "how long a buyer waits between two payments, on average")
	flag.DurationVar(&o.heal, "heal", 3*time.Minute, "time to settle after the last kill")
	flag.Uint64Var(&o.seed, "seed", uint64(time.Now().UnixNano()), "seed of the moments and the orders")
	flag.Parse()
	o.more = flag.Args()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if o.binary == "" || (len(o.servers) > 0) != (o.outside != "") || o.outside != "" && o.crash == "" || o.kills < 0 || o.buyers < 1 || o.maxLife < o.minLife {
		fmt.Fprintln(os.Stderr, "kill9: --binary is needed, --servers, --outside and --crash go together, and --kills ≥ 0, --buyers ≥ 1, --min-life ≤ --max-life")
		os.Exit(2)
	}
	if err := run(ctx, o); err != nil {
		fmt.Fprintf(os.Stderr, "kill9: %v\nkill9: repeat with --seed %d\n", err, o.seed)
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
	fmt.Printf("kill9: seed %d, %d kills, %d buyers, store %q, queue %q\n", o.seed, o.kills, o.buyers, o.store, o.queue)
	server := &server{options: o}
	regions := o.outside != ""
	if !regions {
		o.servers, o.outside = []string{o.listen}, o.listen
		if err := server.start(ctx); err != nil {
			return err
		}
		defer server.kill()
	}
	began := time.Now()
	crowd, err := newCrowd(o)
	if err != nil {
		return err
	}
	crowd.start(ctx)
	moments := rand.New(rand.NewPCG(o.seed, 1))
	for i := range o.kills {
		life := o.minLife + time.Duration(moments.Int64N(int64(o.maxLife-o.minLife)+1))
		if err := pause(ctx, life); err != nil {
			return err
		}
		fmt.Printf("kill9: kill %d after %v; %d payments answered so far\n", i+1, life.Round(time.Millisecond), crowd.answered())
		if regions || o.crash != "" && i%2 == 1 {
			if err := crowd.nearest.lose(ctx, o); err != nil {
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
	if err := crowd.finish(o.heal); err != nil {
		return err
	}
	if regions {
		if err := crowd.tapAgain(ctx, began); err != nil {
			return err
		}
	}
	return settle(ctx, o, crowd)
}

var pause = clock.System().Sleep
