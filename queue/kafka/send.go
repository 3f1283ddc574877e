package kafka

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
	"github.com/retryproof/retryproof/retrytype"
)

var binding = broker.Binding{Prefix: "ce_"}

// Upper bounds, in bytes, for what Kafka's wire format adds to a batch of one record and to each
// header. They are used to check a message against the topic's size limit.
const (
	recordOverhead = 100
	headerOverhead = 6
)

// Send implements [queue.Queue]: it produces one record per message and waits until the brokers
// have acknowledged them. The timeout is 5 seconds if ctx has no deadline.
func (q *Queue) Send(ctx context.Context, messages ...queue.Message) error {
	if q.readOnly() {
		return broker.Unavailable("queue/kafka: cannot send to topic "+q.cfg.Topic+", which Foreign.Groups makes read-only", nil)
	}

	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	records := make([]*kgo.Record, len(messages))
	batch := broker.NewBatch(ctx, messages, func(i int) error {
		var size int
		records[i], size = encode(messages[i])
		if err := broker.CheckSize(size, q.largest); err != nil {
			return broker.Permanent("too large for topic "+q.cfg.Topic+
				" (after raising its max.message.bytes, restart the service before you redrive)", err)
		}
		return nil
	})
	if len(batch.Valid) == 0 {
		return batch.Results.Of(messages)
	}

	if client, err := q.producers.get(ctx, q.newProducer); err != nil {
		batch.Set(batch.Valid, err)
	} else {
		healthy := q.produce(ctx, client, batch, records)
		q.producers.put(client, healthy)
	}
	return batch.Results.Of(messages)
}

// produce sends the batch's valid records, stores their results in batch, and reports whether all
// succeeded. It buffers all records before it sends any: when one fails, the client then fails
// every buffered record of that partition, so no later message of the same group is stored.
func (q *Queue) produce(ctx context.Context, client *kgo.Client, batch *broker.Batch, records []*kgo.Record) (ok bool) {
	// The client fails the records that it has not sent when the context unsent ends, after three
	// quarters of the remaining time. That leaves time for the results of those that it has sent.
	deadline, _ := ctx.Deadline() // Send always sets one.
	unsent, cancel := context.WithTimeout(ctx, time.Until(deadline)*3/4)
	defer cancel()

	type result struct {
		index int
		err   error
	}
	results := make(chan result, len(batch.Valid))
	for _, i := range batch.Valid {
		client.Produce(unsent, records[i], func(_ *kgo.Record, err error) { results <- result{i, err} })
	}
	if len(results) > 0 {
		// Nothing has been flushed, so a result this early is a failure, caused by a metadata error.
		// Fail the whole batch: flushing now could store a later message of a failed record's group.
		batch.Set(batch.Valid, broker.Unavailable("Kafka topic "+q.cfg.Topic+" is unavailable", (<-results).err))
		return false
	}

	err := client.Flush(ctx)
	// Every outcome is Unknown until the record's own result, if it has arrived, replaces that.
	batch.Set(batch.Valid, broker.Unknown("Kafka did not confirm the message", err))
	for len(results) > 0 {
		r := <-results
		batch.Results[r.index] = q.sendError(r.err)
		err = cmp.Or(err, r.err)
	}
	return err == nil
}

