//go:build integration && linux

package faults

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// A replica that has lost its database still responds to the broker, so the broker never moves its
// partitions.
func TestSubscribe_ReplicaWithoutDatabaseHandsOverItsPartitions(t *testing.T) {
	t.Parallel()
	silent := func(l *link) (repair func()) {
		l.silence(true)
		return func() { l.silence(false) }
	}
	refusing := func(l *link) (repair func()) {
		l.proxy.Stop()
		return func() { must(l.t, l.proxy.Start()) }
	}

	for name, test := range map[string]struct {
		broker func(testing.TB) string
		cut    func(*link) (repair func())
	}{
		"nats-silent":       {testservice.NATS, silent},
		"nats-refusing":     {testservice.NATS, refusing},
		"kafka-silent":      {testservice.Kafka, silent},
		"rabbitmq-refusing": {testservice.RabbitMQ, refusing},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startEventPair(t, test.broker(t))
			p.awaitSharing()

			p.order(20) // some of these are in flight at the cut
			repair := test.cut(p.link)
			cutAt := time.Now()
			p.order(pairGroups)
			p.awaitAllInOrder()

			took := time.Since(cutAt).Round(time.Second)
			t.Logf("the healthy replica had handled every group %v after the cut", took)
			if took > *recovery {
				t.Errorf("the handover took %v, want at most %v", took, *recovery)
			}

			repair()
			repairedAt := time.Now()
			p.awaitSharing()
			t.Logf("both replicas were working %v after the repair", time.Since(repairedAt).Round(time.Second))
			p.awaitAllInOrder()
		})
	}
}

// pairGroups is enough ordering groups for every partition to have one.
const pairGroups = 150

// eventPair is two replicas of ./eventserver. One reaches the database through link, and the other
// takes the orders.
type eventPair struct {
	*eventService
	t       *testing.T
	link    *link
	healthy *process
	orders  []order
}

func startEventPair(t *testing.T, broker string) *eventPair {
	database, topic := newDatabase(t), uniqueName()
	host := hostsOf(database)[0]
	p := &eventPair{
		eventService: &eventService{db: connect(t, database), perOrder: 2, log: t.Logf},
		t:            t,
		link:         newLink(t, host),
	}

	const noteReplica = "; ALTER TABLE applied ADD replica text DEFAULT current_setting('application_name')"
	_, err := p.db.Exec(t.Context(), eventSchema+noteReplica)
	must(t, err)

	start := func(name, database string) *process {
		address := freeAddress(t)
		return launch(t, &process{address: address, args: []string{
			eventsBinary(t),
			"-listen", address,
			"-database", database + "&application_name=" + name,
			"-queue", broker,
			"-topic", topic,
			"-events", fmt.Sprint(p.perOrder),
			"-groups", strconv.Itoa(pairGroups),
		}})
	}
	p.healthy = start("healthy", database)
	start("cut", strings.Replace(database, host, p.link.proxy.Listen, 1))
	return p
}

// order places n orders, each in the next group.
func (p *eventPair) order(n int) {
	for range n {
		o := order{number: int64(len(p.orders) + 1)}
		p.orders = append(p.orders, o)
		await(p.t, "place an order", 100*time.Millisecond, func(ctx context.Context) error {
			response, err := p.submit(ctx, p.healthy.url(), o)
			if err != nil {
				return err
			}
			return equal("status", response.status, http.StatusCreated)
		})
	}
}

// awaitSharing places orders until each replica has handled new events of each subscription.
func (p *eventPair) awaitSharing() {
	var before int64
	must(p.t, p.db.QueryRow(p.t.Context(), "SELECT coalesce(max(position), 0) FROM applied").Scan(&before))

	await(p.t, "both replicas handle events", 500*time.Millisecond, func(ctx context.Context) error {
		p.order(3)

		const query = "SELECT count(DISTINCT (replica, subscription)) FROM applied WHERE position > $1"
		var pairs int
		if err := p.db.QueryRow(ctx, query, before).Scan(&pairs); err != nil {
			return err
		}
		return equal("pairs of replica and subscription", pairs, 4)
	})
}

func (p *eventPair) awaitAllInOrder() {
	await(p.t, "every event is handled once, in order", 500*time.Millisecond, func(ctx context.Context) error {
		return p.verify(ctx, "", p.orders)
	})
}
