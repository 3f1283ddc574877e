package kafka

// This file has what a member of a consumer group does differently if the topic is foreign.

import (
	"context"
	"fmt"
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
		kgo.RebalanceTimeout(session + m.q.cfg.Visibility),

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
			if m.foreign.StartAt.IsZero() {
				return m.foreign.noOffset(m.q.cfg.Topic, p.Partition)
			}
			if byTime == nil {
				byTime = m.listOffsets(ctx, m.offsetsAtStart)
			}
			if ctx.Err() != nil {
				return ctx.Err() // the group is rebalancing again, which is no failure
			}
			offset, err := m.declaredStart(p.Partition, byTime, ends)
			if err != nil {
				return err
			}
			from = broker.Checkpoint{Next: offset}
		}

		// Commit even if nothing is read. That fixes the start, and renews an old commit of the former
		// consumer.
		owned := &partition{Partition: m.receiver.Acquire(from), read: from.Floor(), positioned: true}
		if start := starts[p.Partition]; start > owned.read {
			m.reportExpired(p.Partition, start-owned.read)
			owned.read = start
		}
		m.own(p.Partition, owned)
		owned.SkipTo(owned.read)
	}

	m.foreign.joined.Store(true)
	return nil
}

// declaredStart returns the offset at which ConsumerGroup.StartAt lies in a partition.
func (m *member) declaredStart(id int32, byTime, ends map[int32]int64) (int64, error) {
	offset, found := byTime[id]
	end, endKnown := ends[id]
	if !found || !endKnown {
		return 0, fmt.Errorf("cannot list the offsets of partition %d of topic %s", id, m.q.cfg.Topic)
	}

	// If no record is late enough, the search returns the partition's end from a second request. That
	// would skip a record that has arrived between the two.
	offset = min(offset, end)

	m.q.cfg.Logger.Warn("the consumer group has no valid offset for a partition; starting at "+m.foreign.setting+".StartAt",
		"topic", m.q.cfg.Topic, "group", m.group, "partition", id, "offset", offset)
	return offset, nil
}

func (m *member) offsetsAtStart(ctx context.Context, topics ...string) (kadm.ListedOffsets, error) {
	// Kafka gives negative times special meanings, such as the end of the log.
	return m.q.admin.ListOffsetsAfterMilli(ctx, max(m.foreign.StartAt.UnixMilli(), 0), topics...)
}

// listOffsets returns the offsets that list finds, by partition. It omits the partitions that are
// unavailable, so that they do not keep the others from being read.
func (m *member) listOffsets(ctx context.Context, list func(context.Context, ...string) (kadm.ListedOffsets, error)) map[int32]int64 {
	ctx, cancel := context.WithTimeout(ctx, broker.RequestTimeout)
	defer cancel()

	listed, _ := list(ctx, m.q.cfg.Topic) // the result is partial after an error
	offsets := map[int32]int64{}
	for id, o := range listed[m.q.cfg.Topic] {
		if o.Err == nil && o.Offset >= 0 {
			offsets[id] = o.Offset
		}
	}
	return offsets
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
