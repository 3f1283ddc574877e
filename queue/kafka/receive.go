package kafka

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

const (
	// session is the consumer group's session timeout: the time without heartbeats after which a
	// process loses its partitions.
	session = 10 * time.Second
	// maxBatch limits the decompressed size of a fetched record batch, in bytes. A sent message may
	// have at most half that size.
	maxBatch = 64 << 20
)

// member is this process's membership in the consumer group of one subscription.
type member struct {
	q        *Queue
	group    string
	receiver *broker.Receiver
	client   *kgo.Client
	cancel   context.CancelFunc // aborts the Kafka client's in-flight requests

	// committing serializes offset commits, so that an older checkpoint cannot overwrite a newer
	// one.
	committing sync.Mutex

	mu    sync.Mutex
	owned map[int32]*partition
}

type partition struct {
	*broker.Partition
	// committed is the encoded checkpoint that was last committed to Kafka. It is guarded by
	// member.committing.
	committed string

	// The fields read and inherited need no lock, because only the goroutine that fetches records from
	// Kafka (member.fetch) uses them.
	read int64 // the next offset to fetch; zero if nothing has been committed or read
	// inherited is the partition's end offset at the first fetch. Another process may already have
	// delivered the records before it.
	inherited int64
}

// groupOptions returns the options of a client that reads the committed records of topic as a member
// of a consumer group.
func groupOptions(topic, group string) []kgo.Opt {
	return []kgo.Opt{
		kgo.ConsumeTopics(topic),
		kgo.ConsumerGroup(group),
		kgo.SessionTimeout(session),
		kgo.HeartbeatInterval(session / 5),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), // duplicates are safer than gaps
	}
}

// join implements broker.Join: it joins the subscription's consumer group, and starts fetching its
// records into r. Offsets are committed only for acknowledged messages, never automatically.
func (q *Queue) join(subscription string, r *broker.Receiver) (_ broker.Feed, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	m := &member{q: q, group: q.groupID(subscription), receiver: r, cancel: cancel, owned: map[int32]*partition{}}

	options := append(groupOptions(q.cfg.Topic, m.group),
		kgo.WithContext(ctx),
		kgo.RebalanceTimeout(session), // also bounds a join on a silent connection
		kgo.Balancers(kgo.CooperativeStickyBalancer()),
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnOffsetsFetched(m.acquire),
		kgo.OnPartitionsRevoked(m.revoked),
		kgo.OnPartitionsLost(m.lost),
		kgo.FetchMaxWait(time.Second),
		kgo.FetchMaxPartitionBytes(256<<10),
		kgo.MaxDecompressBatchBytes(maxBatch),
	)
	if m.client, err = kgo.NewClient(append(options, q.options...)...); err != nil {
		cancel()
		return nil, err
	}

	go m.fetch(ctx)
	return m, nil
}

// acquire runs when Kafka assigns partitions to this process. It restores the checkpoint of each
// from its committed offset.
func (m *member) acquire(_ context.Context, _ *kgo.Client, response *kmsg.OffsetFetchResponse) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, group := range response.Groups {
		for _, topic := range group.Topics {
			for _, p := range topic.Partitions {
				if old := m.owned[p.Partition]; old != nil {
					old.Release()
				}
				from := checkpointAt(p.Offset, p.Metadata)
				m.owned[p.Partition] = &partition{
					Partition: m.receiver.Acquire(from),
					committed: from.Encode(maxMetadata),
					read:      from.Floor(),
				}
			}
		}
	}
	return nil
}

// revoked commits the final checkpoints of partitions that move to another process.
func (m *member) revoked(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
	ctx, cancel := context.WithTimeout(ctx, broker.RequestTimeout)
	defer cancel()

	if err := m.commit(ctx, client, m.release(partitions)); err != nil {
		m.q.cfg.Logger.Warn("could not commit offsets; recent messages will be redelivered", "group", m.group, "error", err)
	}
}

func (m *member) lost(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	m.release(partitions)
}

// release gives up this process's ownership of the given partitions, which are listed by topic, and
// discards their buffered messages. It returns them, so that their final checkpoints can be
// committed.
func (m *member) release(partitions map[string][]int32) map[int32]*partition {
	m.mu.Lock()
	defer m.mu.Unlock()

	released := map[int32]*partition{}
	for _, id := range partitions[m.q.cfg.Topic] {
		if p := m.owned[id]; p != nil {
			p.Release()
			released[id] = p
			delete(m.owned, id)
		}
	}
	return released
}

