package sqs

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	day = 24 * 60 * 60 // one day in seconds, the unit of SQS's MessageRetentionPeriod

	// minReceives is the lowest maxReceiveCount accepted in a queue's redrive policy. With a lower
	// one, SQS could remove a failing message before retryproof's inbox dead-letters it.
	minReceives = 100

	// ownerTag is the key of the SQS queue tag that records which subscription consumes the queue.
	ownerTag = "retryproof-subscription"

	// queuePolicy is the IAM policy that allows one SNS topic to send to one SQS queue. Its format
	// arguments are the ARNs of the queue and the topic.
	queuePolicy = `{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"sns.amazonaws.com"},` +
		`"Action":"sqs:SendMessage","Resource":%q,"Condition":{"ArnEquals":{"aws:SourceArn":%q}}}]}`
)

// openTopic finds or creates the SNS FIFO topic of an sns:// URL, makes it the destination of Send,
// and reads its deduplication scope.
func (q *Queue) openTopic(ctx context.Context) error {
	topic, err := q.sns.CreateTopic(ctx, &sns.CreateTopicInput{ // idempotent
		Name:       aws.String(q.cfg.Name + ".fifo"),
		Attributes: map[string]string{"FifoTopic": "true"},
	})
	if err != nil {
		return broker.Unavailable("cannot create topic "+q.cfg.Name, err)
	}
	q.target, q.maxBytes = aws.ToString(topic.TopicArn), maxPublished

	settings, err := q.sns.GetTopicAttributes(ctx, &sns.GetTopicAttributesInput{TopicArn: &q.target})
	if err != nil {
		return broker.Unavailable("cannot read settings of topic "+q.cfg.Name, err)
	}
	if settings.Attributes["FifoThroughputScope"] == "MessageGroup" {
		q.dedupScope = queue.DedupPerGroup
	}
	return nil
}

// openSingle finds or creates the one SQS queue of an sqs:// URL, makes it the destination of Send,
// and reads its size limit and deduplication scope.
func (q *Queue) openSingle(ctx context.Context) error {
	url, settings, err := q.openQueue(ctx, q.cfg.Name)
	if err != nil {
		return err
	}

	q.target = url
	if q.maxBytes, err = strconv.Atoi(settings["MaximumMessageSize"]); err != nil {
		q.maxBytes = maxPublished // ElasticMQ does not report its limit
	}
	if settings["DeduplicationScope"] == "messageGroup" {
		q.dedupScope = queue.DedupPerGroup
	}
	return nil
}

// openQueue finds or creates an SQS FIFO queue and returns its URL and attributes. It fails if the
// attributes could lose, delay or reorder messages.
func (q *Queue) openQueue(ctx context.Context, name string) (url string, settings map[string]string, err error) {
	name += ".fifo"
	switch found, err := q.sqs.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: &name}); {
	case err == nil:
		url = aws.ToString(found.QueueUrl)
	case isMissing(err):
		created, err := q.sqs.CreateQueue(ctx, &sqs.CreateQueueInput{
			QueueName:  &name,
			Attributes: map[string]string{"FifoQueue": "true", "MessageRetentionPeriod": strconv.Itoa(14 * day)},
		})
		if err != nil {
			return "", nil, broker.Unavailable("cannot create queue "+name, err)
		}
		url = aws.ToString(created.QueueUrl)
	default:
		return "", nil, broker.Unavailable("cannot look up queue "+name, err)
	}

	if settings, err = q.attributes(ctx, url); err != nil {
		return "", nil, err
	}
	if err := verify(settings); err != nil {
		return "", nil, retrytype.Reject(retrytype.CodeInvalid, "queue "+name+" has unsafe settings", err)
	}
	return url, settings, nil
}

func isMissing(err error) bool { return errors.As(err, new(*types.QueueDoesNotExist)) }

func (q *Queue) attributes(ctx context.Context, url string) (map[string]string, error) {
	out, err := q.sqs.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{
		QueueUrl:       &url,
		AttributeNames: []types.QueueAttributeName{types.QueueAttributeNameAll},
	})
	if err != nil {
		return nil, broker.Unavailable("cannot read attributes of queue "+url, err)
	}
	return out.Attributes, nil
}

var maxReceiveCount = regexp.MustCompile(`"maxReceiveCount"\s*:\s*"?(\d+)`)

