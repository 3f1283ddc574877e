package nats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// streamConfig returns the stream settings that the driver needs. A subject transform makes the
// server compute each message's partition, so that all producers agree on it.
func (c Config) streamConfig() jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        c.Stream,
		Description: "retryproof events; subscription state is in the key-value bucket " + c.bucket(),
		Subjects:    []string{c.Subject + ".*"},
		SubjectTransform: &jetstream.SubjectTransformConfig{
			Source:      c.Subject + ".*",
			Destination: fmt.Sprintf("%s.{{partition(%d,1)}}.{{wildcard(1)}}", c.Subject, c.Partitions),
		},
		Retention:          jetstream.LimitsPolicy,
		Storage:            jetstream.FileStorage,
		Discard:            jetstream.DiscardNew,
		Duplicates:         c.DedupWindow,
		AllowDirect:        true,
		AllowAtomicPublish: true,
	}
}

func (c Config) bucket() string { return c.Stream + "_subscriptions" }

// bucketStream returns the name of the stream in which JetStream stores the bucket.
func (c Config) bucketStream() string { return "KV_" + c.bucket() }

// filter returns the wildcard subject that matches all messages of a partition.
func (c Config) filter(partition int) string { return fmt.Sprintf("%s.%d.*", c.Subject, partition) }

// open prepares the queue for use. A cluster drops or rejects requests while it elects a leader, so
// open retries those until ctx ends, or for 30 seconds if ctx has no deadline.
func (q *Queue) open(ctx context.Context) (err error) {
	ctx, cancel := broker.Bounded(ctx, 30*time.Second)
	defer cancel()

	timeout := jetstream.WithPublishAsyncTimeout(30 * time.Second)
	if q.js, err = jetstream.New(q.nc, timeout); err != nil {
		return err
	}

	// Each attempt gets more time, in case the server is only slow.
	for limit := 2 * time.Second; ; limit = min(limit+time.Second, 30*time.Second) {
		err := q.setUp(ctx, limit)
		if !isTemporary(err) {
			return err
		}
		if !broker.Sleep(ctx, 250*time.Millisecond, nil) {
			return fmt.Errorf("%w; stopped retrying: %w", err, ctx.Err())
		}
	}
}

// isTemporary reports whether a request got no response, or was rejected for lack of a leader.
func isTemporary(err error) bool {
	const (
		codeNoLeader      = 10008
		codeStreamOffline = 10118
	)
	if api, ok := errors.AsType[*jetstream.APIError](err); ok {
		return api.ErrorCode == codeNoLeader || api.ErrorCode == codeStreamOffline
	}

	// The client has no reconnect buffer, so a request fails immediately while it changes servers.
	reconnecting := errors.Is(err, natsgo.ErrReconnectBufExceeded)
	return reconnecting || errors.Is(err, context.DeadlineExceeded)
}

// setUp finds or creates the stream and the key-value bucket of the subscriptions. It verifies the
// stream's settings, and determines the size limit of a message. It is safe to repeat.
func (q *Queue) setUp(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	stream, err := q.stream(ctx)
	if err != nil {
		return err
	}
	config := stream.CachedInfo().Config
	if err := verifyStream(config, q.cfg.streamConfig()); err != nil {
		return fmt.Errorf("stream %s has unsafe or incompatible settings:\n%w", config.Name, err)
	}

	// A message that cannot fit an empty stream must fail permanently instead of waiting for room.
	q.maxBytes = int(q.nc.MaxPayload())
	for _, limit := range []int{int(config.MaxMsgSize), int(config.MaxBytes)} {
		if limit > 0 {
			q.maxBytes = min(q.maxBytes, limit)
		}
	}

	if q.states, err = q.openBucket(ctx); err != nil {
		return err
	}
	bucket, err := q.js.Stream(ctx, q.cfg.bucketStream())
	if err != nil {
		return fmt.Errorf("bucket %s: %w", q.cfg.bucket(), err)
	}
	return errors.Join(q.checkReplicas(stream.CachedInfo()), q.checkReplicas(bucket.CachedInfo()))
}

