package rabbitmq

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// balanceInterval is the average time between a process's checks that it consumes its fair share of
// a subscription's partitions.
const balanceInterval = 2 * time.Second

// member represents this process among those that share one subscription. RabbitMQ keeps one
// consumer per partition active. If every process consumed every partition, the first process would
// get all the work, so each member consumes only its share.
type member struct {
	q        *Queue
	topology topology
	receiver *broker.Receiver
	cancel   context.CancelFunc
	done     chan struct{}
	// presence consumes the subscription's empty ".members" queue, so that the queue's consumer
	// count includes this process.
	presence *amqp.Channel
	declared bool

	// vacantSince has, for each partition without a consumer, when a census first found it so.
	vacantSince map[int]time.Time

	// RabbitMQ keeps counting a process whose node is down, so the shares can leave partitions vacant.
	// extra is how many this process has taken beyond its share, since the count became processes.
	extra, processes int

	mu sync.Mutex
	// consumers holds the consumer of each partition that this process owns. Only the goroutine in
	// member.run modifies it.
	consumers map[int]*consumer
}

// join implements broker.Join: it starts consuming this process's share of the subscription's
// partitions into r.
func (q *Queue) join(subscription string, r *broker.Receiver) (broker.Feed, error) {
	ctx, cancel := context.WithCancel(context.Background())
	m := &member{
		q:         q,
		topology:  q.topology(subscription),
		receiver:  r,
		cancel:    cancel,
		done:      make(chan struct{}),
		consumers: map[int]*consumer{},

		vacantSince: map[int]time.Time{},
	}
	go m.run(ctx)
	return m, nil
}

// run rebalances this process's share of the partitions at jittered intervals until ctx ends. It
// passes each result on to Receive, where nil clears an earlier error. If a queue was deleted, the
// next round declares it again.
func (m *member) run(ctx context.Context) {
	defer close(m.done)
	for {
		err := m.balance(ctx)
		if cause, ok := errors.AsType[*amqp.Error](err); ok && cause.Code == amqp.NotFound {
			m.logLoss(cause.Reason)
		}
		if ctx.Err() == nil {
			m.receiver.Report(err)
		}
		if !broker.Sleep(ctx, balanceInterval/2+rand.N(balanceInterval), nil) { //nolint:gosec // jitter
			return
		}
	}
}

// logLoss logs that one of the subscription's queues was deleted, and makes the next call of register
// declare the queues again.
func (m *member) logLoss(detail string) {
	m.declared = false
	m.q.cfg.Logger.Error("queue was deleted, so its messages are lost; recreating it", "subscription", m.topology, "detail", detail)
}

// register declares the subscription's exchanges and queues if necessary. It then consumes the
// ".members" queue, whose consumer count is the number of processes that share the subscription.
func (m *member) register(ctx context.Context) (err error) {
	if m.presence != nil {
		if m.declared && !m.presence.IsClosed() {
			return nil
		}
		discard(m.presence)
	}

	declared := m.declared
	m.presence, err = m.q.in.open(ctx, func(ch *amqp.Channel) error {
		if !declared {
			if err := m.q.declare(ch, m.topology); err != nil {
				return err
			}
		}
		_, err := ch.Consume(m.topology.members(), "", false, false, false, false, nil)
		return err
	})
	m.declared = declared || err == nil
	return err
}

// census returns the number of consumers of each partition's queue. An extra last element is the
// number of processes that share the subscription.
func (m *member) census(ctx context.Context) ([]int, error) {
	ch := m.presence
	counts, err := broker.Await(ctx, func() (counts []int, err error) {
		for i := range m.q.cfg.Partitions {
			info, err := inspect(ch, m.topology.partition(i))
			if err != nil {
				return nil, err
			}
			counts = append(counts, info.Consumers)
		}
		info, err := inspect(ch, m.topology.members())
		return append(counts, max(info.Consumers, 1)), err
	})
	if err != nil {
		discard(ch)
		m.presence = nil
	}
	return counts, err
}

