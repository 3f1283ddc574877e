package sqs

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/retryproof/retryproof/queue"
)

// Attributes of a message, escaped as in a URL's query, since SQS refuses some characters. ID and group are there
// when SQS does not take them as they are.
const (
	attributeID      = "retryproof-id"
	attributeGroup   = "retryproof-group"
	attributeType    = "retryproof-type"
	attributeEncoded = "retryproof-encoded" // the body is base64
)

// name is a dedup or group id that SQS takes: 1 to 128 visible characters of ASCII. Others become a digest
// behind '~', which no other name begins with. Source: docs.aws.amazon.com/AWSSimpleQueueService/latest/
// APIReference/API_SendMessage.html.
func name(s string) (string, bool) {
	plain := len(s) <= 128 && s[0] != '~'
	for i := range len(s) {
		plain = plain && s[i] > 0x20 && s[i] < 0x7f
	}
	if plain {
		return s, true
	}
	sum := sha256.Sum256([]byte(s))
	return "~" + hex.EncodeToString(sum[:]), false
}

// isText reports whether SQS takes a body as it is.
func isText(body []byte) bool {
	rejected := func(r rune) bool {
		return r < 0x20 && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff
	}
	return len(body) > 0 && utf8.Valid(body) && !bytes.ContainsFunc(body, rejected)
}

// sent is a message as SQS and SNS take it.
type sent struct {
	id, group, body string
	attributes      map[string]string
}

func encode(m queue.Message) sent {
	out := sent{body: string(m.Body), attributes: map[string]string{}}
	var plain bool
	if out.id, plain = name(m.ID); !plain {
		out.attributes[attributeID] = url.QueryEscape(m.ID)
	}
	if out.group, plain = name(m.Group); !plain {
		out.attributes[attributeGroup] = url.QueryEscape(m.Group)
	}
	if m.Type != "" {
		out.attributes[attributeType] = url.QueryEscape(m.Type)
	}
	if m.Trace != "" {
		out.attributes[queue.HeaderTrace] = url.QueryEscape(m.Trace)
	}
	if !isText(m.Body) {
		out.attributes[attributeEncoded] = "base64"
		out.body = cmp.Or(base64.StdEncoding.EncodeToString(m.Body), "=") // an empty one is refused
	}
	return out
}

const text = "String"

// size is what SQS counts.
func (s sent) size() int {
	n := len(s.body)
	for name, value := range s.attributes { // order: sizes commute
		n += len(name) + len(text) + len(value)
	}
	return n
}

// decode is a delivery of SQS. What others have sent is as it is.
func decode(m types.Message) queue.Delivery {
	attribute := func(name string) (string, bool) {
		v, ok := m.MessageAttributes[name]
		if !ok || v.StringValue == nil {
			return "", false
		}
		value, err := url.QueryUnescape(*v.StringValue)
		return value, err == nil
	}
	named := func(name string, system types.MessageSystemAttributeName) string {
		if v, ok := attribute(name); ok {
			return v
		}
		return m.Attributes[string(system)]
	}
	d := queue.Delivery{Message: queue.Message{ID: named(attributeID, types.MessageSystemAttributeNameMessageDeduplicationId),
		Group: named(attributeGroup, types.MessageSystemAttributeNameMessageGroupId)}, Receipt: *m.ReceiptHandle}
	d.Type, _ = attribute(attributeType)
	d.Trace, _ = attribute(queue.HeaderTrace)
	d.Body = []byte(*m.Body)
	if _, encoded := attribute(attributeEncoded); encoded {
		if body, err := base64.StdEncoding.DecodeString(*m.Body); err == nil {
			d.Body = body
		} else {
			d.Body = nil // "=": an empty one
		}
	}
	d.Attempt, _ = strconv.Atoi(m.Attributes[string(types.MessageSystemAttributeNameApproximateReceiveCount)])
	ms, _ := strconv.ParseInt(m.Attributes[string(types.MessageSystemAttributeNameSentTimestamp)], 10, 64)
	d.SentAt = time.UnixMilli(ms).UTC()
	return d
}
