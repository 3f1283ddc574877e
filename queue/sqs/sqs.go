// Package sqs is a first-in-first-out queue on Amazon SQS (aws-sdk-go-v2), and a publisher on SNS FIFO topics.
//
// It promises what package queue asks, as far as SQS can keep it:
//
//   - The dedup id is the message's ID, and the group its Group. One that SQS does not take (longer than 128
//     characters, or not visible ASCII) is sent as its digest, and comes back as it was. Deduplication by
//     content is never relied on.
//   - SQS drops repeats for 5 minutes after the first Send, in the whole queue or, with DeduplicationScope
//     messageGroup, in the group.
//   - Callers that send or ack at the same time share requests; each has its own verdict.
//
// It does not promise:
//
//   - One message of a group at a time, unless [Config.OneAtATime] is set: SQS hands out several of one group
//     together.
//   - An Ack after the visibility timeout: the receipt counts as old then, whether somebody else has the
//     message already or not. It comes again.
//
// A crash of a sender leaves Unknown: it sends again with the same id. A crash of a receiver leaves its deliveries to
// the visibility timeout. A Receive whose answer is lost does the same.
package sqs

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/awsurl"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

// requestTimeout bounds the wait for an answer that several callers share.
const requestTimeout = 10 * time.Second

// Queue is an open queue. Safe for concurrent use.
type Queue struct {
	config   Config
	client   *sqs.Client
	url      string
	features queue.Features
	// largest is what SQS takes, attributes included, in bytes.
	largest int
	sends   batcher[sent]
	acks    batcher[string]

	mu sync.Mutex
	// held are the receipts that are current, and until when.
	held map[string]time.Time
}

// Open opens Config.URL, with credentials from where the AWS SDK looks for them. It makes the queue when it is
// missing, and refuses one whose settings would lose messages; the error names all that is wrong.
func Open(ctx context.Context, config Config) (*Queue, error) {
	to, err := awsurl.Parse("sqs", config.URL)
	if err != nil {
		return nil, retryproof.Reject(retryproof.CodeInvalid, "queue/sqs: "+err.Error(), nil)
	}
	config.Queue = cmp.Or(to.Name, config.Queue)
	// A Receive waits for up to 20 s by itself.
	client := awshttp.NewBuildableClient().WithTimeout(30 * time.Second)
	from, err := awsconfig.LoadDefaultConfig(ctx, awsconfig.WithHTTPClient(client), awsconfig.WithRegion(to.Region))
	if err != nil {
		return nil, broker.Unavailable("queue/sqs: the AWS configuration", err)
	}
	return New(ctx, sqs.NewFromConfig(from, func(o *sqs.Options) {
		if to.Endpoint != "" {
			o.BaseEndpoint = &to.Endpoint
		}
	}), config)
}

// New is Open with a client of yours; it does not use Config.URL.
func New(ctx context.Context, client *sqs.Client, config Config) (*Queue, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	q := &Queue{config: config.withDefaults(), client: client, held: map[string]time.Time{}}
	q.sends = batcher[sent]{send: q.send, size: sent.size}
	q.acks = batcher[string]{send: q.delete, size: func(receipt string) int { return len(receipt) }}
	if err := q.find(ctx); err != nil {
		return nil, fmt.Errorf("queue/sqs: %w", err)
	}
	return q, nil
}

// Close does nothing: the client's connections are its own.
func (*Queue) Close() error { return nil }

// Features implements [queue.Queue].
func (q *Queue) Features() queue.Features { return q.features }

// Send implements [queue.Queue].
func (q *Queue) Send(ctx context.Context, m queue.Message) error {
	if err := broker.Sendable(ctx, m); err != nil {
		return err
	}
	s := encode(m)
	if s.size() > q.largest {
		return broker.Permanent(fmt.Sprintf("the message has %d bytes, and the queue takes %d", s.size(), q.largest), nil)
	}
	return q.sends.ask(ctx, s)
}

