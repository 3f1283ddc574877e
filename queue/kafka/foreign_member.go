package kafka

// This file has what a member of a consumer group does differently if the topic is foreign.

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// exclusiveBalancer is a balancer that is named after a subscription. Kafka admits a member only if it
// shares a balancer's name with the others. So neither a former consumer nor a second subscription can
// be in the group at the same time, and take a share of its messages.
type exclusiveBalancer struct {
	kgo.GroupBalancer
	subscription string
}

func (b exclusiveBalancer) ProtocolName() string { return "retryproof:" + b.subscription }

func (m *member) foreignOptions(subscription string) []kgo.Opt {
	return []kgo.Opt{
		kgo.Balancers(exclusiveBalancer{kgo.CooperativeStickyBalancer(), subscription}),
		kgo.OnOffsetsFetched(m.acquireForeign),
		kgo.AdjustFetchOffsetsFn(m.seek),
		kgo.OnPartitionsRevoked(m.drainRevoked),
		kgo.RebalanceTimeout(min(session+m.q.cfg.Visibility, longestTimeout)),

		// If Kafka loses the end of a log, do not go back to its start. The inbox does not know the
		// records that the former consumer has handled.
		kgo.ConsumeResetOffset(kgo.RewindOffset(time.Minute)),
	}
}

// drainRevoked is [member.revoked] for a foreign topic: it first lets the deliveries in flight end.
// Normally the next owner would read those records too, and the inbox would keep their order. But
// compaction may have removed one, and its effect must not follow that of its successor.
func (m *member) drainRevoked(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
	var revoked []*broker.Partition
	m.mu.Lock()
	for _, id := range partitions[m.q.cfg.Topic] {
		if p := m.owned[id]; p != nil {
			revoked = append(revoked, p.Partition)
		}
	}
	m.mu.Unlock()

	draining, cancel := context.WithTimeout(ctx, m.q.cfg.Visibility)
	defer cancel()
	m.receiver.Drain(draining, revoked)
	m.revoked(ctx, client, partitions)
}

// logHandover logs how many offsets of released partitions were delivered although they are not before the
// committed one. Only this driver reads the checkpoints, so any other consumer would handle them again.
func (m *member) logHandover(released map[int32]*partition) {
	var offsets int64
	for _, p := range released {
		checkpoint := p.Checkpoint()
		offsets += checkpoint.Next - checkpoint.Floor()
	}
	m.q.cfg.Logger.Info("committed the offsets and released partitions",
		"topic", m.q.cfg.Topic, "group", m.group, "partitions", len(released), "may_repeat", offsets)
}

// recordID returns the queue.Delivery.RecordID of r, such as "3/1042@1767225600000". It includes the
// timestamp, because a topic that is recreated or truncated uses its offsets again. The inbox stores
// these IDs, so the format must not change.
func recordID(r *kgo.Record) string {
	id := strconv.AppendInt(make([]byte, 0, 64), int64(r.Partition), 10)
	id = strconv.AppendInt(append(id, '/'), r.Offset, 10)
	id = strconv.AppendInt(append(id, '@'), r.Timestamp.UnixMilli(), 10)
	return string(id)
}

// acquireForeign is [member.acquire] for a foreign topic. It also decides where to start in a partition
// without a usable offset.
func (m *member) acquireForeign(ctx context.Context, _ *kgo.Client, response *kmsg.OffsetFetchResponse) error {
	// The ends are listed before any search by time; see declaredStart.
	starts := m.listOffsets(ctx, m.q.admin.ListStartOffsets)
	ends := m.listOffsets(ctx, m.q.admin.ListEndOffsets)
	var byTime map[int32]int64

	for _, p := range assigned(response) {
		from := checkpointAt(p.Offset, p.Metadata)
		end, endKnown := ends[p.Partition]
		pastEnd := endKnown && p.Offset > end

		switch {
		case p.Offset < 0 && int(p.Partition) >= m.q.partitions:
			// The partition was added after this process started, so no former consumer has read it.
		case p.Offset < 0 || pastEnd:
			if byTime == nil {
				byTime = m.listOffsets(ctx, m.offsetsAtStart)
			}
			if ctx.Err() != nil {
				return ctx.Err() // the group is rebalancing again, which is no failure
			}
			offset, err := m.declaredStart(p.Partition, byTime, starts, ends)
			if err != nil {
				return err
			}
			from = broker.Checkpoint{Next: offset}
		}

		// Commit even if nothing is read. That fixes the start, and renews an old commit of the former
		// consumer.
		owned := &partition{Partition: m.receiver.Acquire(from), read: from.Floor(), positioned: true}
		m.own(p.Partition, owned)
		m.skipExpired(p.Partition, owned, starts[p.Partition])
		owned.SkipTo(owned.read)
	}

	m.foreign.joined.Store(true)
	return nil
}

// declaredStart returns the offset at which ConsumerGroup.StartAt lies in a partition.
func (m *member) declaredStart(id int32, byTime, starts, ends map[int32]int64) (int64, error) {
	offset, found := byTime[id]
	start, startKnown := starts[id]
	end, endKnown := ends[id]
	if !found || !startKnown || !endKnown {
		return 0, fmt.Errorf("cannot list the offsets of partition %d of topic %s", id, m.q.cfg.Topic)
	}

	// If no record is late enough, the search returns the partition's end from a second request. That
	// would skip a record that has arrived between the two.
	offset = min(offset, end)

	m.q.cfg.Logger.Warn("the consumer group has no valid offset for a partition; starting at "+m.foreign.setting+".StartAt",
		"topic", m.q.cfg.Topic, "group", m.group, "partition", id, "offset", offset, "skipped", max(offset-start, 0))
	return offset, nil
}

func (m *member) offsetsAtStart(ctx context.Context, topics ...string) (kadm.ListedOffsets, error) {
	// Kafka gives negative times special meanings, such as the end of the log.
	return m.q.admin.ListOffsetsAfterMilli(ctx, max(m.foreign.StartAt.UnixMilli(), 0), topics...)
}

// seek makes the Kafka client start each new partition where [member.acquireForeign] has decided.
func (m *member) seek(_ context.Context, offsets map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	partitions := offsets[m.q.cfg.Topic]
	for id, fetched := range partitions {
		if p := m.owned[id]; p != nil && p.read != fetched.EpochOffset().Offset {
			partitions[id] = kgo.NewOffset().At(p.read)
		}
	}
	return offsets, nil
}
