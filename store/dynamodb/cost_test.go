//go:build integration

package dynamodb_test

import (
	"context"
	"math"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/dynamodb"
)

// The limits in this file are the figures in
// https://github.com/retryproof/retryproof/blob/main/docs/library/dynamodb.md#cost.

var payload = strings.Repeat("x", 100)

// metered runs f in virtual time, with an application that has the default settings.
func metered(t *testing.T, withBroker bool, f func(*testing.T, *app, *meter), configure ...func(*retryproof.Config)) {
	t.Helper()
	endpoint := testservice.DynamoDB(t)
	synctest.Test(t, func(t *testing.T) {
		var config retryproof.Config
		if withBroker {
			broker, err := memory.New(clock.System(), memory.Config{})
			check(t, err)
			config.Queue = broker
		}
		for _, change := range configure {
			change(&config)
		}
		m := newMeter(t)
		f(t, newApp(t, m.client(endpoint), tableName(), config), m)
	})
}

// advance lets virtual time pass. It panics outside [metered].
func (a *app) advance(d time.Duration) {
	synctest.Wait()
	check(a.t, extend.Config(a.Client).Clock.Sleep(a.t.Context(), d))
}

// A job's setUp returns the function that does the job once.
type job struct {
	name          string
	withBroker    bool
	keys          time.Duration // set for the jobs that use keys.Tx
	writes, reads float64
	itemsLeft     int
	setUp         func(*app) func()
}

func request(a *app) func() {
	return func() { equal(a.t, "response", a.respond("K1", payload), payload) }
}

// afterTheFirst handles one event, waits until its type is no longer new, and returns handle.
func afterTheFirst(a *app, handle func()) func() {
	a.step("")
	handle()
	a.advance(4 * time.Hour)
	return handle
}

var jobs = []job{
	{name: "keys.Tx", keys: math.MaxInt64, writes: 12, reads: 3, itemsLeft: 1, setUp: request},
	{name: "keys.Tx with expiring keys", keys: 30 * day, writes: 4, reads: 1, setUp: request},
	{name: "replay", keys: 30 * day, writes: 0, reads: 1, setUp: func(a *app) func() {
		a.respond("K1", payload)
		return func() { equal(a.t, "response", a.respond("K1", "again"), payload) }
	}},
	{name: "Do", writes: 18, reads: 2, itemsLeft: 1, setUp: func(a *app) func() {
		r := a.define(operation{})
		return func() {
			_, err := r.Do(a.t.Context(), scope("K1"), payload)
			check(a.t, err)
		}
	}},
	{name: "Start", writes: 26, reads: 14, itemsLeft: 1, setUp: func(a *app) func() {
		r := a.define(operation{})
		return func() {
			a.start(r, "K1", payload)
			equal(a.t, "calls", a.step("recover"), 1)
		}
	}},
	{name: "Publish", withBroker: true, writes: 8, reads: 11, setUp: func(a *app) func() {
		return func() {
			a.publish(payload)
			equal(a.t, "events sent", a.step("relay"), 1)
		}
	}},
	{name: "Subscribe", withBroker: true, writes: 2, reads: 2, setUp: func(a *app) func() {
		a.subscribe()
		sent := 0
		return afterTheFirst(a, func() {
			sent++
			message := queue.Message{ID: strconv.Itoa(sent), Group: "g", Type: "order.placed", Body: []byte(payload)}
			check(a.t, extend.Config(a.Client).Queue.Send(a.t.Context(), message))
			equal(a.t, "messages handled", a.step("consume"), 1)
		})
	}},
	{name: "Publish and Subscribe without a broker", writes: 24, reads: 32, setUp: func(a *app) func() {
		a.subscribe()
		return afterTheFirst(a, func() {
			a.publish(payload)
			a.step("relay")
			a.step("queue")
			equal(a.t, "messages handled", a.step("consume"), 1)
		})
	}},
}

func TestCost_OfEachJob(t *testing.T) {
	t.Parallel()
	for _, job := range jobs {
		t.Run(job.name, func(t *testing.T) {
			t.Parallel()
			metered(t, job.withBroker, job.measure, func(c *retryproof.Config) {
				if job.keys == 0 {
					return
				}
				c.Retention.Keys = job.keys
				// With another clock, the client relies on the test to run its tasks, and no request prunes.
				c.Clock = struct{ clock.Clock }{clock.System()}
			})
		})
	}
}

func (j job) measure(t *testing.T, a *app, m *meter) {
	t.Helper()
	run := j.setUp(a)
	a.step("")                                              // start-up
	later := newApp(t, a.sdk, a.table, retryproof.Config{}) // the process that prunes has no cached rows

	m.take()
	run()
	a.advance(100 * day)
	later.step("prune")
	used := m.take()

	// A pass that finds nothing is part of the idle cost.
	later.step("prune")
	used.reads -= m.take().reads

	a.runTTL(time.Now())
	left := len(a.items("operations")) + len(a.items("inbox#")) + len(a.items("inbox/"))
	equal(t, "items after the clean-up", left, j.itemsLeft)

	t.Logf("%s: %v write and %v read units; writes by partition key: %v", j.name, used.writes, used.reads, used.byPartition)
	if used.writes > j.writes || used.reads > j.reads {
		t.Errorf("want at most %v write and %v read units", j.writes, j.reads)
	}
}

