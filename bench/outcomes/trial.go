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
	// patience bounds the wait for the next fault to be due, and the waits before and after the
	// final restart.
	patience = 5 * time.Minute

	pollInterval = 50 * time.Millisecond
)

// A trial is the run of one cell.
type trial struct {
	cell
	index      int
	dir        string
	primary    *database
	standby    *database // nil unless the drill needs one
	enqueuedAt string    // the primary's WAL position once it had every call
	provider   *provider
	workers    [processes]*exec.Cmd
	kills      int
	log        *log.Logger
}

// measure runs one trial of cells[index], with its own PostgreSQL servers and provider in a
// temporary directory. It removes them afterwards.
func measure(ctx context.Context, index int) (_ outcome, err error) {
	t := trial{cell: cells[index], index: index}
	t.log = log.New(os.Stderr, t.title()+": ", log.Ltime|log.Lmsgprefix)

	t.dir, err = os.MkdirTemp("", "outcomes")
	if err != nil {
		return outcome{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(t.dir)) }()

	t.primary, err = startDatabase(primaryDir(t.dir), nil)
	if err != nil {
		return outcome{}, err
	}
	defer func() { err = errors.Join(err, t.primary.crash()) }()

	if t.drill.standby {
		t.standby, err = startDatabase(standbyDir(t.dir), t.primary)
		if err != nil {
			return outcome{}, err
		}
		defer func() { err = errors.Join(err, t.standby.crash()) }()
	}

	t.provider = newProvider(t.scenario, t.dir)
	if err := t.provider.start(); err != nil {
		return outcome{}, err
	}
	defer func() { err = errors.Join(err, t.provider.server.Close()) }()

	return t.run(ctx)
}

// run enqueues the calls, starts the workers, injects the faults, and counts the outcomes once the
// library has had time to recover.
func (t *trial) run(ctx context.Context) (_ outcome, err error) {
	pool, err := connect(ctx, t.dir)
	if err != nil {
		return outcome{}, err
	}
	defer pool.Close()

	list, err := t.library.enqueue(ctx, pool, t.drill.calls)
	if err != nil {
		return outcome{}, err
	}
	if err := pool.QueryRow(ctx, "SELECT pg_current_wal_lsn()::text").Scan(&t.enqueuedAt); err != nil {
		return outcome{}, err
	}

	began := time.Now()
	for i := range processes {
		if err := t.startWorker(i); err != nil {
			return outcome{}, err
		}
		defer func() { err = errors.Join(err, t.killWorker(i)) }()
	}

	if t.drill.inject != nil {
		if err := t.drill.inject(t, ctx); err != nil {
			return outcome{}, err
		}
	}

	read := func() (tally, error) {
		open, err := list(ctx)
		if err != nil {
			return tally{}, err
		}
		return count(t.provider.snapshot(), open), nil
	}
	result, err := settle(ctx, began, stalledAfter+t.drill.backoff, read, t.restartWorkers)
	if err != nil {
		return outcome{}, err
	}
	t.log.Printf("%+v after %.0f s", result.tally, time.Since(began).Seconds())
	return result, nil
}

// startWorker starts this program again as worker number i.
func (t *trial) startWorker(i int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	args := []string{"-worker", strconv.Itoa(i), "-cell", strconv.Itoa(t.index), "-dir", t.dir}
	cmd := exec.Command(self, args...) //nolint:gosec // this program
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	t.workers[i] = cmd
	return nil
}

// killWorker kills worker number i. It returns an error if the worker had already exited.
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

// replaceWorker kills one worker and starts its replacement. Successive calls rotate among the
// workers.
func (t *trial) replaceWorker(context.Context) error {
	i := t.kills % processes
	t.kills++
	if err := t.killWorker(i); err != nil {
		return err
	}
	return t.startWorker(i)
}

// restartWorkers stops every worker before it starts any. Otherwise an old process could take
// work that a new one has recovered, and be killed in that call.
func (t *trial) restartWorkers() error {
	t.log.Print("restarting the workers")
	for i := range processes {
		if err := t.killWorker(i); err != nil {
			return err
		}
	}
	for i := range processes {
		if err := t.startWorker(i); err != nil {
			return err
		}
	}
	return nil
}

func (t *trial) made() int { return count(t.provider.snapshot(), nil).made }

// await polls condition until it holds or fails, for at most [patience].
func (t *trial) await(ctx context.Context, condition func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	for ctx.Err() == nil {
		if holds, err := condition(); holds || err != nil {
			return err
		}
		time.Sleep(pollInterval)
	}
	return ctx.Err()
}
