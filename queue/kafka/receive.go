package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// session is how long a process may be silent before the group gives its partitions to
// others. One that only works slowly is not silent. Brokers allow 6 seconds or more
// (group.min.session.timeout.ms).
const session = 10 * time.Second

// maxBatch is what a batch may take in memory. Compressed it can be a thousand times smaller.
const maxBatch = 64 << 20

// join makes this process a member of the group.
func (q *Queue) join() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
		return broker.Unavailable("the queue is closed", nil)
	case q.consumer != nil:
		return nil
	}
	consumer, err := kgo.NewClient(append([]kgo.Opt{
		kgo.ConsumeTopics(q.cfg.Topic),
		kgo.ConsumerGroup(q.cfg.Group),
		kgo.SessionTimeout(session),
		kgo.HeartbeatInterval(session / 5),
		kgo.Balancers(kgo.CooperativeStickyBalancer()), // the others keep working when one comes or goes
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), // rather again than never
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(q.assigned),
		kgo.OnOffsetsFetched(q.counted),
		kgo.OnPartitionsRevoked(q.revoked),
		kgo.OnPartitionsLost(q.revoked),
		kgo.FetchMaxWait(time.Second),
		kgo.FetchMaxPartitionBytes(256 << 10),
		kgo.MaxDecompressBatchBytes(maxBatch),
	}, q.options...)...)
	if err != nil {
		return broker.Unavailable("no consumer", err)
	}
	q.consumer = consumer
	go q.fetch(consumer)
	return nil
}

// assigned takes the partitions that the group gives to this process.
func (q *Queue) assigned(_ context.Context, consumer *kgo.Client, given map[string][]int32) {
	consumer.ResumeFetchPartitions(given) // they may have been paused when they were here before
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range given[q.cfg.Topic] {
		q.lanes.assign(p)
	}
}

// counted reads how often the first message of each new partition was delivered, and tells
// when that message is gone.
func (q *Queue) counted(ctx context.Context, _ *kgo.Client, response *kmsg.OffsetFetchResponse) error {
	ctx, cancel := broker.Bounded(ctx, requestTimeout)
	defer cancel()
	starts, _ := q.admin.ListStartOffsets(ctx, q.cfg.Topic) // without them nothing is told
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, g := range response.Groups {
		for _, t := range g.Topics {
			for _, p := range t.Partitions {
				if l := q.lanes.by[p.Partition]; l != nil && l.fresh {
					l.delivered = parseDelivered(p.Metadata)
				}
				if start, ok := starts.Lookup(q.cfg.Topic, p.Partition); ok && p.Offset >= 0 && start.Offset > p.Offset {
					q.cfg.Logger.Error("the topic has dropped messages that were not acked: "+retentionMillis+" is too short",
						"topic", q.cfg.Topic, "partition", p.Partition, "messages", start.Offset-p.Offset)
				}
			}
		}
	}
	return nil
}

// revoked gives partitions up: their deliveries have ended, and a late Ack is false.
func (q *Queue) revoked(_ context.Context, _ *kgo.Client, taken map[string][]int32) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range taken[q.cfg.Topic] {
		delete(q.lanes.by, p)
	}
}

// fetch brings what the partitions hold, until the consumer is closed.
func (q *Queue) fetch(consumer *kgo.Client) {
	for {
		fetches := consumer.PollFetches(context.Background())
		if fetches.IsClientClosed() {
			return
		}
		q.fetched(consumer, fetches)
		consumer.AllowRebalance() // from here a partition may go, and what is left of it here
		if errors.Is(fetches.Err(), kerr.UnknownTopicID) {
			q.cfg.Logger.Error("the topic was deleted: the messages that it held and that were not acked are lost", "topic", q.cfg.Topic)
			consumer.PurgeTopicsFromConsuming(q.cfg.Topic)
			consumer.AddConsumeTopics(q.cfg.Topic) // if it is made again
		}
	}
}

// fetched keeps what came, and pauses the partitions that have enough: under the lock, or an Ack could resume
// one first, and it would stay paused.
func (q *Queue) fetched(consumer *kgo.Client, fetches kgo.Fetches) {
	q.mu.Lock()
	defer q.mu.Unlock()
	fetches.EachPartition(func(p kgo.FetchTopicPartition) {
		if q.lanes.add(p.Partition, p.Records) {
			consumer.PauseFetchPartitions(map[string][]int32{q.cfg.Topic: {p.Partition}})
		}
	})
	fetches.EachError(func(topic string, partition int32, err error) {
		large, ok := errors.AsType[*kgo.ErrDecompressTooLarge](err)
		if !ok {
			q.problem = err // the client goes on trying
			return
		}
		// Refused here, it would hold its partition forever.
		q.lanes.add(partition, []*kgo.Record{{Topic: topic, Partition: partition, Offset: large.NextOffset - 1, LeaderEpoch: large.Epoch, Timestamp: time.UnixMilli(0)}})
		consumer.SetOffsets(map[string]map[int32]kgo.EpochOffset{topic: {partition: {Epoch: large.Epoch, Offset: large.NextOffset}}})
	})
	q.broadcast()
}

