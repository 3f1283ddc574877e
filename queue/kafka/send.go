package kafka

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// The headers of a record.
const (
	headerID   = "retryproof-id"
	headerType = "retryproof-type"
)

// aroundBody is more than a batch of one record adds to its key, its headers' values and
// its body.
const aroundBody = 150

// sending is a record that the client still works at.
type sending struct {
	done chan struct{}
	err  error
}

// Send implements [queue.Queue]. A context without a deadline is given 5 seconds. When
// nobody knows by then, the client goes on trying, and a Send with the same ID waits for
// that instead of writing another record.
func (q *Queue) Send(ctx context.Context, m queue.Message) error {
	if err := broker.Sendable(ctx, m); err != nil {
		return err
	}
	if size := len(m.ID) + len(m.Group) + len(m.Type) + len(m.Trace) + len(m.Body) + aroundBody; size > q.largest {
		return broker.Permanent(fmt.Sprintf("the message has %d bytes with what is around it, the topic takes %d", size, q.largest), nil)
	}
	ctx, cancel := broker.Bounded(ctx, requestTimeout)
	defer cancel()
	s, err := q.begin(ctx, m)
	if err != nil {
		return err
	}
	select {
	case <-s.done:
		if errors.Is(s.err, kerr.UnknownTopicID) {
			q.client.PurgeTopicsFromProducing(q.cfg.Topic) // made again: the next try finds the new one
		}
		return sendError(s.err)
	case <-ctx.Done():
		return broker.Unknown("no broker has confirmed the message", context.Cause(ctx))
	}
}

// begin hands the message to the client, unless the client still has it.
func (q *Queue) begin(ctx context.Context, m queue.Message) (*sending, error) {
	q.mu.Lock()
	s, found := q.sending[m.ID]
	if q.closed {
		q.mu.Unlock()
		return nil, broker.Unavailable("the queue is closed", nil)
	}
	if !found {
		s = &sending{done: make(chan struct{})}
		q.sending[m.ID] = s
	}
	q.mu.Unlock()
	if found {
		return s, nil
	}
	// What was not written by then is dropped, and there is time left to say so: then
	// nothing was done. The client keeps what it has written until it knows.
	limit, _ := ctx.Deadline()
	write, cancel := context.WithTimeout(ctx, time.Until(limit)*3/4)
	q.client.Produce(write, &kgo.Record{
		Key:     []byte(m.Group),
		Value:   append([]byte{}, m.Body...), // never nil, which means "deleted" to others
		Headers: headers(m),
	}, func(_ *kgo.Record, err error) {
		cancel()
		q.mu.Lock()
		delete(q.sending, m.ID)
		q.mu.Unlock()
		s.err = err
		close(s.done)
	})
	return s, nil
}

func headers(m queue.Message) []kgo.RecordHeader {
	out := []kgo.RecordHeader{{Key: headerID, Value: []byte(m.ID)}, {Key: headerType, Value: []byte(m.Type)}}
	if m.Trace != "" {
		out = append(out, kgo.RecordHeader{Key: queue.HeaderTrace, Value: []byte(m.Trace)})
	}
	return out
}

// sendError says what a failed record tells about the message. The client gives a record
// up for its context, its age or its tries only when no broker can have it.
func sendError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded),
		errors.Is(err, kgo.ErrRecordTimeout), errors.Is(err, kgo.ErrRecordRetries), errors.Is(err, kgo.ErrMaxBuffered):
		return broker.Unavailable("no broker could be asked to take the message", err)
	case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
		return broker.Unavailable("the topic was deleted", err)
	case errors.Is(err, kerr.MessageTooLarge):
		// Its size was checked, so the topic takes less by now, or another message of the
		// same batch is meant.
		return broker.Unavailable("the topic takes smaller batches than when it was opened", err)
	}
	return broker.Unknown("the message was not stored for certain", err)
}

// DecodeRecord converts a record to a message. For a record from another producer, ours is false
// and the ID is derived from the position of the record.
func DecodeRecord(r *kgo.Record) (m queue.Message, ours bool) {
	m = queue.Message{Group: string(r.Key), Body: bytes.Clone(r.Value)} // it may be delivered again
	for _, h := range r.Headers {
		switch h.Key {
		case headerID:
			m.ID = string(h.Value)
		case headerType:
			m.Type = string(h.Value)
		case queue.HeaderTrace:
			m.Trace = string(h.Value)
		}
	}
	if m.ID != "" && m.Group != "" {
		return m, true
	}
	place := fmt.Sprintf("%s:%d", r.Topic, r.Partition)
	// A topic that is made again counts from 0, so the time is in it too.
	m.ID = fmt.Sprintf("foreign:%s:%d:%d", place, r.Offset, r.Timestamp.UnixMilli())
	m.Group = cmp.Or(m.Group, "foreign:"+place)
	return m, false
}
