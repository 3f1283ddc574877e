package kafka

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// maxMetadata is the size limit of the checkpoint that is stored with a committed offset. It is the
// broker's default offset.metadata.max.bytes.
const maxMetadata = 4096

// checkpointAt returns the checkpoint (acknowledgements and delivery counts) stored in a committed
// offset's metadata. If the checkpoint was written for a different offset, only the offset is used,
// so that an operator's offset reset takes effect.
func checkpointAt(offset int64, metadata *string) broker.Checkpoint {
	if metadata != nil {
		if c := broker.ParseCheckpoint(*metadata); c.Floor() == offset {
			return c
		}
	}
	return broker.Checkpoint{Next: max(offset, 0)}
}

// Save commits the offset and checkpoint of each partition that this process owns. It retries while
// the consumer group is rebalancing.
func (m *member) Save(ctx context.Context) error {
	for {
		m.mu.Lock()
		owned := maps.Clone(m.owned)
		m.mu.Unlock()

		err := m.commit(ctx, m.client, owned)
		if err == nil {
			return nil
		}

		rebalancing := errors.Is(err, kerr.RebalanceInProgress) || errors.Is(err, kerr.IllegalGeneration) ||
			errors.Is(err, kerr.UnknownMemberID) || errors.Is(err, kerr.StaleMemberEpoch)
		if !rebalancing || !broker.Sleep(ctx, 50*time.Millisecond, nil) {
			return m.explain(err)
		}
	}
}

// commit commits to Kafka the offset of each partition whose checkpoint has changed, with the
// encoded checkpoint as the offset's metadata.
func (m *member) commit(ctx context.Context, client *kgo.Client, partitions map[int32]*partition) (err error) {
	m.committing.Lock()
	defer m.committing.Unlock()

	offsets, metadata := map[int32]kgo.EpochOffset{}, map[int32]*string{}
	for id, p := range partitions {
		checkpoint := p.Checkpoint()
		if text := checkpoint.Encode(maxMetadata); text != p.committed {
			offsets[id], metadata[id] = kgo.EpochOffset{Epoch: -1, Offset: checkpoint.Floor()}, &text
		}
	}
	if len(offsets) == 0 {
		return nil
	}

	// The client's commit call takes no metadata, so a hook adds it to the request.
	ctx = kgo.PreCommitFnContext(ctx, func(request *kmsg.OffsetCommitRequest) error {
		for _, topic := range request.Topics {
			for i, p := range topic.Partitions {
				topic.Partitions[i].Metadata = metadata[p.Partition]
			}
		}
		return nil
	})
	// done runs before CommitOffsetsSync returns. It sets err, and remembers each stored checkpoint
	// so that it is not committed again.
	done := func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, cause error) {
		if err = cause; err != nil {
			return
		}
		for _, topic := range response.Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode != 0 {
					err = kerr.ErrorForCode(p.ErrorCode)
				} else if text := metadata[p.Partition]; text != nil {
					partitions[p.Partition].committed = *text
				}
			}
		}
	}
	client.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{m.q.cfg.Topic: offsets}, done)
	return err
}
