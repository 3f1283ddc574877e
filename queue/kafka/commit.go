package kafka

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// position is where the group's work on a partition is to stand.
type position struct {
	lane *lane
	// offset is that of the first message that is not acked.
	offset int64
	epoch  int32
	// delivered is how often that message was delivered.
	delivered int
}

// commit is one request to the group's coordinator, shared by callers that wait at the
// same time.
type commit struct {
	positions []position
	done      chan struct{}
	failed    map[int32]error // by partition; read it when done is closed
}

// errLost is why a position is not committed: the group has given the partition to
// another process, or has forgotten this one.
var errLost = errors.New("the group has taken the partition away")

// commit commits positions and waits for the answer: what failed, by partition. Positions
// that come while a request is on its way go together in the next one.
func (q *Queue) commit(ctx context.Context, positions ...position) (failed map[int32]error, err error) {
	q.mu.Lock()
	c := q.next
	if c == nil {
		c = &commit{done: make(chan struct{}), failed: map[int32]error{}}
		q.next = c
		go q.sendCommit(c) //nolint:gosec // the request is that of others too, and does not end with this caller
	}
	c.positions = append(c.positions, positions...)
	q.mu.Unlock()
	select {
	case <-c.done:
		return c.failed, nil
	case <-ctx.Done():
		return nil, broker.Unknown("the group's coordinator did not confirm the position", context.Cause(ctx))
	}
}

// sendCommit waits for the request before, and sends what has gathered meanwhile.
func (q *Queue) sendCommit(c *commit) {
	defer close(c.done)
	q.turn.Lock()
	defer q.turn.Unlock()
	q.mu.Lock()
	q.next = nil
	q.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for q.request(ctx, c) { // the group is being divided anew, which takes a moment
		if clock.System().Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// request sends the positions that are not committed yet and whose partitions are still
// this process's. It reports whether it is worth trying again.
func (q *Queue) request(ctx context.Context, c *commit) (again bool) {
	offsets, delivered := map[int32]kgo.EpochOffset{}, map[int32]int{}
	q.mu.Lock()
	for _, p := range c.positions {
		if q.lanes.by[p.lane.partition] != p.lane {
			c.failed[p.lane.partition] = errLost
			continue
		}
		offsets[p.lane.partition] = kgo.EpochOffset{Epoch: p.epoch, Offset: p.offset}
		delivered[p.lane.partition] = p.delivered
	}
	q.mu.Unlock()
	if len(offsets) == 0 {
		return false
	}
	ctx = kgo.PreCommitFnContext(ctx, func(r *kmsg.OffsetCommitRequest) error {
		for _, t := range r.Topics {
			for i := range t.Partitions {
				t.Partitions[i].Metadata = deliveredText(delivered[t.Partitions[i].Partition])
			}
		}
		return nil
	})
	q.consumer.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{q.cfg.Topic: offsets},
		func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
			again = c.note(offsets, response, err)
		})
	return again
}

// note keeps what became of the positions of one request.
func (c *commit) note(sent map[int32]kgo.EpochOffset, response *kmsg.OffsetCommitResponse, err error) (again bool) {
	for partition := range sent {
		c.failed[partition] = err
	}
	if err != nil {
		return false
	}
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			err := kerr.ErrorForCode(p.ErrorCode)
			switch {
			case errors.Is(err, kerr.RebalanceInProgress):
				again = true
			case errors.Is(err, kerr.IllegalGeneration), errors.Is(err, kerr.UnknownMemberID), errors.Is(err, kerr.StaleMemberEpoch),
				errors.Is(err, kerr.FencedInstanceID), errors.Is(err, kerr.GroupIDNotFound):
				err = errLost
			}
			c.failed[p.Partition] = err
		}
	}
	return again
}

// deliveriesOf begins the text that is stored with a position whose message was delivered
// before. Kafka itself does not count deliveries.
const deliveriesOf = "retryproof deliveries="

func deliveredText(n int) *string {
	text := ""
	if n > 0 {
		text = fmt.Sprint(deliveriesOf, n)
	}
	return &text
}

// parseDelivered reads it; a text of somebody else is 0.
func parseDelivered(text *string) int {
	if text == nil {
		return 0
	}
	digits, ok := strings.CutPrefix(*text, deliveriesOf)
	n, err := strconv.ParseUint(digits, 10, 31)
	if !ok || err != nil {
		return 0
	}
	return int(n)
}