// verify returns an error that lists each SQS queue attribute that could lose, delay or reorder
// messages or is inconsistent with another.
func verify(settings map[string]string) error {
	var p core.Problems
	p.Check(settings["FifoQueue"] == "true", "FifoQueue must be true")

	// An attribute that is missing, as it may be with an emulator, passes its numeric check.
	retention, err := strconv.Atoi(settings["MessageRetentionPeriod"])
	p.Check(err != nil || retention >= 4*day,
		"MessageRetentionPeriod is %d seconds, so messages can expire while they are being retried; "+
			"set it to at least %d", retention, 4*day)

	delay, _ := strconv.Atoi(settings["DelaySeconds"])
	p.Check(delay == 0, "DelaySeconds is %d, which delays every message; set it to 0", delay)
	p.Check(settings["FifoThroughputLimit"] != "perMessageGroupId" || settings["DeduplicationScope"] == "messageGroup",
		"FifoThroughputLimit=perMessageGroupId requires DeduplicationScope=messageGroup")

	if match := maxReceiveCount.FindStringSubmatch(settings["RedrivePolicy"]); match != nil {
		n, _ := strconv.Atoi(match[1])
		p.Check(n >= minReceives,
			"RedrivePolicy removes a message after %d receives; set its maxReceiveCount to at least %d", n, minReceives)
	}
	return p.Err()
}

// Subscribe implements [queue.Queue]. With an sns:// URL it creates the subscription's SQS queue
// and subscribes it to the topic. With an sqs:// URL there is only one queue, so a second
// subscription name fails with CodeInvalid.
func (q *Queue) Subscribe(ctx context.Context, subscription string) error {
	_, err := q.queueURL(ctx, subscription)
	return err
}

// queueURL returns the URL of a subscription's SQS queue, setting the queue up on first use.
func (q *Queue) queueURL(ctx context.Context, subscription string) (string, error) {
	if url, ok := q.urls.Load(subscription); ok {
		return url.(string), nil
	}
	if err := broker.CheckSubscription(subscription); err != nil {
		return "", err
	}
	ctx, cancel := broker.Bounded(ctx, setupTimeout)
	defer cancel()

	name := q.cfg.Name
	if q.sns != nil {
		// SQS allows 80 characters, including ".fifo".
		name = broker.SafeName(name+"/"+subscription, 75)
	}
	url, settings, err := q.openQueue(ctx, name)
	if err != nil {
		return "", err
	}

	if q.sns != nil {
		err = q.attach(ctx, url, settings)
	} else {
		err = q.claim(ctx, url, broker.SafeName(subscription, 200))
	}
	if err != nil {
		return "", err
	}
	q.urls.Store(subscription, url)
	return url, nil
}

// attach subscribes an SQS queue to the SNS topic. If the queue has no access policy, it first sets
// one that lets the topic send to it.
func (q *Queue) attach(ctx context.Context, url string, settings map[string]string) error {
	arn := settings["QueueArn"]
	if policy := settings["Policy"]; policy == "" {
		_, err := q.sqs.SetQueueAttributes(ctx, &sqs.SetQueueAttributesInput{
			QueueUrl:   &url,
			Attributes: map[string]string{"Policy": fmt.Sprintf(queuePolicy, arn, q.target)},
		})
		if err != nil {
			return broker.Unavailable("cannot set policy of queue "+url, err)
		}
	} else if !strings.Contains(policy, q.target) {
		q.cfg.Logger.Warn("the SQS queue's access policy does not mention the SNS topic; "+
			"messages will be lost unless the policy allows the topic to send to the queue",
			"queue", url, "topic", q.target)
	}

	_, err := q.sns.Subscribe(ctx, &sns.SubscribeInput{
		TopicArn:   &q.target,
		Protocol:   aws.String("sqs"),
		Endpoint:   &arn,
		Attributes: map[string]string{"RawMessageDelivery": "true"},
	})
	if err != nil {
		return broker.Unavailable("cannot create the SNS subscription for queue "+url, err)
	}
	return nil
}

// claim tags the SQS queue with the subscription's name, and fails if it is tagged with another.
// This prevents two subscriptions from silently splitting the messages of one queue.
func (q *Queue) claim(ctx context.Context, url, subscription string) error {
	q.claiming.Lock()
	defer q.claiming.Unlock()

	tags, err := q.sqs.ListQueueTags(ctx, &sqs.ListQueueTagsInput{QueueUrl: &url})
	if err != nil {
		return broker.Unavailable("cannot read tags of queue "+url, err)
	}

	switch owner := tags.Tags[ownerTag]; owner {
	case subscription:
	case "":
		_, err := q.sqs.TagQueue(ctx, &sqs.TagQueueInput{QueueUrl: &url, Tags: map[string]string{ownerTag: subscription}})
		if err != nil {
			return broker.Unavailable("cannot tag queue "+url, err)
		}
	default:
		message := fmt.Sprintf("queue %s already belongs to subscription %s; "+
			"to have more than one subscription, use an sns:// URL", url, owner)
		return retrytype.Reject(retrytype.CodeInvalid, message, nil)
	}
	return nil
}