func (q *Queue) send(ctx context.Context, all []sent) []error {
	entries := make([]types.SendMessageBatchRequestEntry, len(all))
	for i, s := range all {
		attributes := map[string]types.MessageAttributeValue{}
		for name, value := range s.attributes { // order: a map has none
			attributes[name] = types.MessageAttributeValue{DataType: aws.String(text), StringValue: &value}
		}
		entries[i] = types.SendMessageBatchRequestEntry{Id: aws.String(strconv.Itoa(i)), MessageBody: &all[i].body, MessageAttributes: attributes,
			MessageDeduplicationId: &all[i].id, MessageGroupId: &all[i].group}
	}
	// No repeat by the SDK: what a second try is told does not tell of the first.
	got, err := q.client.SendMessageBatch(ctx, &sqs.SendMessageBatchInput{QueueUrl: &q.url, Entries: entries}, func(o *sqs.Options) { o.Retryer = aws.NopRetryer{} })
	if err != nil {
		return slices.Repeat([]error{sendError(err)}, len(all))
	}
	taken := make([]string, len(got.Successful))
	for i, s := range got.Successful {
		taken[i] = *s.Id
	}
	return verdicts(len(all), taken, got.Failed)
}

// verdicts are those of the entries of a batch, which SQS answers in any order.
func verdicts(n int, successful []string, failed []types.BatchResultErrorEntry) []error {
	out := slices.Repeat([]error{unanswered(errors.New("the answer leaves the entry out"))}, n)
	at := func(id string) *error {
		if i, err := strconv.Atoi(id); err == nil && i >= 0 && i < n {
			return &out[i]
		}
		return new(error)
	}
	for _, id := range successful {
		*at(id) = nil
	}
	for _, f := range failed {
		cause := fmt.Errorf("%s: %s", aws.ToString(f.Code), aws.ToString(f.Message))
		switch {
		case slices.Contains([]string{"InvalidMessageContents", "InvalidParameterValue", "InvalidAttributeValue", "ReceiptHandleIsInvalid"}, aws.ToString(f.Code)):
			*at(aws.ToString(f.Id)) = broker.Permanent("SQS does not take the entry", cause)
		case f.SenderFault:
			*at(aws.ToString(f.Id)) = broker.Unavailable("SQS refuses the entry now", cause)
		default:
			*at(aws.ToString(f.Id)) = unanswered(cause)
		}
	}
	return out
}

// noRetry disables SDK retries, because a retry's rejection would hide that the first attempt may
// have succeeded.
func noRetry(o *sqs.Options) { o.Retryer = aws.NopRetryer{} }

func unanswered(cause error) error {
	return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: "SQS has not answered", Hint: "ask again with the same ID", Err: cause}
}

// sendError sorts the error of one try: with an answer of 400 to 499, or without a connection, nothing
// was done.
func sendError(err error) error {
	var response *smithyhttp.ResponseError
	var dial *net.OpError
	rejected := errors.As(err, &response) && response.HTTPStatusCode() >= 400 && response.HTTPStatusCode() < 500
	if rejected || errors.As(err, &dial) && dial.Op == "dial" {
		return broker.Unavailable("SQS did not take the request", err)
	}
	return unanswered(err)
}