// Close leaves the consumer group, which commits the offsets of this process's partitions and
// releases them.
func (m *member) Close() {
	defer m.cancel()
	// If the broker does not respond in time, abort the client's requests so that Close can return.
	defer time.AfterFunc(broker.RequestTimeout, m.cancel).Stop()
	m.client.Close()
}

// fetch polls Kafka and buffers the records until the client is closed or ctx ends. If the topic
// was deleted, it starts over with a new topic of the same name.
func (m *member) fetch(ctx context.Context) {
	defer m.client.AllowRebalance()
	topic := m.q.cfg.Topic

	for {
		fetches := m.client.PollFetches(ctx)
		if fetches.IsClientClosed() || ctx.Err() != nil {
			return
		}
		fetches.EachPartition(func(fetched kgo.FetchTopicPartition) { m.buffer(ctx, fetched) })
		m.client.AllowRebalance() // Each poll blocks rebalancing until its records are buffered.
		if errors.Is(fetches.Err(), kerr.UnknownTopicID) {
			m.q.cfg.Logger.Error("topic was deleted; its unacknowledged messages are lost", "topic", topic)
			m.dropAll() // the offsets must not be committed to a new topic of the same name
			m.client.PurgeTopicsFromConsuming(topic)
			m.client.AddConsumeTopics(topic)
		}
	}
}

func (m *member) dropAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.owned {
		p.Release()
	}
	clear(m.owned)
}

// buffer adds one partition's fetched records to this process's read-ahead buffer, and pauses
// fetching from that partition while the buffer is full.
func (m *member) buffer(ctx context.Context, fetched kgo.FetchTopicPartition) {
	// handleError may add an empty record in place of a batch that cannot be read.
	records := append(fetched.Records, m.handleError(fetched)...)

	m.mu.Lock()
	p := m.owned[fetched.Partition]
	m.mu.Unlock()
	if p == nil || len(records) == 0 {
		return
	}

	// p.read is the next offset that this process expects. Kafka may have deleted it by now.
	if p.read > 0 && fetched.LogStartOffset > p.read {
		m.q.cfg.Logger.Error("unacknowledged messages expired and are lost; increase the topic's "+retentionMillis,
			"group", m.group, "partition", fetched.Partition, "messages", fetched.LogStartOffset-p.read)
	}
	p.read = records[len(records)-1].Offset + 1
	// The records that existed at the first fetch may have been delivered by the previous owner.
	if p.inherited == 0 {
		p.inherited = fetched.HighWatermark
	}

	entries := make([]*broker.Entry, len(records))
	for i, r := range records {
		e := &broker.Entry{Offset: r.Offset, Inherited: r.Offset < p.inherited}
		e.Message = DecodeRecord(r)
		e.Body = bytes.Clone(e.Body) // a stuck message must not pin the whole fetch buffer
		e.SentAt = r.Timestamp.UTC()
		e.Position = fmt.Sprintf("%s/%d/%d", fetched.Topic, fetched.Partition, r.Offset)
		entries[i] = e
	}

	if full := p.Add(entries...); full {
		paused := map[string][]int32{fetched.Topic: {fetched.Partition}}
		m.client.PauseFetchPartitions(paused)
		go func() {
			p.Wait(ctx)
			m.client.ResumeFetchPartitions(paused)
		}()
	}
}

// handleError handles a partition's fetch error. It logs data loss, and reports most other errors
// through Receive. If a record batch is too large to decompress, it skips the batch and returns one
// empty record in its place, which the subscriber's inbox then dead-letters.
func (m *member) handleError(fetched kgo.FetchTopicPartition) []*kgo.Record {
	if large, ok := errors.AsType[*kgo.ErrDecompressTooLarge](fetched.Err); ok {
		m.q.cfg.Logger.Error("skipping a record batch that decompresses to more than 64 MiB", "group", m.group, "error", large)
		next := kgo.EpochOffset{Epoch: large.Epoch, Offset: large.NextOffset}
		m.client.SetOffsets(map[string]map[int32]kgo.EpochOffset{fetched.Topic: {fetched.Partition: next}})
		return []*kgo.Record{{Offset: large.NextOffset - 1}}
	}

	if loss, ok := errors.AsType[*kgo.ErrDataLoss](fetched.Err); ok {
		m.q.cfg.Logger.Error("Kafka truncated a partition's log; the removed messages are lost", "group", m.group, "error", loss)
	} else if fetched.Err != nil {
		m.receiver.Report(fetched.Err) // the client retries
	}
	return nil
}