// The budget of Start includes raising the counter that reveals a restore, which most calls of a busy process skip.
func TestCost_StartRaisesTheCounterOnceASecond(t *testing.T) {
	t.Parallel()
	metered(t, false, func(t *testing.T, a *app, m *meter) {
		t.Helper()
		r := a.define(operation{})
		a.step("")
		m.take()

		for i, want := range []float64{2, 0} {
			a.start(r, retrytype.Key(strconv.Itoa(i)), payload)
			equal(t, "calls", a.step("recover"), 1)
			equal(t, "write units of the counter", m.take().byPartition["work_queues"], want)
		}
	})
}

// The jobs above use an established type. These are the further write units of an event whose type is new.
func TestCost_OfKeepingAnEvent(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name       string
		withBroker bool
		size       int
		writes     float64
	}{
		{name: "without a broker", size: 100, writes: 7},
		{name: "with a broker", withBroker: true, size: 100, writes: 9},
		{name: "10 KB", size: 10 << 10, writes: 60},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			metered(t, c.withBroker, func(t *testing.T, a *app, m *meter) {
				t.Helper()
				ignore := func(context.Context, *dynamodb.Tx, retryproof.Message) error { return nil }
				check(t, a.Subscribe("billing", ignore, retryproof.SubscriptionConfig{Types: []string{"order.paid"}}))
				a.step("")

				const events = 10
				publishAndExpire := func() (writes float64) {
					m.take()
					for range events {
						a.publish(strings.Repeat("x", c.size))
						equal(t, "events sent", a.step("relay"), 1)
						a.step("consume")
					}
					a.advance(4 * time.Hour)
					a.step("subscriptions")
					return m.take().writes
				}
				kept, established := publishAndExpire(), publishAndExpire()

				writes := (kept - established) / events
				t.Logf("keeping an event: %v write units", writes)
				if writes <= 0 || writes > c.writes {
					t.Errorf("want some write units, and at most %v", c.writes)
				}
			})
		})
	}
}

func TestStartMany_TakesTheDocumentedNumberOfItems(t *testing.T) {
	t.Parallel()
	a := newApp(t, clientOf(testservice.DynamoDB(t)), tableName(), retryproof.Config{})
	r := a.define(operation{})

	for onBehalfOf, limit := range map[string]int{"": 33, "reader": 25} {
		items := make([]retryproof.StartItem[string], limit+1)
		for i := range items {
			items[i].Scope = scope(retrytype.Key(onBehalfOf + strconv.Itoa(i)))
			items[i].OnBehalfOf = onBehalfOf
		}
		start := func(n int) error {
			return a.Transact(t.Context(), func(ctx context.Context, tx *dynamodb.Tx) error {
				_, err := r.StartMany(ctx, tx, items[:n])
				return err
			})
		}

		equal(t, "code above the limit", retrytype.CodeOf(start(limit+1)), retrytype.CodeTooLarge)
		check(t, start(limit))
	}
}

func TestCost_OfAnIdleHour(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it simulates thousands of polls; set -short=false")
	}

	for _, c := range []struct {
		name                           string
		operations, events, withBroker bool
		interval                       time.Duration
		requests                       int
	}{
		{name: "keys", requests: 1000},
		{name: "operations", operations: true, requests: 18_000},
		{name: "operations and events", operations: true, events: true, withBroker: true, requests: 31_000},
		{name: "operations and events without a broker", operations: true, events: true, requests: 38_000},
		{name: "all of that at 100 ms", operations: true, events: true, interval: 100 * time.Millisecond, requests: 350_000},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			metered(t, c.withBroker, func(t *testing.T, a *app, m *meter) {
				t.Helper()
				parts := 1
				if c.operations {
					parts = 6 // ten minutes show the rate, and a whole hour of polls is slow
					a.define(operation{})
				}
				if c.interval > 0 {
					parts = 120
				}
				if c.events {
					a.subscribe()
				}
				equal(t, "response", a.respond("K1", payload), payload)

				m.take()
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour/time.Duration(parts))
				defer cancel()
				check(t, a.Run(ctx))

				used := m.take()
				requests := used.requests * parts
				t.Logf("an idle hour with %s: %d requests, %v write and %v read units",
					c.name, requests, used.writes*float64(parts), used.reads*float64(parts))
				equal(t, "failing tasks", len(admin.New(a.Client).FailingTasks(0)), 0)
				if requests > c.requests {
					t.Errorf("want at most %d requests", c.requests)
				}
			}, func(config *retryproof.Config) { config.PollInterval = c.interval })
		})
	}
}

func TestRun_WithKeysOnlyStillFindsActions(t *testing.T) {
	t.Parallel()
	metered(t, false, func(t *testing.T, a *app, _ *meter) {
		t.Helper()
		a.respond("K1", payload)
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		stopped := make(chan error, 1)
		go func() { stopped <- a.Run(ctx) }()
		a.advance(time.Second)

		tool, err := admin.Open(ctx, a.DB(), "orders")
		check(t, err)
		_, err = tool.Submit(ctx, admin.Command{Kind: admin.Erase, Targets: []string{"u1"}, Actor: "ana", Reason: "requested"})
		check(t, err)
		equal(t, "response before the poll", a.respond("K1", "again"), payload)

		check(t, <-stopped)
		equal(t, "the response is still stored", a.respond("K1", "again") == payload, false)
	})
}
