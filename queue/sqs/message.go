package sqs

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// binding encodes CloudEvents attributes as SQS message attributes. CloudEvents defines no mapping
// for SQS, so it follows the one for HTTP headers.
var binding = broker.Binding{Prefix: "ce-", Escaped: true}

const (
	// attributeEncoding names the message attribute that marks a body SQS cannot carry unchanged.
	// Its value is "base64" or "empty".
	attributeEncoding = "retryproof-encoding"
	// attributeHeaders names the message attribute that holds, as a JSON object, the headers that
	// could not be sent as separate attributes.
	attributeHeaders = "retryproof-headers"
	stringType       = "String"
)

// envelope is a message in the form that SQS and SNS accept.
type envelope struct {
	dedupID, group, body string
	attributes           map[string]string
}

// encode converts m to the form that SQS and SNS accept. They allow only a non-empty text body and
// ten attributes. So other bodies are encoded, and the headers that get no attribute are sent
// together as JSON.
func encode(m queue.Message) envelope {
	e := envelope{
		dedupID:    broker.DedupID(m),
		group:      broker.SafeName(m.Group, 128),
		body:       string(m.Body),
		attributes: map[string]string{},
	}
	switch {
	case len(m.Body) == 0:
		e.body, e.attributes[attributeEncoding] = "-", "empty"
	case !isText(m.Body):
		e.body, e.attributes[attributeEncoding] = base64.StdEncoding.EncodeToString(m.Body), "base64"
	}

	headers := map[string]string{}
	binding.Encode(m, func(name, value string) { headers[name] = value })
	// The message group ID already carries the group, unless it had to be escaped.
	if e.group == m.Group {
		delete(headers, "ce-partitionkey")
	}

	// Give attributes first to the headers that other tools look for, and then to the rest in order of
	// their names. One attribute is reserved for the JSON of the headers that are left over.
	names := []string{"ce-specversion", "ce-id", "ce-source", "ce-type", "traceparent", "content-type"}
	for _, name := range append(names, slices.Sorted(maps.Keys(headers))...) {
		// SQS rejects empty values and restricts dots in names.
		if value := headers[name]; value != "" && !strings.Contains(name, ".") && len(e.attributes) < maxAttributes-1 {
			e.attributes[name] = value
			delete(headers, name)
		}
	}
	if len(headers) > 0 {
		overflow, _ := json.Marshal(headers) // cannot fail for strings
		e.attributes[attributeHeaders] = string(overflow)
	}
	return e
}

// isText reports whether body is text that SQS accepts without base64 encoding.
func isText(body []byte) bool {
	return utf8.Valid(body) && !bytes.ContainsFunc(body, func(r rune) bool {
		return r < 0x20 && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff
	})
}

// size returns the number of bytes of body and attributes that count towards the SQS and SNS size
// limits.
func (e envelope) size() int {
	n := len(e.body)
	for name, value := range e.attributes {
		n += len(name) + len(stringType) + len(value)
	}
	return n
}

// decode converts an SQS message to a delivery, and reverses the body and header encodings of
// [encode]. Without CloudEvents attributes, the ID and group are SQS's deduplication ID and message
// group ID.
func decode(m types.Message) queue.Delivery {
	d := queue.Delivery{Receipt: aws.ToString(m.ReceiptHandle), Position: aws.ToString(m.MessageId)}
	d.Body, d.Group = []byte(aws.ToString(m.Body)), m.Attributes["MessageGroupId"]
	d.Attempt, _ = strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
	if millis, err := strconv.ParseInt(m.Attributes["SentTimestamp"], 10, 64); err == nil {
		d.SentAt = time.UnixMilli(millis).UTC()
	}

	// Use SQS's deduplication ID as the default event ID, unless it is the SHA-256 of the body (64 hex
	// digits). SQS generates that hash for content-based deduplication, and distinct events with equal
	// bodies would share it.
	if id := m.Attributes["MessageDeduplicationId"]; len(id) != 64 || id != fmt.Sprintf("%x", sha256.Sum256(d.Body)) {
		d.ID = id
	}

	var overflow map[string]string
	for name, attribute := range m.MessageAttributes {
		switch value := cmp.Or(aws.ToString(attribute.StringValue), string(attribute.BinaryValue)); {
		case name == attributeHeaders:
			_ = json.Unmarshal([]byte(value), &overflow) // only this driver writes the attribute
		case name == attributeEncoding && value == "empty":
			d.Body = nil
		case name == attributeEncoding:
			if body, err := base64.StdEncoding.AppendDecode(nil, d.Body); err == nil {
				d.Body = body
			}
		default:
			binding.Decode(&d.Message, name, value)
		}
	}
	for name, value := range overflow {
		binding.Decode(&d.Message, name, value)
	}
	return d
}
