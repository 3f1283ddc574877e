package sqs

import (
	"context"
	"errors"
	"fmt"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sns/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// maxPublished is the most that SNS takes: docs.aws.amazon.com/general/latest/gr/sns.html.
const maxPublished = 256 << 10

// Topic is an SNS FIFO topic, for events that several queues get. An outbox can send to it. Subscribe each queue
// with RawMessageDelivery: then a [Queue] receives what was sent, with its ID and Group, and drops repeats by
// itself. Safe for concurrent use.
type Topic struct {
	client *sns.Client
	arn    string
}

// OpenTopic checks that the topic is a FIFO one.
func OpenTopic(ctx context.Context, client *sns.Client, arn string) (*Topic, error) {
	has, err := client.GetTopicAttributes(ctx, &sns.GetTopicAttributesInput{TopicArn: &arn})
	if err != nil {
		return nil, broker.Unavailable("the settings of the topic "+arn+" could not be read", err)
	}
	if has.Attributes["FifoTopic"] != "true" {
		return nil, retryproof.Reject(retryproof.CodeInvalid, "the topic "+arn+" is no FIFO topic: it would repeat and reorder", nil)
	}
	return &Topic{client, arn}, nil
}

// Send publishes a message, as [queue.Queue] says it.
func (t *Topic) Send(ctx context.Context, m queue.Message) error {
	if err := broker.Sendable(ctx, m); err != nil {
		return err
	}
	s := encode(m)
	if s.size() > maxPublished {
		return broker.Permanent(fmt.Sprintf("the message has %d bytes, and SNS takes %d", s.size(), maxPublished), nil)
	}
	attributes := map[string]types.MessageAttributeValue{}
	for name, value := range s.attributes { // order: a map has none
		attributes[name] = types.MessageAttributeValue{DataType: aws.String(text), StringValue: &value}
	}
	_, err := t.client.Publish(ctx, &sns.PublishInput{TopicArn: &t.arn, Message: &s.body, MessageAttributes: attributes,
		MessageDeduplicationId: &s.id, MessageGroupId: &s.group}, func(o *sns.Options) { o.Retryer = aws.NopRetryer{} })
	var invalid *types.InvalidParameterException
	var response *smithyhttp.ResponseError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &invalid) && errors.As(err, &response) && response.HTTPStatusCode() == 400:
		return broker.Permanent("SNS does not take the message", err)
	}
	return sendError(err)
}
