package nats

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
	"github.com/retryproof/retryproof/retrytype"
)

// The NATS client takes a message with the header Status and no body for one of the server's own.
var binding = broker.Binding{Prefix: "ce-", Escaped: true, Interpreted: []string{"Status"}, ContentTypeAttribute: true}

const (
	// minAtomic and maxAtomic bound the number of messages in a JetStream atomic batch. A batch
	// costs the server several fsyncs, so fewer than minAtomic messages are published individually.
	// maxAtomic is the server's default limit.
	minAtomic = 8
	maxAtomic = 1000

	// messageOverhead is the number of bytes added to a message's size before it is checked against
	// the maximum message size. It covers JetStream's atomic batch headers and storage header.
	messageOverhead = 192
)

// Send implements [queue.Queue]: it publishes the messages to the stream, in atomic batches if
// there are enough of them. If the server rejects a batch, for example because it contains a
// duplicate, Send continues with one message per group in each round trip. The timeout is 5 seconds
// if ctx has no deadline.
func (q *Queue) Send(ctx context.Context, messages ...queue.Message) error {
	ctx, cancel := broker.Bounded(ctx, broker.RequestTimeout)
	defer cancel()

	encoded := make([]*natsgo.Msg, len(messages))
	batch := broker.NewBatch(ctx, slices.Clone(messages), func(i int) error {
		encoded[i] = q.encode(messages[i])
		return broker.CheckSize(encoded[i].Size()+messageOverhead, q.maxBytes)
	})
	return batch.Run(ctx, func() { q.publish(ctx, batch, encoded) })
}

// encode converts m to a NATS message. Its subject ends in the group, by which the server
// partitions, and its message ID lets the server drop duplicates.
func (q *Queue) encode(m queue.Message) *natsgo.Msg {
	msg := natsgo.NewMsg(q.cfg.Subject + "." + broker.SafeName(m.Group, 200))
	msg.Data = bytes.Clone(m.Body)
	msg.Header.Set(jetstream.MsgIDHeader, broker.DedupID(m))
	msg.Header.Set(jetstream.ExpectedStreamHeader, q.cfg.Stream)
	binding.Encode(m, msg.Header.Set)
	return msg
}

// publish sends the batch's valid messages, and stores their results in batch. It uses atomic
// batches while enough messages remain. The rest, or all from a rejected atomic batch on, are sent
// in rounds of one message per group, which keeps each group in order.
func (q *Queue) publish(ctx context.Context, batch *broker.Batch, encoded []*natsgo.Msg) {
	if status := q.nc.Status(); status != natsgo.CONNECTED {
		batch.Set(batch.Valid, broker.Unavailable("NATS connection is "+status.String(), nil))
		return
	}

	rest := batch.Valid
	for len(rest) >= minAtomic {
		n := min(len(rest), maxAtomic)
		err := q.publishAtomic(ctx, encoded, rest[:n])
		if retrytype.OutcomeOf(err) == retrytype.NotDone {
			break // None was stored, so they can be sent individually.
		}
		if err != nil {
			batch.Set(rest[:n], err)
			batch.Set(rest[n:], queue.ErrSkipped)
			return
		}
		rest = rest[n:]
	}

	missing := false // whether the stream may have been deleted
	batch.InRounds(ctx, rest, func(round []int) {
		futures := make([]jetstream.PubAckFuture, len(round))
		errs := make([]error, len(round))
		for j, i := range round {
			futures[j], errs[j] = q.js.PublishMsgAsync(encoded[i], jetstream.WithRetryAttempts(0))
		}

		for j, err := range errs {
			if err == nil {
				select {
				case <-futures[j].Ok():
				case err = <-futures[j].Err():
				case <-ctx.Done():
					err = context.Cause(ctx)
				}
			}
			missing = missing || errors.Is(err, jetstream.ErrNoStreamResponse)
			batch.Results[round[j]] = sendError(err)
		}
	})
	if missing {
		_, _ = q.stream(ctx) // recreate a deleted stream for the caller's retry
	}
}

