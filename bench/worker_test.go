package main

// This file runs a worker in a separate process, which is this test binary with the flag -worker.

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"
)

var (
	workerKind = flag.String("worker", "", "makes this process a worker of the given kind")
	workerURL  = flag.String("worker-url", "", "that worker's database")
)

// A workerFunc defines a worker's work, and returns the function that runs it.
type workerFunc func(t *trial) (run func(context.Context) error, err error)

var workerKinds = map[string]workerFunc{
	"river":      pickupWorker(openRiverPickup),
	"retryproof": pickupWorker(openPickup),
	"poll-only":  pickupWorker(openPollOnlyPickup),
	"model":      modelWorker,
	"fleet":      fleetWorker,
}

func TestMain(m *testing.M) {
	flag.Parse()
	if *workerKind == "" {
		os.Exit(m.Run())
	}
	if err := serveAsWorker(workerKinds[*workerKind]); err != nil {
		log.Fatal(err)
	}
}

// serveAsWorker runs a worker until its input ends. For each line of that, it prints the number of its
// statements so far.
func serveAsWorker(open workerFunc) error {
	t := &trial{options: options{postgres: *workerURL}}
	t.ctx, t.fail = context.WithCancelCause(context.Background())
	defer t.close()

	sentStatements = new(atomic.Int64)
	run, err := open(t)
	if err != nil {
		return err
	}
	t.background(run)

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(sentStatements.Load())
	}
	return context.Cause(t.ctx)
}

// workerProcess is a process that runs [serveAsWorker].
type workerProcess struct {
	*os.Process
	input  io.Writer
	output *bufio.Reader
}

func (t *trial) startWorker(kind string) (workerProcess, error) {
	cmd := exec.CommandContext(t.ctx, os.Args[0], "-worker", kind, "-worker-url", t.postgres)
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
	return workerProcess{Process: cmd.Process, input: input, output: bufio.NewReader(output)}, nil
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
