package main

// This benchmark measures how soon an idle worker starts what another process has committed.

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/saga"
)

var (
	pickups = flag.Int("pickups", 41, "number of items of each kind whose delay is measured")

	workerURL      = flag.String("worker-url", "", "makes this process the worker of BenchmarkPickup, on this database")
	workerInterval = flag.Duration("worker-interval", 0, "that worker's PollInterval; zero selects River")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *workerURL == "" {
		os.Exit(m.Run())
	}
	if err := serveAsWorker(); err != nil {
		log.Fatal(err)
	}
}

// BenchmarkPickup compares River's defaults with three values of Config.PollInterval. River has only jobs.
func BenchmarkPickup(b *testing.B) {
	b.Run("river", func(b *testing.B) { measure(b, pickUp(0), "idle-statements/s", "job-ms") })

	for _, interval := range []time.Duration{time.Second, 100 * time.Millisecond, 50 * time.Millisecond} {
		b.Run(interval.String(), func(b *testing.B) {
			measure(b, pickUp(interval), "idle-statements/s", "job-ms", "event-ms", "saga-ms")
		})
	}
}

// pickupClient is the part of an application that its web process and its worker share.
type pickupClient struct {
	starts []func() error // each commits one item of its kind
	run    func(context.Context) error
}

// openPickupClient defines work of each kind, which calls began. A zero interval selects River.
func openPickupClient(t *trial, interval time.Duration, began func()) (pickupClient, error) {
	if interval == 0 {
		queue, err := riverJobs(t, 0, began)
		startJob := func() error { return queue.start(1) }
		return pickupClient{starts: []func() error{startJob}, run: queue.run}, err
	}

	if err := t.newPool(); err != nil {
		return pickupClient{}, err
	}
	client, err := t.newClient(retryproof.Config{PollInterval: interval})
	if err != nil {
		return pickupClient{}, err
	}

	job, jobErr := retryproof.DefineJob(client, "plain", func(context.Context, plainJob) error {
		began()
		return nil
	})
	subscribeErr := client.Subscribe("handle", func(context.Context, pgx.Tx, retryproof.Message) error {
		began()
		return nil
	})
	checkout, sagaErr := saga.Define(client, "checkout", saga.Call("charge", saga.Operation[pgx.Tx, charge, string]{
		Repeat: retryproof.Within(time.Hour),
		Call: func(_ context.Context, key string, _ charge) (string, error) {
			began()
			return key, nil
		},
	}))
	if err := errors.Join(jobErr, subscribeErr, sagaErr); err != nil {
		return pickupClient{}, err
	}

	commit := func(f func(context.Context, pgx.Tx) error) func() error {
		return func() error { return client.Transact(t.ctx, f) }
	}
	startJob := commit(func(ctx context.Context, tx pgx.Tx) error {
		_, err := job.Start(ctx, tx, plainJob{})
		return err
	})
	publish := commit(func(ctx context.Context, tx pgx.Tx) error {
		return client.Publish(ctx, tx, retryproof.Event{Type: "paid"})
	})
	startSaga := commit(func(ctx context.Context, tx pgx.Tx) error {
		key := retryproof.Key(fmt.Sprint(rand.Uint64()))
		_, err := checkout.Start(ctx, tx, retryproof.Scope{Key: key}, chargeOf(0))
		return err
	})
	return pickupClient{starts: []func() error{startJob, publish, startSaga}, run: client.Run}, nil
}

// serveAsWorker prints the time at which each item begins, in Unix nanoseconds. For each line of its input,
// it prints the number of its statements so far. It ends with its input.
func serveAsWorker() error {
	t := &trial{options: options{postgres: *workerURL}}
	t.ctx, t.fail = context.WithCancelCause(context.Background())
	defer t.close()

	sentStatements = new(atomic.Int64)
	client, err := openPickupClient(t, *workerInterval, func() { fmt.Println(time.Now().UnixNano()) })
	if err != nil {
		return err
	}
	t.background(client.run)

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(sentStatements.Load())
	}
	return context.Cause(t.ctx)
}

// workerProcess is a process that runs [serveAsWorker].
type workerProcess struct {
	input  io.Writer
	output *bufio.Reader
}

func (t *trial) startWorker(interval time.Duration) (workerProcess, error) {
	cmd := exec.CommandContext(t.ctx, os.Args[0], "-worker-url", t.postgres, "-worker-interval", interval.String())
	cmd.Stderr = os.Stderr
	input, inputErr := cmd.StdinPipe()
	output, outputErr := cmd.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return workerProcess{}, err
	}
	if err := cmd.Start(); err != nil {
		return workerProcess{}, err
	}
	t.cleanup(func() { _ = cmd.Wait() })
	return workerProcess{input: input, output: bufio.NewReader(output)}, nil
}

func (w workerProcess) readNumber() (n int64, err error) {
	_, err = fmt.Fscanln(w.output, &n)
	return n, err
}

// statementsAfter waits for d, and returns how many statements the worker has sent since its start.
func (w workerProcess) statementsAfter(t *trial, d time.Duration) (int64, error) {
	if err := t.sleep(d); err != nil {
		return 0, err
	}
	if _, err := fmt.Fprintln(w.input); err != nil {
		return 0, err
	}
	return w.readNumber()
}

// medianDelay returns the milliseconds from the return of start until the worker begins that item.
func (w workerProcess) medianDelay(t *trial, interval time.Duration, start func() error) (float64, error) {
	var delays []float64
	for range *pickups {
		// Outlast River's FetchCooldown, and commit anywhere between two polls.
		pause := 150*time.Millisecond + rand.N(interval*9/8+1)
		if err := t.sleep(pause); err != nil {
			return 0, err
		}

		if err := start(); err != nil {
			return 0, err
		}
		committedAt := time.Now().UnixNano()
		beganAt, err := w.readNumber()
		if err != nil {
			return 0, err
		}
		delays = append(delays, float64(beganAt-committedAt)/1e6)
	}
	slices.Sort(delays)
	return delays[len(delays)/2], nil
}

// pickUp returns a workload in which this process only stores work. Its values are the idle worker's
// statements per second, and the median delay of each kind of work.
func pickUp(interval time.Duration) workload {
	return func(t *trial) ([]float64, error) {
		web, err := openPickupClient(t, interval, nil)
		if err != nil {
			return nil, err
		}
		worker, err := t.startWorker(interval)
		if err != nil {
			return nil, err
		}

		before, err := worker.statementsAfter(t, 3*warmUp)
		if err != nil {
			return nil, err
		}
		after, err := worker.statementsAfter(t, t.duration)
		if err != nil {
			return nil, err
		}
		values := []float64{float64(after-before) / t.duration.Seconds()}

		for _, start := range web.starts {
			delay, err := worker.medianDelay(t, interval, start)
			if err != nil {
				return nil, err
			}
			values = append(values, delay)
		}
		return values, nil
	}
}