// stream returns the stream with current information, creating it if it is missing.
func (q *Queue) stream(ctx context.Context) (jetstream.Stream, error) {
	stream, err := q.js.Stream(ctx, q.cfg.Stream)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		stream, err = createReplicated(q.cfg.Replicas, func(replicas int) (jetstream.Stream, error) {
			config := q.cfg.streamConfig()
			config.Replicas = replicas
			return q.js.CreateStream(ctx, config) // idempotent
		})
	}
	if err != nil {
		return nil, fmt.Errorf("stream %s: %w", q.cfg.Stream, err)
	}

	created := stream.CachedInfo().Created.UnixNano()
	if before := q.created.Swap(created); before != 0 && before != created {
		q.cfg.Logger.Error("stream was deleted and recreated; its unacknowledged messages are lost", "stream", q.cfg.Stream)
	}
	return stream, nil
}

func (q *Queue) openBucket(ctx context.Context) (jetstream.KeyValue, error) {
	bucket, err := q.js.KeyValue(ctx, q.cfg.bucket())
	if errors.Is(err, jetstream.ErrBucketNotFound) {
		bucket, err = createReplicated(q.cfg.Replicas, func(replicas int) (jetstream.KeyValue, error) {
			return q.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: q.cfg.bucket(), Replicas: replicas})
		})
	}
	if err != nil {
		return nil, fmt.Errorf("bucket %s: %w", q.cfg.bucket(), err)
	}
	return bucket, nil
}

// verifyStream returns an error that lists each setting of an existing stream (got) that could lose
// or duplicate messages or is incompatible with the driver's settings (want).
func verifyStream(got, want jetstream.StreamConfig) error {
	const loses = "which deletes unacknowledged messages"

	var p core.Problems
	p.Check(got.Storage == jetstream.FileStorage, "storage is %v, which a restart erases; set it to file", got.Storage)
	p.Check(got.PersistMode == jetstream.DefaultPersistMode,
		"persist_mode is async, which confirms messages before they are written to disk; set it to default")
	p.Check(!got.NoAck, "no_ack is set, so sends are never confirmed; unset it")
	p.Check(got.Retention == jetstream.LimitsPolicy, "the stream's retention policy is %v, %s; set it to limits",
		got.Retention, loses)
	p.Check(got.MaxAge == 0, "max_age is %v, %s; set 0", got.MaxAge, loses)
	p.Check(got.MaxMsgsPerSubject <= 0, "max_msgs_per_subject is %d, %s; set -1", got.MaxMsgsPerSubject, loses)
	p.Check(got.MaxMsgs <= 0 && got.MaxBytes <= 0 || got.Discard == jetstream.DiscardNew,
		"the stream has a size limit and discard=old, %s; set discard=new", loses)

	p.Check(got.Duplicates >= want.Duplicates, "duplicate_window is %v, less than Config.DedupWindow (%v)", got.Duplicates, want.Duplicates)
	p.Check(!got.Sealed && !got.DenyPurge, "the stream has sealed or deny_purge set, which prevents removing acknowledged messages; use another stream")
	p.Check(got.Mirror == nil && len(got.Sources) == 0, "streams with a mirror or sources setting are not supported")
	p.Check(got.AllowDirect && got.AllowAtomicPublish, "allow_direct and allow_atomic must be set, which requires NATS 2.12")
	p.Check(slices.Equal(got.Subjects, want.Subjects),
		"the subjects setting is %q, but Config.Subject requires %q", got.Subjects, want.Subjects)
	p.Check(got.SubjectTransform != nil && *got.SubjectTransform == *want.SubjectTransform,
		"subject_transform is %v, want %v; to change the number of partitions, drain and delete the stream",
		got.SubjectTransform, want.SubjectTransform)
	return p.Err()
}
