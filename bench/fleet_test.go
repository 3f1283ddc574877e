package main

// This benchmark measures a shared limit in a large fleet, where every worker runs every kind of work.

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
)

const fleetKinds = 4

var fleetSize = flag.Int("fleet", 20, "number of worker processes that share a limit")

// BenchmarkFleet needs a -sample of several calls for steady, which has calls of 50 seconds.
func BenchmarkFleet(b *testing.B) {
	b.Run("steady", func(b *testing.B) { measure(b, startSteadily, "most-calls", "calls") })
	b.Run("backlog", func(b *testing.B) { measure(b, drainBacklog, "most-calls", "calls/s", "statements/call") })
}

func openFleetClient(t *trial) (*modelClient, error) {
	if err := t.newPool(); err != nil {
		return nil, err
	}
	client, err := t.newClient(retryproof.Config{})
	if err != nil {
		return nil, err
	}

	config := retryproof.JobConfig{SharedLimit: retryproof.SharedLimit{Name: "model", Max: modelPlaces}}
	var kinds []*retryproof.Job[pgx.Tx, modelCall]
	for i := range fleetKinds {
		job, err := retryproof.DefineJob(client, fmt.Sprint("kind-", i), callModel, config)
		if err != nil {
			return nil, err
		}
		kinds = append(kinds, job)
	}
	return &modelClient{Client: client, kinds: kinds}, nil
}

func fleetWorker(t *trial) (func(context.Context) error, error) {
	client, err := openFleetClient(t)
	if err != nil {
		return nil, err
	}
	return client.Run, nil
}

func newFleetTrial(t *trial, callTakes time.Duration) (*limitTrial, error) {
	web, err := openFleetClient(t)
	if err != nil {
		return nil, err
	}
	l := &limitTrial{trial: t, model: t.serveModel(callTakes), web: web}
	return l, l.startWorkers("fleet", *fleetSize)
}

// startSteadily is a workload that starts 20 long calls per second. Each start makes every worker look for a
// place, while the running calls need theirs renewed. Its values are the most calls at a time, and all calls.
func startSteadily(t *trial) ([]float64, error) {
	l, err := newFleetTrial(t, 50*time.Second)
	if err != nil {
		return nil, err
	}

	for i, began := 0, time.Now(); time.Since(began) < t.duration; i++ {
		if err := l.start(l.web.kinds[i%fleetKinds], "/", 1); err != nil {
			return nil, err
		}
		if err := t.sleep(50 * time.Millisecond); err != nil {
			return nil, err
		}
	}

	_, most := l.model.add(0)
	return []float64{float64(most), float64(l.model.calls.Load())}, nil
}

// drainBacklog is a workload with a backlog of short calls of each kind. Its values are the most calls at a
// time, the calls per second, and the statements of all workers for each call, including their polls.
func drainBacklog(t *trial) ([]float64, error) {
	l, err := newFleetTrial(t, time.Second)
	if err != nil {
		return nil, err
	}
	for _, job := range l.web.kinds {
		if err := l.start(job, "/", modelPlaces*int((t.duration+time.Minute).Seconds())); err != nil {
			return nil, err
		}
	}

	before, err := l.statementsAfter(3 * warmUp)
	if err != nil {
		return nil, err
	}
	callsBefore, began := l.model.calls.Load(), time.Now()
	after, err := l.statementsAfter(t.duration)
	if err != nil {
		return nil, err
	}

	calls := float64(l.model.calls.Load() - callsBefore)
	_, most := l.model.add(0)
	return []float64{float64(most), calls / time.Since(began).Seconds(), float64(after-before) / calls}, nil
}

// statementsAfter waits for d, and returns how many statements all workers have sent since their start.
func (l *limitTrial) statementsAfter(d time.Duration) (total int64, _ error) {
	if err := l.sleep(d); err != nil {
		return 0, err
	}
	for _, worker := range l.workers {
		n, err := worker.statementsAfter(l.trial, 0)
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}
