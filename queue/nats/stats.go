package nats

import (
	"context"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// Lag implements [queue.Queue]: it returns the number of messages that the subscription has not
// acknowledged. It uses the progress that consumers last saved in NATS, so a message acknowledged
// since then is still counted.
func (q *Queue) Lag(ctx context.Context, subscription string) (int64, error) {
	return request(ctx, "read lag of subscription "+subscription, func(ctx context.Context) (lag int64, err error) {
		s, err := q.load(ctx, stateKey(subscription))
		if err != nil {
			return 0, err
		}

		for i, p := range s.Partitions {
			checkpoint := broker.ParseCheckpoint(p.Checkpoint)
			unread, err := q.countFrom(ctx, i, max(checkpoint.Next, 1))
			if err != nil {
				return 0, err
			}
			lag += int64(len(checkpoint.Pending)) + unread
		}
		return lag, nil
	})
}

// countFrom returns the number of a partition's messages at or after a stream sequence number. It
// uses JetStream's batched direct get, which reports that number without creating a consumer.
func (q *Queue) countFrom(ctx context.Context, partition int, sequence int64) (int64, error) {
	query := fmt.Appendf(nil, `{"seq":%d,"next_by_subj":%q,"batch":1}`, sequence, q.cfg.filter(partition))
	reply, err := q.nc.RequestWithContext(ctx, jetstream.DefaultAPIPrefix+"DIRECT.GET."+q.cfg.Stream, query)
	if err != nil || reply.Header.Get("Status") == "404" {
		return 0, err
	}

	// The reply is the first matching message, and its header counts the ones after it.
	after, err := strconv.ParseInt(reply.Header.Get("Nats-Num-Pending"), 10, 64)
	return after + 1, err
}

// Stats is the size of the stream, including acknowledged messages that are not yet removed.
type Stats struct {
	Messages uint64
	Bytes    uint64
}

// Stats queries the size of the stream.
func (q *Queue) Stats(ctx context.Context) (Stats, error) {
	stream, err := request(ctx, "read stream size", q.stream)
	if err != nil {
		return Stats{}, err
	}
	state := stream.CachedInfo().State
	return Stats{Messages: state.Msgs, Bytes: state.Bytes}, nil
}
