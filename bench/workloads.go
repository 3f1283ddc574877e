package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// requestFunc handles one idempotent benchmark request: it inserts a row with the given id, unless
// a request with the same key has already completed.
type requestFunc func(key string, id int64) error

// setUpFunc prepares one implementation of a request.
type setUpFunc func(*trial) (requestFunc, error)

// requests returns a workload in which concurrent clients send requests, each with a new key. It
// measures requests per second, and the CPU time of this process and PostgreSQL per request. It also
// verifies that a retry does not run again.
func requests(setUp setUpFunc) workload {
	return func(t *trial) ([]float64, error) {
		postmaster, err := t.postmaster()
		if err != nil {
			return nil, err
		}
		do, err := setUp(t)
		if err != nil {
			return nil, err
		}

		// Send the same request twice, and empty the table before each. If the retry ran again, it
		// would leave an extra row, which awaitApplied detects below.
		for range 2 {
			if err := t.exec("DELETE FROM applied"); err != nil {
				return nil, err
			}
			if err := do("retried", 0); err != nil {
				return nil, err
			}
		}

		var next atomic.Int64
		var rate, cpu float64
		for _, d := range []time.Duration{t.duration / 8, t.duration} { // the first pass is a warm-up
			used, began := cpuTime(os.Getpid(), postmaster), time.Now()
			calls, err := hammer(clients, d, func() error {
				return do(strconv.FormatUint(rand.Uint64(), 36), next.Add(1))
			})
			if err != nil {
				return nil, err
			}
			rate = float64(calls) / time.Since(began).Seconds()
			cpu = float64((cpuTime(os.Getpid(), postmaster) - used).Microseconds()) / float64(calls)
		}
		return []float64{rate, cpu}, t.awaitApplied(next.Load())
	}
}

// hammer calls f from concurrent clients for duration d, and returns the number of calls.
func hammer(clients int, d time.Duration, f func() error) (int64, error) {
	var group errgroup.Group
	var calls atomic.Int64
	began := time.Now()
	for range clients {
		group.Go(func() (err error) {
			for err == nil && time.Since(began) < d {
				calls.Add(1)
				err = f()
			}
			return err
		})
	}

	err := group.Wait()
	return calls.Load(), err
}

type event struct {
	ID    int64  `json:"id"`
	Group string `json:"group"`
}

func (e event) encode() []byte {
	data, _ := json.Marshal(e) // these fields always encode
	return data
}

func decode(data []byte) (e event, err error) {
	err = json.Unmarshal(data, &e)
	return e, err
}

// publishFunc commits events to an outbox in one transaction.
type publishFunc func(events ...event) error

// pipeline starts one implementation's outbox relay and a subscriber that inserts a row for each
// event. It returns the function that publishes events.
type pipeline func(*trial, broker) (publishFunc, error)

// publishAll publishes events 1 to n, spread over the given number of ordering groups, with 100
// events per transaction.
func publishAll(publish publishFunc, n, groups int) error {
	var batch []event
	for id := 1; id <= n; id++ {
		batch = append(batch, event{int64(id), fmt.Sprint("g", id%groups)})
		if len(batch) == 100 || id == n {
			if err := publish(batch...); err != nil {
				return err
			}
			batch = nil
		}
	}
	return nil
}

// warmUpEvents is the number of events published before a measurement. It is enough to open
// connections, prepare statements and write to most partitions.
const warmUpEvents = 64

// eventWorkload returns a benchmark that starts an outbox relay and a subscriber, warms them up and
// calls measure. If ordered is set, it also verifies that the events of each ordering group were
// handled in order.
func eventWorkload(b broker, start pipeline, ordered bool, measure func(*trial, publishFunc) (float64, error)) workload {
	return func(t *trial) ([]float64, error) {
		if b == viaNATS && t.nats == "" || b == viaKafka && t.kafka == "" {
			return nil, fmt.Errorf("the address of the %s broker is not set; use bench/run.sh", b)
		}
		publish, err := start(t, b)
		if err != nil {
			return nil, err
		}
		// Negative IDs keep the warm-up apart from the measured events, which start at 1.
		for i := range int64(warmUpEvents) {
			if err := publish(event{i - warmUpEvents, fmt.Sprint("w", i)}); err != nil {
				return nil, err
			}
		}
		if err := t.awaitApplied(warmUpEvents); err != nil {
			return nil, err
		}

		value, err := measure(t, publish)
		if err != nil {
			return nil, err
		}

		var reordered int
		err = t.pool.QueryRow(t.ctx, `SELECT count(*) FROM (
			SELECT id < lag(id) OVER (PARTITION BY grp ORDER BY seq) AS late FROM applied) t WHERE late`).Scan(&reordered)
		if ordered && reordered > 0 {
			return nil, fmt.Errorf("%d events were applied out of order", reordered)
		}
		return []float64{value}, err
	}
}

// throughput measures events per second, from the first publishing transaction to the subscriber's
// last INSERT.
func throughput(groups int) func(*trial, publishFunc) (float64, error) {
	return func(t *trial, publish publishFunc) (float64, error) {
		began := time.Now()
		if err := publishAll(publish, t.events, groups); err != nil {
			return 0, err
		}
		if err := t.awaitApplied(int64(t.events) + warmUpEvents); err != nil {
			return 0, err
		}

		var last time.Time
		err := t.pool.QueryRow(t.ctx, "SELECT max(at) FROM applied").Scan(&last)
		return float64(t.events) / last.Sub(began).Seconds(), err
	}
}

// idleLatency returns the median time in milliseconds from publishing a single event to the
// subscriber's INSERT. Random gaps between events keep them out of step with poll intervals. The
// database must share this machine's clock.
func idleLatency(t *trial, publish publishFunc) (float64, error) {
	var began []time.Time
	for len(began) == 0 || time.Since(began[0]) < t.duration {
		began = append(began, time.Now())
		if err := publish(event{int64(len(began)), fmt.Sprint("g", len(began))}); err != nil {
			return 0, err
		}
		if err := t.sleep(30*time.Millisecond + rand.N(60*time.Millisecond)); err != nil {
			return 0, err
		}
	}
	if err := t.awaitApplied(int64(len(began)) + warmUpEvents); err != nil {
		return 0, err
	}

	var ms float64
	err := t.pool.QueryRow(t.ctx, `SELECT percentile_cont(0.5) WITHIN GROUP (
		ORDER BY 1000 * extract(epoch FROM at - ($1::timestamptz[])[id])) FROM applied WHERE id > 0`, began).Scan(&ms)
	return ms, err
}