// Receive implements [queue.Queue].
func (q *Queue) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	if limit <= 0 || ctx.Err() != nil { // an ended context is no error: see queue.Queue
		return nil, nil
	}
	if limit = min(limit, maxEntries); q.config.OneAtATime {
		limit = 1
	}
	now := time.Now()
	got, err := q.client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: &q.url, MaxNumberOfMessages: int32(limit),
		VisibilityTimeout: seconds(q.config.Visibility), WaitTimeSeconds: seconds(q.config.MaxWait),
		ReceiveRequestAttemptId:     aws.String(rand.Text()), // an SDK retry gets the same messages
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll}, MessageAttributeNames: []string{"All"}})
	if ctx.Err() != nil { // the same; what came is left to its timeout
		return nil, nil
	}
	if err != nil {
		return nil, broker.Unavailable("SQS did not hand out messages", err)
	}
	out := make([]queue.Delivery, len(got.Messages))
	q.mu.Lock()
	defer q.mu.Unlock()
	maps.DeleteFunc(q.held, func(_ string, until time.Time) bool { return until.Before(now) })
	for i, m := range got.Messages {
		out[i] = decode(m)
		q.held[out[i].Receipt] = now.Add(q.config.Visibility)
	}
	return out, nil
}

func seconds(d time.Duration) int32 { return int32((d + time.Second - 1) / time.Second) }

// current reports whether a receipt is; with end it is no longer.
func (q *Queue) current(d queue.Delivery, end bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	until, held := q.held[d.Receipt]
	if end {
		delete(q.held, d.Receipt)
	}
	return held && time.Now().Before(until)
}

// Ack implements [queue.Queue].
func (q *Queue) Ack(ctx context.Context, d queue.Delivery) (bool, error) {
	if !q.current(d, true) {
		return false, nil
	}
	err := q.acks.ask(ctx, d.Receipt)
	if retryproof.CodeOf(err) == retryproof.CodePermanent { // the receipt is old
		return false, nil
	}
	return err == nil, err
}

func (q *Queue) delete(ctx context.Context, receipts []string) []error {
	entries := make([]types.DeleteMessageBatchRequestEntry, len(receipts))
	for i := range receipts {
		entries[i] = types.DeleteMessageBatchRequestEntry{Id: aws.String(strconv.Itoa(i)), ReceiptHandle: &receipts[i]}
	}
	got, err := q.client.DeleteMessageBatch(ctx, &sqs.DeleteMessageBatchInput{QueueUrl: &q.url, Entries: entries}, noRetry)
	if err != nil {
		return slices.Repeat([]error{sendError(err)}, len(receipts))
	}
	done := make([]string, len(got.Successful))
	for i, s := range got.Successful {
		done[i] = *s.Id
	}
	return verdicts(len(receipts), done, got.Failed)
}

// Nack implements [queue.Queue].
func (q *Queue) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	if !q.current(d, true) {
		return nil
	}
	_, err := q.change(ctx, d, min(max(delay, 0), maxDelay))
	return err
}

// Extend implements [queue.Queue].
func (q *Queue) Extend(ctx context.Context, d queue.Delivery) (bool, error) {
	if !q.current(d, false) {
		return false, nil
	}
	until := time.Now().Add(q.config.Visibility)
	kept, err := q.change(ctx, d, q.config.Visibility)
	if kept {
		q.mu.Lock()
		defer q.mu.Unlock()
		if _, held := q.held[d.Receipt]; held {
			q.held[d.Receipt] = until
		}
	}
	return kept, err
}

func (q *Queue) change(ctx context.Context, d queue.Delivery, timeout time.Duration) (bool, error) {
	_, err := q.client.ChangeMessageVisibility(ctx, &sqs.ChangeMessageVisibilityInput{QueueUrl: &q.url, ReceiptHandle: &d.Receipt, VisibilityTimeout: seconds(timeout)}, noRetry)
	var response *smithyhttp.ResponseError
	switch {
	case err == nil:
		return true, nil
	case errors.As(err, &response) && response.HTTPStatusCode() == 400 && isOld(err):
		return false, nil
	}
	return false, sendError(err)
}

// isOld reports whether an error is that of a receipt which is not current.
func isOld(err error) bool {
	var invalid *types.ReceiptHandleIsInvalid
	var idle *types.MessageNotInflight
	var api interface{ ErrorCode() string }
	return errors.As(err, &invalid) || errors.As(err, &idle) || errors.As(err, &api) && api.ErrorCode() == "InvalidParameterValue"
}
