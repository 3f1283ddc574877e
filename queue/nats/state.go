package nats

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// state is a subscription's entry in the key-value bucket: the processes that share the
// subscription, and each partition's owner and checkpoint. It is updated by compare-and-swap.
type state struct {
	// Stream is the creation time of the stream that the checkpoints refer to. It shows whether the
	// stream has since been recreated, which makes them invalid.
	Stream     time.Time        `json:"stream_created"`
	Members    []string         `json:"members"`
	Partitions []partitionState `json:"partitions"`

	revision uint64 // the key-value entry's revision; zero if the entry does not exist
	// reset reports that the stored checkpoints were discarded because the stream was recreated or
	// truncated, or the number of partitions changed.
	reset bool
}

type partitionState struct {
	Owner      string   `json:"owner,omitempty"`
	Checkpoint string   `json:"checkpoint,omitempty"`
	LastRead   landmark `json:"last_read,omitzero"`
}

// landmark identifies a stream message by its sequence number and timestamp. A stream that has lost
// its newest messages reuses their sequence numbers, so only the timestamp shows whether a
// checkpoint still refers to the same messages.
type landmark struct {
	Sequence uint64 `json:"sequence"`
	UnixNano int64  `json:"time"`
}

// lostFrom reports whether the stream has lost its newest messages, including the one that l
// identifies. An old message that was purged after its acknowledgement does not count as lost.
func (l landmark) lostFrom(ctx context.Context, stream jetstream.Stream) (bool, error) {
	if l.Sequence == 0 {
		return false, nil // nothing has been read
	}
	if info := stream.CachedInfo(); l.Sequence > info.State.LastSeq {
		err := l.confirmLoss(info)
		return err == nil, err
	}

	msg, err := stream.GetMsg(ctx, l.Sequence)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return false, nil // it was trimmed
	}
	// Another timestamp means that a newer message has reused the sequence number.
	return err == nil && msg.Time.UnixNano() != l.UnixNano, err
}

func stateKey(subscription string) string { return broker.SafeName(subscription, 100) }

// rebalance returns a copy of s in which the process self is a member of the subscription and the
// processes in gone are not. Partitions are assigned to members round-robin. self releases the
// partitions assigned to others, and takes those assigned to it once they have no owner.
func (s state) rebalance(self string, gone []string) state {
	s.Members, s.Partitions = slices.Clone(s.Members), slices.Clone(s.Partitions)
	if !slices.Contains(s.Members, self) {
		s.Members = append(s.Members, self)
	}
	s.Members = slices.DeleteFunc(s.Members, func(id string) bool { return slices.Contains(gone, id) })

	for i := range s.Partitions {
		p := &s.Partitions[i]
		if p.Owner == self || !slices.Contains(s.Members, p.Owner) {
			p.Owner = ""
		}
		if p.Owner == "" && len(s.Members) > 0 && s.Members[i%len(s.Members)] == self {
			p.Owner = self
		}
	}
	return s
}

// load reads a subscription's state from the key-value bucket. If there is none, or the stream has
// since been recreated, truncated or repartitioned, it returns a state that starts at the beginning
// of the stream.
func (q *Queue) load(ctx context.Context, key string) (s state, err error) {
	switch entry, err := q.states.Get(ctx, key); {
	case err == nil:
		s.revision = entry.Revision()
		if err := json.Unmarshal(entry.Value(), &s); err != nil {
			return s, fmt.Errorf("subscription state at key %s in bucket %s is corrupt; delete the key: %w", key, q.cfg.bucket(), err)
		}
	case errors.Is(err, natsgo.ErrNoResponders):
		_, cause := q.openBucket(ctx) // recreate a deleted bucket for the next call
		return s, errors.Join(err, cause)
	case !errors.Is(err, jetstream.ErrKeyNotFound):
		return s, err
	}

	// Read the stream after the state. In the other order, another process could meanwhile save a
	// checkpoint beyond the end that was read here, and the stream would wrongly appear truncated.
	stream, err := q.stream(ctx)
	if err != nil {
		return s, err
	}
	info := stream.CachedInfo()
	truncated, err := s.truncated(info)
	if err != nil {
		return s, err
	}
	if truncated || !s.Stream.Equal(info.Created) || len(s.Partitions) != q.cfg.Partitions {
		s.Stream = info.Created
		s.Partitions = make([]partitionState, q.cfg.Partitions)
		s.reset = s.revision != 0 // A new subscription had no checkpoints to discard.
	}
	return s, nil
}

// truncated reports whether the stream has lost messages that a checkpoint in s has passed.
func (s state) truncated(info *jetstream.StreamInfo) (bool, error) {
	for _, p := range s.Partitions {
		if broker.ParseCheckpoint(p.Checkpoint).Next > int64(info.State.LastSeq)+1 {
			err := p.LastRead.confirmLoss(info)
			return err == nil, err
		}
	}
	return false, nil
}

// store writes a subscription's state to the key-value bucket and returns the new revision. If the
// entry has changed since s was loaded, it returns an error for which isConflict is true.
func (q *Queue) store(ctx context.Context, key string, s state) (uint64, error) {
	data, err := json.Marshal(s)
	if err != nil {
		return 0, err
	}
	if s.revision == 0 {
		return q.states.Create(ctx, key, data)
	}
	return q.states.Update(ctx, key, data, s.revision)
}

// isConflict reports whether a write to the key-value bucket failed because another process wrote
// first.
func isConflict(err error) bool {
	const codeConcurrentWrite = 10164 // returned by replicated streams
	api, ok := errors.AsType[*jetstream.APIError](err)
	return ok && (api.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence || api.ErrorCode == codeConcurrentWrite)
}

// Subscribe implements [queue.Queue]: it creates the subscription's entry in the key-value bucket
// STREAM_subscriptions. The stream keeps messages for the subscription until that entry is deleted.
func (q *Queue) Subscribe(ctx context.Context, subscription string) error {
	if err := broker.CheckSubscription(subscription); err != nil {
		return err
	}

	_, err := request(ctx, "subscribe "+subscription, func(ctx context.Context) (uint64, error) {
		s, err := q.load(ctx, stateKey(subscription))
		// A nonzero revision means that the subscription exists.
		if err != nil || s.revision != 0 {
			return s.revision, err
		}
		return q.store(ctx, stateKey(subscription), s)
	})
	if isConflict(err) {
		return nil // created concurrently
	}
	return err
}
