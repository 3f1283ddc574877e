package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// Config of a [Queue]. The zero value works for [New].
type Config struct {
	// URL is sqs://REGION/QUEUE, for [Open]. ?endpoint=URL leads to another server than AWS's. Credentials are no
	// part of it. Defaults to the SDK's Region, and Queue.
	URL string
	// Queue is the name; ".fifo" at its end is added when it is missing. Defaults to "retryproof".
	Queue string
	// Visibility is how long a delivery is its receiver's alone, in whole seconds; the queue's own setting does
	// not count. Defaults to 30 seconds.
	Visibility time.Duration
	// MaxWait is how long Receive waits when nothing is due, in whole seconds, up to 20: SQS bills each call.
	// Negative does not wait. Defaults to 1 second.
	MaxWait time.Duration
	// OneAtATime receives one message at a time, so that no second message of a group is in flight. Defaults to
	// false: up to 10 come together.
	OneAtATime bool
	// MinReceives is the least maxReceiveCount of a dead-letter queue: whoever receives sets aside what cannot be
	// applied, and must have the tries for it. Defaults to 100.
	MinReceives int
}

const (
	maxDelay = 12 * time.Hour
	// keptFor is the least retention of the queue: events may wait for as long as nobody receives.
	keptFor = 4 * 24 * time.Hour
	// roomForNames is for the ID, the Group and the Type, of up to 1,000 bytes each, escaped, with the attributes' names, and for a trace.
	roomForNames = 9_300
)

func (c Config) withDefaults() Config {
	c.Queue = strings.TrimSuffix(cmp.Or(c.Queue, "retryproof"), ".fifo") + ".fifo"
	c.Visibility = cmp.Or(c.Visibility, 30*time.Second)
	c.MaxWait = cmp.Or(c.MaxWait, time.Second)
	c.MaxWait = max(c.MaxWait, 0)
	c.MinReceives = cmp.Or(c.MinReceives, 100)
	return c
}

var queueName = regexp.MustCompile(`^[a-zA-Z0-9_-]{1,75}\.fifo$`)

func (c Config) validate() error {
	c = c.withDefaults()
	var p broker.Problems
	p.Check(queueName.MatchString(c.Queue), "queue/sqs: Queue %q must have up to 75 letters, digits, _ and -, and .fifo", c.Queue)
	p.Check(c.Visibility >= time.Second && c.Visibility <= maxDelay && c.Visibility%time.Second == 0,
		"queue/sqs: Visibility must be whole seconds, from 1 s to 12 h, is %v", c.Visibility)
	p.Check(c.MaxWait <= 20*time.Second && c.MaxWait%time.Second == 0, "queue/sqs: MaxWait must be whole seconds, up to 20 s, is %v", c.MaxWait)
	return p.Err()
}

// find finds or makes the queue, and checks what it is set to.
func (q *Queue) find(ctx context.Context) error {
	got, err := q.client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: &q.config.Queue})
	var missing *types.QueueDoesNotExist
	switch {
	case err == nil:
		q.url = *got.QueueUrl
	case errors.As(err, &missing):
		made, err := q.client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: &q.config.Queue, Attributes: map[string]string{
			"FifoQueue": "true", "MessageRetentionPeriod": strconv.Itoa(int((14 * 24 * time.Hour).Seconds()))}})
		if err != nil {
			return broker.Unavailable("the queue "+q.config.Queue+" could not be made", err)
		}
		q.url = *made.QueueUrl
	default:
		return broker.Unavailable("the queue "+q.config.Queue+" could not be found", err)
	}
	has, err := q.client.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{QueueUrl: &q.url, AttributeNames: []types.QueueAttributeName{types.QueueAttributeNameAll}})
	if err != nil {
		return broker.Unavailable("the settings of the queue "+q.config.Queue+" could not be read", err)
	}
	if err := q.config.verify(has.Attributes); err != nil {
		return retryproof.Reject(retryproof.CodeInvalid, "the queue "+q.config.Queue+" would lose or repeat messages", err)
	}
	q.features = q.config.features(has.Attributes)
	q.largest = limitOf(has.Attributes)
	return nil
}

// verify returns all settings that break a promise.
func (c Config) verify(has map[string]string) error {
	var errs []error
	if has["FifoQueue"] != "true" {
		errs = append(errs, errors.New("FifoQueue is not true"))
	}
	if s, err := strconv.Atoi(has["MessageRetentionPeriod"]); err == nil && time.Duration(s)*time.Second < keptFor {
		errs = append(errs, fmt.Errorf("MessageRetentionPeriod is %s s, must be at least %.0f: what nobody has received by then is gone", has["MessageRetentionPeriod"], keptFor.Seconds()))
	}
	if s, _ := strconv.Atoi(has["DelaySeconds"]); s > 0 {
		errs = append(errs, fmt.Errorf("DelaySeconds is %d, must be 0", s))
	}
	if has["FifoThroughputLimit"] == "perMessageGroupId" && has["DeduplicationScope"] != "messageGroup" {
		errs = append(errs, errors.New("FifoThroughputLimit perMessageGroupId needs DeduplicationScope messageGroup"))
	}
	if n, found := receivesOf(has["RedrivePolicy"]); found && n < c.MinReceives {
		errs = append(errs, fmt.Errorf("RedrivePolicy takes a message away after %d receives, must leave %d: each start of a receiver may cost one", n, c.MinReceives))
	}
	return errors.Join(errs...)
}

var receiveCount = regexp.MustCompile(`"maxReceiveCount"\s*:\s*"?(\d+)`)

func receivesOf(policy string) (int, bool) {
	found := receiveCount.FindStringSubmatch(policy)
	if found == nil {
		return 0, false
	}
	n, err := strconv.Atoi(found[1])
	return n, err == nil
}

// limitOf is what SQS takes; where it does not say (ElasticMQ), what it took before August 2025.
func limitOf(has map[string]string) int {
	if n, err := strconv.Atoi(has["MaximumMessageSize"]); err == nil {
		return n
	}
	return 256 << 10
}

// features are those of SQS: docs.aws.amazon.com/AWSSimpleQueueService, "Exactly-once processing" and "quotas".
func (c Config) features(has map[string]string) queue.Features {
	f := queue.Features{DedupWindow: 5 * time.Minute, DedupScope: queue.DedupPerQueue, Order: queue.Ordered, MaxNackDelay: maxDelay, Visibility: c.Visibility,
		ExtendsVisibility: true, MaxMessageBytes: max(limitOf(has)-roomForNames, 0) / 4 * 3} // a body that is no text becomes base64
	if has["DeduplicationScope"] == "messageGroup" {
		f.DedupScope = queue.DedupPerGroup
	}
	if c.OneAtATime {
		f.Order = queue.FIFO
	}
	return f
}