// balance makes this process consume its fair share of the partitions, rounded up.
func (m *member) balance(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if err := m.register(ctx); err != nil {
		return err
	}
	counts, err := m.census(ctx)
	if err != nil {
		return err
	}
	return m.adjust(ctx, counts)
}

// adjust acts on a census. It gives up broken and surplus consumers, and then takes over partitions that
// have none.
func (m *member) adjust(ctx context.Context, counts []int) error {
	partitions := m.q.cfg.Partitions
	processes := counts[partitions] // The elements before it count each partition's consumers.
	if processes != m.processes {
		m.extra, m.processes = 0, processes
	}
	share := (partitions+processes-1)/processes + m.extra

	for i, c := range m.consumers {
		if !c.isWanted(counts[i]) || len(m.consumers) > share {
			c.partition.Release()
			discard(c.ch)
			m.mu.Lock()
			delete(m.consumers, i)
			m.mu.Unlock()
		}
	}

	for i, count := range counts[:partitions] {
		isVacant := count == 0 && m.consumers[i] == nil
		vacant := m.noteVacancy(i, isVacant)
		if !isVacant {
			continue
		}

		// Only one partition per round goes beyond the share, so that other processes get some too.
		withinShare := len(m.consumers) < share
		abandoned := vacant >= staleAfter && len(m.consumers) == share
		if !withinShare && !abandoned {
			continue
		}

		if err := m.takeOver(ctx, i, vacant); err != nil {
			return err
		}
		if len(m.consumers) > share {
			m.extra++
		}
	}
	return nil
}

// noteVacancy records whether partition i is without a consumer, and returns for how long it has been.
func (m *member) noteVacancy(i int, isVacant bool) time.Duration {
	if !isVacant {
		delete(m.vacantSince, i)
		return 0
	}
	if m.vacantSince[i].IsZero() {
		m.vacantSince[i] = time.Now()
	}
	return time.Since(m.vacantSince[i])
}

// maxUncounted is how many censuses in a row must miss a consumer before it counts as lost. A single one
// proves nothing, because a queue can report no consumers while it elects a leader.
const maxUncounted = 3

// isWanted records how many consumers a census has found on the queue of c, and reports whether to keep c.
func (c *consumer) isWanted(count int) bool {
	c.uncounted++
	if count > 0 {
		c.uncounted = 0
	}

	switch {
	case c.ch.IsClosed():
		return false
	case c.uncounted >= maxUncounted: // the queue was recreated, which the server does not always signal
		return false
	case c.lock > 0 && count > 1: // the owner of an earlier lock is alive after all
		return false
	}
	return true
}

// Save implements broker.Feed: it stores the delivery counts of each partition that this process
// consumes. It skips that while the server blocks publishers.
func (m *member) Save(ctx context.Context) error {
	if m.q.out.blocked.Load() {
		// The server blocks publishers while it is low on memory or disk, and only consuming messages
		// relieves that. Receive can wait for Save, so Save must neither wait nor fail.
		return nil
	}
	m.mu.Lock()
	consumers := maps.Clone(m.consumers)
	m.mu.Unlock()

	for i, c := range consumers {
		if err := c.save(ctx, m.q, m.topology.progress(i)); err != nil {
			return err
		}
	}
	return nil
}

// Close implements broker.Feed: it stops rebalancing, and closes the member's channels. It waits
// at most two seconds for them, and ignores errors, which only cause redeliveries.
func (m *member) Close() {
	m.cancel()
	<-m.done

	// While this channel is open, the other processes leave a share of the partitions to this one.
	if m.presence != nil {
		discard(m.presence)
	}

	// Closing the channels first lets the server process the acknowledgements that were sent.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	for _, c := range m.consumers {
		_, _ = broker.Await(ctx, func() (struct{}, error) { return struct{}{}, c.ch.Close() })
	}
}