// Receive implements [queue.Queue]. It returns at most one message of each partition.
// When nothing is due it waits for up to MaxWait. The first call joins the group, which
// may take a few seconds until there are messages.
func (q *Queue) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	if limit <= 0 || ctx.Err() != nil {
		return nil, nil //nolint:nilerr // an ended context is no error: see queue.Queue
	}
	if err := q.join(); err != nil {
		return nil, err
	}
	until := time.Now().Add(q.cfg.MaxWait)
	for {
		now := time.Now()
		q.mu.Lock()
		taken := q.lanes.take(now, q.cfg.Visibility, limit)
		next, held := q.lanes.nextDue()
		wake, problem, closed := q.wake, q.problem, q.closed
		q.problem = nil
		q.mu.Unlock()
		switch {
		case len(taken) > 0:
			return q.handOut(ctx, taken)
		case problem != nil:
			return nil, broker.Unavailable("messages could not be fetched", problem)
		case closed || !now.Before(until):
			return nil, nil
		}
		if !held || next.After(until) {
			next = until
		}
		select {
		case <-wake:
		case <-time.After(next.Sub(now)):
		case <-ctx.Done():
			return nil, nil
		}
	}
}

// handOut stores the counts that have to be stored first, and returns the deliveries.
// Those that could not be counted are put back.
func (q *Queue) handOut(ctx context.Context, taken []handout) ([]queue.Delivery, error) {
	var counts []position
	for _, h := range taken {
		if h.note {
			counts = append(counts, position{lane: h.lane, offset: h.record.Offset, epoch: h.record.LeaderEpoch, delivered: h.delivered})
		}
	}
	var failed map[int32]error
	var err error
	if len(counts) > 0 {
		ctx, cancel := broker.Bounded(ctx, requestTimeout)
		defer cancel()
		failed, err = q.commit(ctx, counts...)
	}
	var out []queue.Delivery
	var problem error
	for _, h := range taken {
		notCounted := cmp.Or(err, failed[h.lane.partition])
		if !h.note || notCounted == nil {
			out = append(out, q.delivery(h))
			continue
		}
		q.mu.Lock()
		h.lane.takeBack(h)
		q.mu.Unlock()
		if !errors.Is(notCounted, errLost) {
			problem = notCounted
		}
	}
	if len(out) > 0 || problem == nil || ctx.Err() != nil {
		return out, nil
	}
	return nil, broker.Unavailable("the group's coordinator does not count deliveries", problem)
}

func (q *Queue) delivery(h handout) queue.Delivery {
	m, ours := DecodeRecord(h.record)
	if !ours {
		q.cfg.Logger.Warn("a record of the topic was not sent by this driver", "topic", h.record.Topic, "partition", h.record.Partition, "offset", h.record.Offset)
	}
	return queue.Delivery{
		Message: m,
		Receipt: fmt.Sprintf("%d %d", h.lane.partition, h.receipt),
		Attempt: h.delivered,
		SentAt:  h.record.Timestamp.UTC().Truncate(clock.Precision),
	}
}

// parseReceipt reads what delivery wrote.
func parseReceipt(s string) (partition int32, receipt uint64, err error) {
	left, right, _ := strings.Cut(s, " ")
	p, err1 := strconv.ParseInt(left, 10, 32)
	receipt, err2 := strconv.ParseUint(right, 10, 64)
	if err1 != nil || err2 != nil || p < 0 {
		return 0, 0, retryproof.Reject(retryproof.CodeInvalid, "the receipt is not one of this queue", nil)
	}
	return int32(p), receipt, nil
}

// Ack implements [queue.Queue]. It returns true only when the group's coordinator has
// said that it has the new position.
func (q *Queue) Ack(ctx context.Context, d queue.Delivery) (bool, error) {
	partition, receipt, err := parseReceipt(d.Receipt)
	if err != nil {
		return false, err
	}
	q.mu.Lock()
	l := q.lanes.current(partition, receipt)
	if l == nil {
		q.mu.Unlock()
		return false, nil
	}
	l.settling = true
	r := l.waiting[0]
	q.mu.Unlock()
	ctx, cancel := broker.Bounded(ctx, requestTimeout)
	defer cancel()
	failed, err := q.commit(ctx, position{lane: l, offset: r.Offset + 1, epoch: r.LeaderEpoch})
	err = cmp.Or(err, failed[partition])
	q.mu.Lock()
	l.settling = false
	resume := err == nil && l.acked()
	q.broadcast()
	q.mu.Unlock()
	if resume {
		q.consumer.ResumeFetchPartitions(map[string][]int32{q.cfg.Topic: {partition}})
	}
	switch {
	case errors.Is(err, errLost):
		return false, nil
	case err != nil:
		return false, broker.Unknown("the group's coordinator did not confirm the position", err)
	}
	return true, nil
}

// Nack implements [queue.Queue]. Until the message is due again its partition waits, in
// this process; when the partition moves to another, the message is due there at once.
func (q *Queue) Nack(_ context.Context, d queue.Delivery, delay time.Duration) error {
	partition, receipt, err := parseReceipt(d.Receipt)
	if err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if l := q.lanes.current(partition, receipt); l != nil {
		l.putBack(time.Now().Add(min(max(delay, 0), maxNackDelay)))
		q.broadcast()
	}
	return nil
}

// Extend implements [queue.Queue].
func (q *Queue) Extend(_ context.Context, d queue.Delivery) (bool, error) {
	partition, receipt, err := parseReceipt(d.Receipt)
	if err != nil {
		return false, err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.lanes.current(partition, receipt)
	if l != nil {
		l.due = time.Now().Add(q.cfg.Visibility)
	}
	return l != nil, nil
}
