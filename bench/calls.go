package main

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
)

// charge is the input of a request. Its JSON form has 65 bytes.
type charge struct {
	ID       int64  `json:"id"`
	Account  string `json:"account"`
	Amount   int64  `json:"amount"`
	Currency string `json:"currency"`
}

func chargeOf(id int64) charge { return charge{1_000_000 + id, "acct_01", 3000, "USD"} }

// callProvider is an external call that takes no time.
func callProvider(_ context.Context, _ string, in charge) (int64, error) { return in.ID, nil }

// callContenders returns the implementations of an external call that are compared. measure turns
// each into a workload.
func callContenders(measure func(setUpFunc) workload) []*contender {
	return []*contender{
		{name: "retryproof", run: measure(retryproofCall)},
		{name: handwritten, run: measure(handwrittenCall((*trial).storeInTransaction))},
		{name: "hand-written, batched", run: measure(handwrittenCall((*trial).storeInBatch))},
		{name: "River", run: measure(riverCall)},
		{name: "DBOS", run: measure(dbosWorkflow(true))},
	}
}

// storage returns a workload that measures the bytes that a finished request occupies in tables and
// indexes, without the application's row. The functions in after, such as pruning, run after the
// requests and before the measurement.
func storage(setUp setUpFunc, after ...func(*trial) error) workload {
	return func(t *trial) ([]float64, error) {
		do, err := setUp(t)
		if err != nil {
			return nil, err
		}
		empty, err := t.storedBytes()
		if err != nil {
			return nil, err
		}

		var group errgroup.Group
		group.SetLimit(clients)
		for id := range int64(t.events) {
			group.Go(func() error { return do((rand.Text() + rand.Text())[:uuidLength], id) })
		}
		if err := group.Wait(); err != nil {
			return nil, err
		}
		for _, f := range after {
			if err := f(t); err != nil {
				return nil, err
			}
		}

		full, err := t.storedBytes()
		return []float64{(full - empty) / float64(t.events)}, errors.Join(err, t.awaitApplied(int64(t.events)))
	}
}

const uuidLength = 36

// storedBytes compacts the database and returns the size of its tables and indexes, without the
// application's table "applied".
func (t *trial) storedBytes() (bytes float64, err error) {
	if err := t.exec("VACUUM FULL"); err != nil {
		return 0, err
	}
	const query = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables WHERE relname <> 'applied'"
	err = t.pool.QueryRow(t.ctx, query).Scan(&bytes)
	return bytes, err
}

// nextYear is a clock by which every default retention period has ended.
type nextYear struct{ clock.Clock }

func (c nextYear) Now() time.Time { return c.Clock.Now().AddDate(1, 0, 0) }

// pruneNextYear runs the library's pruning task, a year from now, until it finds no more work.
func pruneNextYear(t *trial) error {
	client, err := t.newClient(retryproof.Config{Clock: nextYear{clock.System()}})
	if err != nil {
		return err
	}
	tasks := extend.Tasks(client)
	prune := tasks[slices.IndexFunc(tasks, func(task extend.Task) bool { return task.Name == "prune" })]

	for {
		if n, err := prune.RunOnce(t.ctx); n == 0 || err != nil {
			return err
		}
	}
}
