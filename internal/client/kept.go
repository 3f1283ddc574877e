package client

// This file gives a subscription the events that were kept before it wanted their type; see package outbox.

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// keptEvents is how far a process is with the kept events of one subscription.
type keptEvents struct {
	taking atomic.Bool // one of the subscription's workers is taking them
	taken  atomic.Bool // the subscription may be consumed

	// queued reports that a subscription at a broker may have messages in the database's queue.
	queued atomic.Bool
}

// consume handles one batch of the subscription's messages, from source unless kept events come first.
func (s *subscription) consume(ctx context.Context, source inbox.Source) (int, error) {
	if !s.kept.taken.Load() {
		if err := s.takeKept(ctx); err != nil || !s.kept.taken.Load() {
			return 0, err
		}
	}
	if !s.kept.queued.Load() {
		return s.RunOnce(ctx, source)
	}

	// A failing message in the database must not stop those of other groups at the broker.
	handled, localErr := s.RunOnce(ctx, inbox.FromDatabase(s.topic.local))
	if handled > 0 {
		return handled, localErr
	}
	if err := s.noteQueued(ctx); err != nil {
		return 0, errors.Join(localErr, err)
	}
	broker := behindKept{Queue: s.topic.queue.(queue.Queue), local: s.topic.local}
	handled, err := s.RunOnce(ctx, inbox.FromBroker(broker))
	return handled, errors.Join(localErr, err)
}

// takeKept sets s.kept.taken once the subscription has its kept events. It returns immediately if another
// worker is taking them.
func (s *subscription) takeKept(ctx context.Context) error {
	if !s.kept.taking.CompareAndSwap(false, true) {
		return nil
	}
	defer s.kept.taking.Store(false)

	complete, err := s.handOver(ctx)
	if !complete {
		return err
	}
	if err := s.noteQueued(ctx); err != nil { // another process may have queued them
		return err
	}
	s.kept.taken.Store(true)
	return nil
}

// noteQueued updates s.kept.queued.
func (s *subscription) noteQueued(ctx context.Context) error {
	t := s.topic
	if t.queue == nil || !t.local.Keeps || t.client.errNoOutbox != nil {
		return nil
	}

	ctx, cancel := t.client.bound(ctx)
	defer cancel()
	waiting, err := t.local.Waiting(ctx, []string{s.consumer})
	if err == nil {
		s.kept.queued.Store(len(waiting) > 0)
	}
	return err
}

// handOver runs an [outbox.Handover], and reports whether that is complete. A shutdown interrupts it.
func (s *subscription) handOver(ctx context.Context) (complete bool, _ error) {
	t, c := s.topic, s.topic.client
	handover := &outbox.Handover{
		Queue:    t.local,
		Inbox:    s.Records(),
		Types:    s.Types,
		Replay:   t.source().Features().Replay,
		CanQueue: c.errNoOutbox == nil,
		Record:   s.inboxKey,
	}

	deadLetters := 0
	defer func() {
		if deadLetters > 0 {
			t.logger.Error("messages from before the subscription wanted their type were dead-lettered; "+
				"check them and redrive them", "subscription", s.label, "messages", deadLetters)
		}
	}()

	for !worker.Stopping(ctx) {
		bounded, cancel := c.bound(ctx)
		handed, err := handover.Next(bounded)
		cancel()

		// Even a handover that fails may have committed.
		if t.queue != nil && handover.CanQueue && (handed.Queued > 0 || err != nil) {
			s.kept.queued.Store(true)
		}
		if err != nil {
			return false, err
		}

		deadLetters += len(handed.DeadLetters)
		for _, d := range handed.DeadLetters {
			c.observe("inbox", s.label, inbox.ObservedDeadLettered, retrytype.EscapeID(newMessage(d.Message, 0).ID))
		}
		if !handed.More {
			return true, nil
		}
	}
	return false, nil
}

// inboxKey returns the key of the row that shows m as handled, unless SubscriptionConfig.MessageID is set.
func (s *subscription) inboxKey(m queue.Message) store.Key {
	return inbox.RowKey(s.inboxEntry(escaped(newMessage(m, 0))))
}

// handOverLate gives the topic's subscriptions what has been kept since they started. At a broker, a
// subscription with a backlog may skip a message long after a new subscription has missed it.
func (t *Topic) handOverLate(ctx context.Context) (err error) {
	if t.queue == nil {
		return nil
	}

	all := t.subscriptions()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if s := all[name]; s.kept.taken.Load() {
			_, failed := s.handOver(ctx)
			err = errors.Join(err, failed)
		}
	}
	return err
}

// expireKept deletes the kept events of a topic's types that are no longer new.
func (c *Client) expireKept(ctx context.Context, topic string) error {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	local := c.localQueue(topic) // a release may have removed the topic
	for _, t := range c.definedTopics() {
		if t.name == topic {
			local = t.local
		}
	}

	// The time limit keeps this from delaying the renewal of subscriptions. The next pass continues.
	until := c.config.Clock.Now().Add(c.config.Timeout / 2)
	for c.config.Clock.Now().Before(until) {
		more, err := local.ExpireKept(ctx)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// behindKept is a broker whose messages wait while the database's queue has earlier ones of their group.
type behindKept struct {
	queue.Queue
	local *outbox.Queue
}

var behindKeptPause = backoff.Doubling{Min: time.Second, Max: time.Minute}

func (b behindKept) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	deliveries, err := b.Queue.Receive(ctx, name, limit, wait)

	var ready []queue.Delivery
	waits := map[string]bool{}
	for _, d := range deliveries {
		if _, checked := waits[d.Group]; !checked && d.Group != "" {
			behind, failed := b.local.HasGroup(ctx, name, d.Group)
			waits[d.Group] = behind || failed != nil
		}

		if waits[d.Group] {
			_ = b.Nack(ctx, d, behindKeptPause.After(d.Attempt)) // after an error, the delivery expires
		} else {
			ready = append(ready, d)
		}
	}
	return ready, err
}