// publishAtomic publishes the messages at indexes as one JetStream atomic batch, so that the server
// stores all of them or none.
// Source: https://github.com/nats-io/nats-architecture-and-design/blob/main/adr/ADR-50.md
func (q *Queue) publishAtomic(ctx context.Context, encoded []*natsgo.Msg, indexes []int) error {
	id := rand.Text()
	member := func(n int) *natsgo.Msg {
		m := encoded[indexes[n]]
		header := maps.Clone(m.Header)
		header.Set("Nats-Batch-Id", id)
		header.Set("Nats-Batch-Sequence", strconv.Itoa(n+1))
		return &natsgo.Msg{Subject: m.Subject, Header: header, Data: m.Data}
	}

	for n := range len(indexes) - 1 {
		if err := q.nc.PublishMsg(member(n)); err != nil {
			return broker.Unavailable("cannot publish the batch to NATS; no message was stored", err)
		}
	}
	commit := member(len(indexes) - 1)
	commit.Header.Set("Nats-Batch-Commit", "1")
	reply, err := q.nc.RequestMsgWithContext(ctx, commit)
	if err != nil {
		return sendError(err)
	}

	var ack struct {
		Count int                 `json:"count"`
		Error *jetstream.APIError `json:"error"`
	}
	switch err := json.Unmarshal(reply.Data, &ack); {
	case ack.Error != nil && ack.Error.Code < 500:
		return broker.Unavailable("NATS rejected the batch", ack.Error)
	case ack.Error != nil:
		return sendError(ack.Error)
	case err != nil || ack.Count != len(indexes):
		return broker.Unknown("NATS did not confirm the whole batch", err)
	}
	return nil
}

// JetStream error codes for which the nats.go library has no constants.
const (
	codeAccountResourcesExceeded = 10002
	codeInsufficientResources    = 10023
	codeStreamNotMatch           = 10060
	codeStoreFailed              = 10077
	codeHeaderTooLarge           = 10097
)

// sendError converts a publish error to one with the outcome NotDone (not stored) or Unknown. A
// disk error on the server is Unknown, because the message may have been written before fsync
// failed.
func sendError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, natsgo.ErrMaxPayload):
		return broker.Permanent("message exceeds the server's max_payload", err)
	case errors.Is(err, jetstream.ErrNoStreamResponse), errors.Is(err, natsgo.ErrNoResponders):
		return broker.Unavailable("JetStream stream is unavailable", err)
	case errors.Is(err, natsgo.ErrReconnectBufExceeded), errors.Is(err, jetstream.ErrTooManyStalledMsgs):
		return broker.Unavailable("NATS connection is down or overloaded", err)
	case isFull(err):
		return broker.Unavailable("JetStream storage is full", err)
	}

	if api, ok := errors.AsType[*jetstream.APIError](err); ok {
		switch api.ErrorCode {
		case jetstream.JSErrCodeStreamMessageExceedsMaximum, codeHeaderTooLarge:
			return broker.Permanent("message exceeds the stream's size limit", err)
		case codeStreamNotMatch, jetstream.JSErrCodeStreamNotFound,
			jetstream.JSErrCodeJetStreamNotEnabled, jetstream.JSErrCodeJetStreamNotEnabledForAccount:
			return broker.Unavailable("NATS rejected the message", err)
		}
	}
	return broker.Unknown("NATS did not confirm the message", err)
}

// isFull reports whether a write was rejected because of a storage limit.
func isFull(err error) bool {
	api, ok := errors.AsType[*jetstream.APIError](err)
	if ok && api.ErrorCode == codeStoreFailed {
		// Only the text distinguishes a full stream from an I/O error.
		return api.Description == "maximum bytes exceeded" || api.Description == "maximum messages exceeded"
	}
	return ok && (api.ErrorCode == codeInsufficientResources || api.ErrorCode == codeAccountResourcesExceeded)
}
