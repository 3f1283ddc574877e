package nats

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// trimLoop periodically deletes from the JetStream stream the messages that all consumers have
// acknowledged and that are older than Config.DedupWindow. JetStream's own retention settings are
// unsuitable. Deleting on acknowledgement (interest retention) would make a restarted NATS server
// lose the message IDs that it needs to drop duplicates, and deleting by age (max_age) would lose
// unacknowledged messages. Several processes may run trimLoop concurrently.
func (q *Queue) trimLoop(ctx context.Context) {
	previous := make([]uint64, q.cfg.Partitions)
	for {
		if err := q.trim(ctx, previous); err != nil && ctx.Err() == nil {
			q.cfg.Logger.Warn("could not remove acknowledged messages; will retry", "stream", q.cfg.Stream, "error", err)
		}
		if !broker.Sleep(ctx, q.cfg.DedupWindow/4, nil) {
			return
		}
	}
}

// trim deletes the messages that are older than the deduplication window, and that every
// subscription and every other JetStream consumer has acknowledged. previous holds each partition's
// floor from the last round, and trim updates it.
func (q *Queue) trim(ctx context.Context, previous []uint64) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	stream, err := q.stream(ctx)
	if err != nil {
		return err
	}
	first := stream.CachedInfo().State.FirstSeq

	// keep is the first sequence that must stay. It begins at the start of the deduplication window,
	// and is lowered for other applications' consumers. floors lowers it further for each partition,
	// to the first message that a subscription has not acknowledged.
	keep, err := q.windowStart(ctx, stream)
	if err != nil || keep <= first {
		return err
	}
	if keep, err = keepForConsumers(ctx, stream, keep); err != nil {
		return err
	}
	floors, err := q.keepForSubscriptions(ctx, stream.CachedInfo().Created, keep)
	if err != nil {
		return err
	}

	// Partitions are purged separately, so that one stuck message does not retain the whole stream.
	for i, floor := range floors {
		// For a moment, a server that wakes from a pause omits the subscriptions and consumers that
		// were created meanwhile. A purge cannot be undone, so two rounds must allow it.
		if inCluster(stream.CachedInfo()) {
			floor = min(floor, previous[i])
			previous[i] = floors[i]
		}
		if floor <= max(first, 1) { // a purge up to sequence 0 would remove everything
			continue
		}
		err := stream.Purge(ctx, jetstream.WithPurgeSubject(q.cfg.filter(i)), jetstream.WithPurgeSequence(floor))
		if err != nil {
			return err
		}
	}
	return nil
}

// windowStart returns the sequence before which all messages are older than the deduplication
// window, by the server's clock.
func (q *Queue) windowStart(ctx context.Context, stream jetstream.Stream) (uint64, error) {
	info := stream.CachedInfo()
	old := func(stored time.Time) bool { return info.TimeStamp.Sub(stored) > info.Config.Duplicates }
	switch {
	case info.State.Msgs == 0 || !old(info.State.FirstTime):
		return 0, nil
	case old(info.State.LastTime):
		return info.State.LastSeq + 1, nil
	}

	// Binary search: the message at low is old, and those from high on are not. Sequences have
	// gaps, so the lookup returns the first message at or after middle.
	low, high := info.State.FirstSeq, info.State.LastSeq
	for low+1 < high {
		middle := low + (high-low)/2
		next, err := stream.GetMsg(ctx, middle, jetstream.WithGetMsgSubject(q.cfg.Subject+".>"))
		switch {
		case err == nil && old(next.Time):
			low = max(middle, next.Sequence)
		case err == nil || errors.Is(err, jetstream.ErrMsgNotFound):
			high = middle
		default:
			return 0, err
		}
	}
	return low + 1, nil
}

// keepForConsumers returns the stream sequence before which messages may be purged: the lower of
// keep and the first sequence that another application's JetStream consumer still needs. It queries
// each consumer by name, because ListConsumers omits those that are offline.
func keepForConsumers(ctx context.Context, stream jetstream.Stream, keep uint64) (uint64, error) {
	var names []string
	lister := stream.ConsumerNames(ctx)
	for name := range lister.Name() {
		if !strings.HasPrefix(name, readerPrefix) {
			names = append(names, name)
		}
	}

	for _, name := range names {
		var consumer interface {
			CachedInfo() *jetstream.ConsumerInfo
		}
		consumer, err := stream.Consumer(ctx, name)
		if errors.Is(err, jetstream.ErrNotPullConsumer) {
			consumer, err = stream.PushConsumer(ctx, name)
		}
		if err != nil {
			return 0, err
		}
		if info := consumer.CachedInfo(); info.NumPending > 0 || info.NumAckPending > 0 {
			keep = min(keep, info.AckFloor.Stream+1)
		}
	}
	return keep, lister.Err()
}

// keepForSubscriptions returns, for each partition, the stream sequence before which messages may
// be purged: the lower of keep and the first sequence that any subscription has not acknowledged.
// It returns nil if nothing may be purged.
func (q *Queue) keepForSubscriptions(ctx context.Context, created time.Time, keep uint64) ([]uint64, error) {
	// A key-value bucket is a stream with one subject per key, which here is one per subscription.
	bucket, err := q.js.Stream(ctx, q.cfg.bucketStream())
	if err != nil {
		return nil, err
	}
	info, err := bucket.Info(ctx, jetstream.WithSubjectFilter(">"))
	if err != nil {
		return nil, err
	}

	states := map[string]state{}
	for subject := range info.State.Subjects {
		key := subject[strings.LastIndexByte(subject, '.')+1:]
		s, err := q.load(ctx, key)
		if err != nil {
			return nil, err
		}
		if s.revision != 0 { // not a deleted key
			states[key] = s
		}
	}
	// q.unsaved holds the states that could not be saved because the storage is full. They are newer
	// than the stored states, so they replace them.
	for key, s := range q.unsaved.Range {
		states[key.(string)] = s.(state)
	}
	if len(states) == 0 {
		return nil, nil
	}

	floors := slices.Repeat([]uint64{keep}, q.cfg.Partitions)
	for _, s := range states {
		if !s.Stream.Equal(created) { // The stream was recreated, so the sequences are unrelated.
			return nil, nil
		}
		for i, p := range s.Partitions {
			floors[i] = min(floors[i], uint64(broker.ParseCheckpoint(p.Checkpoint).Floor()))
		}
	}
	return floors, nil
}