// sendError converts a record's produce error to one with the outcome NotDone (not stored) or
// Unknown. It is usually Unknown, because an earlier attempt by the client may have been stored. That
// includes a timeout: after a retriable rejection, such as a change of leader, the client lets a record
// expire that the former leader has stored. It is NotDone only if its cause, such as a missing topic,
// would have failed every attempt.
func (q *Queue) sendError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded),
		errors.Is(err, kgo.ErrRecordTimeout), errors.Is(err, kgo.ErrRecordRetries):
		return &retrytype.Error{
			Outcome: retrytype.Unknown,
			Code:    retrytype.CodeUnavailable,
			Message: "no Kafka broker confirmed the message in time",
			Err:     err,
		}
	case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
		return broker.Unavailable("Kafka topic does not exist", err)
	case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
		// The message is not at fault. The right may have been revoked after an earlier attempt was stored.
		return &retrytype.Error{
			Outcome: retrytype.Unknown,
			Code:    retrytype.CodeUnavailable,
			Message: "Kafka rejected the message",
			Err:     q.topicDenied(err),
		}
	case errors.Is(err, kerr.MessageTooLarge) && q.cfg.Foreign != nil:
		return broker.Unavailable("a batch exceeds the max.message.bytes of topic "+q.cfg.Topic+
			"; allow this Kafka user to DescribeConfigs, so that the driver knows the limit, and restart this process", err)
	case errors.Is(err, kerr.MessageTooLarge):
		return broker.Unavailable(
			"message exceeds the topic's max.message.bytes, which was lowered after this process read it; "+
				"raise it again or restart this process", err)
	}
	return broker.Unknown("Kafka did not confirm the message", err)
}

// encode converts m to a Kafka record whose key is its group, and returns an upper bound of its
// size.
func encode(m queue.Message) (r *kgo.Record, size int) {
	r = &kgo.Record{
		Key:   []byte(m.Group),
		Value: append([]byte{}, m.Body...), // a nil value would be a tombstone
	}
	size = recordOverhead + len(r.Key) + len(r.Value)
	binding.Encode(m, func(name, value string) {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		size += headerOverhead + len(name) + len(value)
	})
	return r, size
}

// DecodeRecord converts a record to a message that shares the record's value. The ID is the ce_id
// header, or empty if there is none.
func DecodeRecord(r *kgo.Record) queue.Message {
	m := queue.Message{Group: string(r.Key), Body: r.Value}
	for _, h := range r.Headers {
		binding.Decode(&m, h.Key, string(h.Value))
	}
	return m
}

func (q *Queue) newProducer() (*kgo.Client, error) {
	options := []kgo.Opt{
		kgo.DefaultProduceTopic(q.cfg.Topic),
		kgo.ManualFlushing(),
		kgo.MaxBufferedRecords(1 << 30), // the caller's batch is the bound
		kgo.ProducerBatchMaxBytes(int32(q.largest)),
		kgo.ProduceRequestTimeout(broker.RequestTimeout),
	}
	return kgo.NewClient(append(options, q.options...)...)
}

// maxProducers is the number of producer clients, and so of Send calls, that can be active
// concurrently.
const maxProducers = 16

// producerPool lends each Send its own client, so that one call's flush or failure cannot affect
// another's records.
type producerPool struct {
	busy chan struct{} // a semaphore with one element per client in use

	mu     sync.Mutex
	idle   []*kgo.Client
	closed bool
}

// get returns an idle client, or a new one from create. It waits while maxProducers clients are in
// use. The caller must return the client with put.
func (p *producerPool) get(ctx context.Context, create func() (*kgo.Client, error)) (client *kgo.Client, err error) {
	select {
	case p.busy <- struct{}{}:
	case <-ctx.Done():
		return nil, broker.Unavailable("all Kafka producers are busy", context.Cause(ctx))
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	switch last := len(p.idle) - 1; {
	case p.closed:
		err = broker.ErrClosed
	case last >= 0:
		client, p.idle = p.idle[last], p.idle[:last]
	default:
		client, err = create()
	}

	if err != nil {
		<-p.busy
		return nil, broker.Unavailable("cannot create Kafka producer", err)
	}
	return client, nil
}

// put returns a client to the pool. If healthy is false, it closes that client and all idle ones,
// because they probably have the same dead connections or stale metadata.
func (p *producerPool) put(client *kgo.Client, healthy bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.idle = append(p.idle, client)
	if !healthy || p.closed {
		p.discard()
	}
	<-p.busy
}

func (p *producerPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.discard()
}

func (p *producerPool) discard() {
	for _, client := range p.idle {
		go client.Close()
	}
	p.idle = nil
}
