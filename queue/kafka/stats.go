package kafka

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// Lag implements [queue.Queue]: it counts the subscription's unacknowledged messages from its
// committed offsets and the partitions' end offsets. Transaction markers, aborted records and the gaps
// of a compacted topic occupy offsets, so they count until the subscription has passed them.
func (q *Queue) Lag(ctx context.Context, subscription string) (lag int64, err error) {
	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	foreign, err := q.foreignGroup(subscription)
	if err != nil {
		return 0, err
	}
	group := q.groupID(subscription, foreign)

	committed, err := q.admin.FetchOffsets(ctx, group)
	err = cmp.Or(err, committed.Error())
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return 0, broker.Unavailable("queue/kafka: cannot read the offsets of consumer group "+group, err)
	}

	err = q.eachPartition(ctx, func(id int32, start, end int64) {
		// Without a committed offset, the zero value counts the whole partition.
		offset, _ := committed.Lookup(q.cfg.Topic, id)
		checkpoint := checkpointAt(offset.At, &offset.Metadata)
		// Count the unacknowledged messages before checkpoint.Next, and all retained ones from
		// there on.
		lag += int64(len(checkpoint.Pending)) + max(end-max(start, checkpoint.Next), 0)
	})
	return lag, err
}

// Stats is the size of the queue's Kafka topic in messages and bytes, including acknowledged
// messages.
type Stats struct {
	Messages uint64
	Bytes    uint64 // disk usage, summed over all replicas
}

// Stats returns the number of messages in the queue's Kafka topic and the bytes that they occupy on
// disk, summed over all replicas.
func (q *Queue) Stats(ctx context.Context) (stats Stats, err error) {
	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	var partitions kadm.TopicsSet
	err = q.eachPartition(ctx, func(id int32, start, end int64) {
		partitions.Add(q.cfg.Topic, id)
		stats.Messages += uint64(max(end-start, 0))
	})
	if err != nil {
		return Stats{}, err
	}

	dirs, err := q.admin.DescribeAllLogDirs(ctx, partitions)
	if err != nil {
		return Stats{}, broker.Unavailable("queue/kafka: cannot read the topic's size on disk", err)
	}
	dirs.Each(func(d kadm.DescribedLogDir) { stats.Bytes += uint64(max(d.Size(), 0)) })
	return stats, nil
}

// eachPartition calls visit with the offset range of every partition.
func (q *Queue) eachPartition(ctx context.Context, visit func(id int32, start, end int64)) error {
	starts, startErr := q.admin.ListStartOffsets(ctx, q.cfg.Topic)
	ends, endErr := q.admin.ListEndOffsets(ctx, q.cfg.Topic)
	if err := cmp.Or(startErr, endErr, starts.Error(), ends.Error()); err != nil {
		return broker.Unavailable("queue/kafka: cannot read the offsets of topic "+q.cfg.Topic, err)
	}

	for id, end := range ends[q.cfg.Topic] {
		visit(id, starts[q.cfg.Topic][id].Offset, end.Offset)
	}
	return nil
}
