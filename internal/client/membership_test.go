package client_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// outage is how a call fails while a process has lost its database.
type outage func(context.Context) error

var outages = map[string]outage{
	"refusing": func(context.Context) error { return store.Unavailable(apptest.ErrBoom) },
	"silent": func(ctx context.Context) error {
		<-ctx.Done()
		return store.Unavailable(ctx.Err())
	},
}

// losableDB is one process's connection to the database.
type losableDB struct {
	*apptest.FaultyDB
	outage outage
	lost   atomic.Bool
	checks atomic.Int64 // of readiness
}

func (db *losableDB) Update(ctx context.Context, op store.Op) error {
	if op.Name == "manifest.probe" {
		db.checks.Add(1)
	}
	if db.lost.Load() {
		return db.outage(ctx)
	}
	return db.FaultyDB.Update(ctx, op)
}

func (db *losableDB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	if db.lost.Load() {
		return nil, db.outage(ctx)
	}
	return db.FaultyDB.Read(ctx, keys...)
}

func (db *losableDB) List(ctx context.Context, l store.List) ([]store.Row, error) {
	if db.lost.Load() {
		return nil, db.outage(ctx)
	}
	return db.FaultyDB.List(ctx, l)
}

func (db *losableDB) Transact(ctx context.Context, opts store.TxOptions, fn func(context.Context, store.DB) error) error {
	if db.lost.Load() {
		return db.outage(ctx)
	}
	return db.FaultyDB.Transact(ctx, opts, fn)
}

// watchedQueue notes when its process joins and leaves.
type watchedQueue struct {
	queue.Queue
	joined atomic.Bool
	leaves atomic.Int64
}

func (q *watchedQueue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	q.joined.Store(true)
	return q.Queue.Receive(ctx, name, limit, wait)
}

func (q *watchedQueue) Leave(ctx context.Context, name string) error {
	if q.joined.Swap(false) {
		q.leaves.Add(1)
	}
	return q.Queue.Leave(ctx, name)
}

// member is a process that subscribes at a broker. Its handler fails for messages of the type "bad".
type member struct {
	*apptest.App
	db     *losableDB
	broker *watchedQueue
}

func newMember(t *testing.T, lose outage) *member {
	m := &member{App: apptest.NewApp(t, apptest.SystemClock)}
	m.db = &losableDB{FaultyDB: m.Database, outage: lose}
	m.broker = &watchedQueue{Queue: apptest.NewMemoryQueue(t)}

	config := m.Config()
	config.Queue = m.broker
	client, err := retryproof.New(m.db, config)
	m.Must(err)
	m.Client = client

	m.Must(m.Subscribe("billing", func(ctx context.Context, tx store.DB, message retryproof.Message) error {
		if message.Type == "bad" {
			return apptest.ErrDown
		}
		return countingByType(ctx, tx, message)
	}))
	return m
}

func (m *member) send(n int, messageType string) {
	for i := range n {
		id := fmt.Sprint(messageType, i)
		m.Must(m.broker.Send(m.Context(), queue.Message{ID: id, Group: id, Type: messageType}))
	}
}

// eachOutage runs test in virtual time, for each kind of outage, with and without messages in flight.
func eachOutage(t *testing.T, test func(m *member, messages int)) {
	for name, lose := range outages {
		for _, messages := range []int{0, 40} {
			t.Run(fmt.Sprint(name, "/", messages, " messages"), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					m := newMember(t, lose)
					m.Background()
					m.Pass(5 * time.Second)
					test(m, messages)
				})
			})
		}
	}
}

func TestMembership_LeavesDuringALongOutageAndRejoins(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(m *member, messages int) {
		m.db.lost.Store(true)
		m.send(messages, "paid")
		m.Pass(19 * time.Second)
		apptest.Equal(m, "member after 19 seconds", m.broker.joined.Load(), true)
		m.Pass(21 * time.Second)
		apptest.Equal(m, "member after 40 seconds", m.broker.joined.Load(), false)

		m.Pass(5 * time.Minute)
		apptest.Equal(m, "leaves", m.broker.leaves.Load(), 1)
		apptest.Equal(m, "warnings", strings.Count(m.Logs.String(), "leaving the subscriptions"), 1)
		failing := admin.New(m.Client).FailingTasks(time.Minute)
		apptest.Equal(m, "reported as failing", slices.Contains(failing, "membership"), true)

		m.db.lost.Store(false)
		m.Pass(15 * time.Second)
		apptest.Equal(m, "member after the outage", m.broker.joined.Load(), true)
		apptest.Equal(m, "notices", strings.Count(m.Logs.String(), "rejoining the subscriptions"), 1)
		if messages > 0 {
			m.WantBalance("paid", messages)
		}
	})
}

func TestMembership_StaysThroughTenSecondOutages(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(m *member, messages int) {
		for i := range 5 {
			m.db.lost.Store(true)
			m.send(messages, fmt.Sprint("paid", i))
			m.Pass(10 * time.Second)
			m.db.lost.Store(false)
			m.Pass(5 * time.Second)
		}

		m.Pass(time.Minute)
		apptest.Equal(m, "leaves", m.broker.leaves.Load(), 0)
	})
}

func TestMembership_StaysWhileAHandlerFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, nil)
		m.Background()
		m.send(40, "bad")

		m.Pass(5 * time.Minute)
		apptest.Equal(m, "leaves", m.broker.leaves.Load(), 0)
		if got := m.db.checks.Load(); got == 0 || got > 60 {
			t.Errorf("got %d readiness checks, want some, and at most one in 5 seconds", got)
		}
	})
}

func TestMembership_HealthyProcessChecksNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, nil)
		m.Background()
		m.send(40, "paid")

		m.Pass(5 * time.Minute)
		m.WantBalance("paid", 40)
		apptest.Equal(m, "readiness checks", m.db.checks.Load(), 0)
	})
}

func TestMembership_EndsWithRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMember(t, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		m.Must(m.Client.Run(ctx))
		apptest.Equal(m, "leaves", m.broker.leaves.Load(), 1)
	})
}
