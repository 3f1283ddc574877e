package client

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/worker"
)

// stats implements admin.Admin.Stats.
func (c *Client) stats(ctx context.Context) (control.Stats, control.Breakdown, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	topics, err := c.countTopics(ctx)
	if err != nil {
		return control.Stats{}, control.Breakdown{}, err
	}
	conflicts, err := engine.CountConflicts(ctx, c.db, c.config.Service)
	if err != nil {
		return control.Stats{}, control.Breakdown{}, err
	}
	byTopic, lags := c.lags(ctx)

	s := control.Stats{Conflicts: conflicts}
	for i := range topics {
		topic := &topics[i]
		s.OutboxEvents += topic.OutboxEvents
		s.OutboxDeadLetters += topic.OutboxDeadLetters
		s.InboxDeadLetters += topic.InboxDeadLetters
		if topic.OutboxEvents > 0 && (s.OldestEventAt.IsZero() || topic.OldestEventAt.Before(s.OldestEventAt)) {
			s.OldestEventAt = topic.OldestEventAt
		}

		lag, defined := byTopic[topic.Name]
		if !defined {
			topic.ConsumerLag = -1
			continue
		}
		topic.ConsumerLag = lag
		if lag < 0 || s.ConsumerLag < 0 {
			s.ConsumerLag = -1
		} else {
			s.ConsumerLag = max(s.ConsumerLag, lag)
		}
	}
	return s, control.Breakdown{Topics: topics, SubscriptionLags: lags}, nil
}

// countTopics returns the unsent events and the dead letters of each of the service's topics, in
// order of name.
func (c *Client) countTopics(ctx context.Context) ([]control.TopicStats, error) {
	stored, err := manifest.Load(ctx, c.db, c.config.Service)
	if err != nil {
		return nil, err
	}
	names, err := c.topicNames(ctx, stored)
	if err != nil {
		return nil, err
	}
	deadMessages, err := c.countDeadMessages(ctx, stored)
	if err != nil {
		return nil, err
	}

	var topics []control.TopicStats
	for _, name := range names {
		events, err := c.outbox(name).Stats(ctx)
		if err != nil {
			return nil, err
		}
		topics = append(topics, control.TopicStats{
			Name:              name,
			OutboxEvents:      events.Waiting,
			OldestEventAt:     events.OldestAt,
			OutboxDeadLetters: events.DeadLetters,
			InboxDeadLetters:  deadMessages[name],
		})
	}
	return topics, nil
}

// topicNames returns the sorted names of the topics that any release has defined, or that have rows.
func (c *Client) topicNames(ctx context.Context, stored *manifest.Manifest) ([]string, error) {
	withEvents, err := outbox.TopicsWithEvents(ctx, c.db, c.config.Service)
	if err != nil {
		return nil, err
	}
	withDeadLetters, err := outbox.TopicsWithDeadLetters(ctx, c.db, c.config.Service)
	if err != nil {
		return nil, err
	}

	names := slices.Concat(stored.Names(manifest.Topic), withEvents, withDeadLetters)
	for _, t := range c.definedTopics() {
		names = append(names, t.name)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// countDeadMessages returns the number of the subscriptions' dead letters by topic. The default topic
// gets all that belong to no named topic, which includes those of deleted subscriptions.
func (c *Client) countDeadMessages(ctx context.Context, stored *manifest.Manifest) (map[string]int64, error) {
	rest, err := inbox.CountDeadLetters(ctx, c.db, c.config.Service)
	if err != nil || rest == 0 {
		return nil, err
	}

	byTopic := map[string]int64{}
	for _, name := range stored.Names(manifest.Subscription) {
		topic := stored.Queue(manifest.Subscription, name).Topic
		if topic == "" {
			continue
		}
		n, err := c.inbox(name).CountDeadLetters(ctx)
		if err != nil {
			return nil, err
		}
		byTopic[topic] += n
		rest -= n
	}
	byTopic[""] = max(rest, 0) // the counts are not one snapshot
	return byTopic, nil
}

// lagOf implements admin.Admin.Lag.
func (c *Client) lagOf(ctx context.Context, subscription string) (int64, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	t, err := c.topicOf(ctx, subscription)
	if err != nil {
		return 0, err
	}
	if err := t.checkReceives("measure consumer lag"); err != nil {
		return 0, err
	}
	return t.lag(ctx, c.inbox(subscription).Name())
}

// topicOf returns the topic of a subscription, which another process may consume.
func (c *Client) topicOf(ctx context.Context, subscription string) (*Topic, error) {
	if s := c.consumer(subscription); s != nil {
		return s.topic, nil
	}
	stored, err := manifest.Load(ctx, c.db, c.config.Service)
	if err != nil {
		return nil, err
	}

	name := stored.Queue(manifest.Subscription, subscription).Topic
	for _, t := range c.definedTopics() {
		if t.name == name {
			return t, nil
		}
	}
	return nil, invalid("subscription %q reads topic %q, which this Client does not define", subscription, name)
}

// lag returns the number of unhandled messages of the named consumer, including any left in the
// database-backed queue from before the service switched to a broker (Config.Queue).
func (t *Topic) lag(ctx context.Context, name string) (int64, error) {
	n, err := t.source().Lag(ctx, name)
	if err != nil || t.queue == nil {
		return n, err
	}
	left, err := t.local.Lag(ctx, name)
	return n + left, err
}

// lagTimeout limits how long Stats waits for the broker to report consumer lag. It is short so that
// a broker outage does not delay the other statistics, which matter most at that time.
const lagTimeout = 2 * time.Second

// lags returns the largest lag of each defined topic, and admin.Status.SubscriptionLags. It measures
// the topics concurrently, so that a broker which does not respond hides only its own subscriptions.
func (c *Client) lags(ctx context.Context) (byTopic, bySubscription map[string]int64) {
	var mu sync.Mutex
	byTopic, bySubscription = map[string]int64{}, map[string]int64{}

	topics := c.definedTopics()
	worker.Each(c.config.Clock, topics, len(topics), func(t *Topic) {
		largest, byName := t.lags(ctx)

		mu.Lock()
		defer mu.Unlock()
		byTopic[t.name] = largest
		maps.Copy(bySubscription, byName)
	})
	if len(bySubscription) == 0 {
		return byTopic, nil
	}
	return byTopic, bySubscription
}

// lags returns the largest lag of the topic's subscriptions and the lag of each, or -1 and nil if a
// backlog cannot be measured. Without a broker, the largest includes the subscriptions that only other
// processes consume.
func (t *Topic) lags(ctx context.Context) (largest int64, byName map[string]int64) {
	c := t.client
	own := t.subscriptions()
	consumers := slices.Sorted(maps.Keys(own))
	var stored outbox.Subscriptions
	if t.queue == nil {
		var err error
		if stored, err = t.local.Subscriptions(ctx); err != nil {
			return -1, nil
		}
		consumers = stored.Names()
	} else {
		var cancel context.CancelFunc
		ctx, cancel = c.config.Clock.WithTimeout(ctx, lagTimeout)
		defer cancel()
	}

	byName = map[string]int64{}
	for _, consumer := range consumers {
		lag, err := t.lag(ctx, consumer)
		if err != nil {
			return -1, nil
		}
		largest = max(largest, lag)

		// A renamed subscription is stored under its former name. Only the processes that define it know
		// the name under which its messages are observed, so the others leave it to them.
		if s := own[consumer]; s != nil {
			byName[s.label] = lag
		} else if !stored.Live(consumer, c.config.Clock.Now()) {
			byName[strings.TrimPrefix(consumer, c.config.Service+"/")] = lag
		}
	}
	return largest, byName
}
