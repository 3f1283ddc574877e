package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strconv"
	"time"
)

const (
	downtime      = 5 * time.Second
	callsPerFault = 55
	patience      = 2 * time.Minute // for the next fault to be due, and for the end after the last
)

// A trial is the run of one cell.
type trial struct {
	index    int
	db       *database
	provider *provider
	workers  [processes]*exec.Cmd
	kills    int
	log      *log.Logger
}

func measure(ctx context.Context, index int) (_ tally, err error) {
	dir, err := os.MkdirTemp("", "outcomes")
	if err != nil {
		return tally{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	db, err := createDatabase(dir)
	if err != nil {
		return tally{}, err
	}
	if err := db.start(); err != nil {
		return tally{}, err
	}
	defer func() { err = errors.Join(err, db.stop()) }()

	c := cells[index]
	p := &provider{kind: c.provider, dir: dir, keys: map[string]bool{}}
	if err := p.start(); err != nil {
		return tally{}, err
	}
	defer func() { err = errors.Join(err, p.server.Close()) }()

	logger := log.New(os.Stderr, fmt.Sprintf("%s: %s: ", c.provider, c.name), log.Ltime|log.Lmsgprefix)
	t := trial{index: index, db: db, provider: p, log: logger}
	return t.run(ctx)
}

func (t *trial) run(ctx context.Context) (_ tally, err error) {
	pool, err := connect(ctx, t.db.dir)
	if err != nil {
		return tally{}, err
	}
	defer pool.Close()

	list, err := cells[t.index].library.enqueue(ctx, pool)
	if err != nil {
		return tally{}, err
	}
	for i := range processes {
		if err := t.startWorker(i); err != nil {
			return tally{}, err
		}
		defer func() { err = errors.Join(err, t.killWorker(i)) }()
	}

	if err := t.injectFaults(ctx); err != nil {
		return tally{}, err
	}
	return t.settle(ctx, list)
}

func (t *trial) startWorker(i int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	args := []string{"-worker", strconv.Itoa(i), "-cell", strconv.Itoa(t.index), "-dir", t.db.dir}
	cmd := exec.Command(self, args...) //nolint:gosec // this program
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	t.workers[i] = cmd
	return nil
}

func (t *trial) killWorker(i int) error {
	process := t.workers[i].Process
	if err := process.Kill(); err != nil {
		return err
	}
	state, err := process.Wait()
	if err != nil {
		return err
	}
	if state.Exited() {
		return fmt.Errorf("worker %d had ended by itself: %s", i, state)
	}
	return nil
}

// replaceWorker kills the workers in turn.
func (t *trial) replaceWorker() error {
	i := t.kills % processes
	t.kills++
	if err := t.killWorker(i); err != nil {
		return err
	}
	return t.startWorker(i)
}

// injectFaults goes by progress rather than time, so that a fast library cannot finish before a fault.
func (t *trial) injectFaults(ctx context.Context) error {
	kill := t.replaceWorker
	faults := []func() error{t.db.restart, kill, kill, kill, kill, kill, t.provider.outage, kill, kill, kill, kill, kill}

	for i, inject := range faults {
		if err := t.awaitMade(ctx, (i+2)*callsPerFault); err != nil {
			return err
		}
		time.Sleep(latency(i)) // or else the fault would always come just after an effect

		made := t.made()
		if made == calls {
			return fmt.Errorf("the calls ended before fault %d", i+1)
		}
		t.log.Printf("fault %d after %d calls", i+1, made)
		if err := inject(); err != nil {
			return err
		}
	}
	return nil
}

func (t *trial) made() int { return count(t.provider.snapshot(), nil).made }

func (t *trial) awaitMade(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	for t.made() < n {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("waiting for %d calls: %w", n, err)
		}
		time.Sleep(pollInterval)
	}
	return nil
}

// settle counts the calls once the library has nothing left to do, or has had its time.
func (t *trial) settle(ctx context.Context, list listFunc) (tally, error) {
	deadline := time.Now().Add(patience)
	var previous tally
	for {
		time.Sleep(2 * time.Second)
		open, err := list(ctx)
		if err != nil {
			return tally{}, err
		}
		current := count(t.provider.snapshot(), open)

		// The library and the provider are not read at one instant, so two counts must agree.
		finished := current == previous && current.active == 0 && current.lost == 0
		if finished || time.Now().After(deadline) {
			t.log.Printf("%+v", current)
			return current, nil
		}
		previous = current
	}
}
