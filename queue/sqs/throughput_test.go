package sqs_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/sqs"
)

var highThroughput = map[string]string{
	"FifoQueue":           "true",
	"DeduplicationScope":  "messageGroup",
	"FifoThroughputLimit": "perMessageGroupId",
}

// moto stores the mode's attributes, though it does not act on them.
func TestHighThroughput_IsDetected(t *testing.T) {
	t.Parallel()
	endpoint, name := testservice.DynamoDB(t), brokertest.Name()
	client := sdk.NewFromConfig(settings, func(o *sdk.Options) { o.BaseEndpoint = &endpoint })
	_, err := client.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: aws.String(name + ".fifo"), Attributes: highThroughput})
	brokertest.Check(t, err)

	q := open(t, "sqs", endpoint, sqs.Config{Name: name})
	if got := q.Features().DedupScope; got != queue.DedupPerGroup {
		t.Errorf("got the deduplication scope %v, want one for each group", got)
	}
	brokertest.Send(t, q, brokertest.Messages("m", 12, 4)...)
	brokertest.Drain(t, q, brokertest.Subscription, 12)
}

func TestHighThroughput_Conformance(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(perGroup{testservice.SQS(t)})
	t.Cleanup(server.Close)

	q := open(t, "sqs", server.URL, sqs.Config{Name: brokertest.Name()})
	if got := q.Features().DedupScope; got != queue.DedupPerGroup {
		t.Fatalf("got the deduplication scope %v, want one for each group", got)
	}
	runSingleQueue(t, server.URL)
}

// perGroup is a proxy that adds high-throughput mode to ElasticMQ, which ignores it. It reports the
// mode's attributes, and makes each deduplication ID specific to its group.
type perGroup struct{ endpoint string }

func (p perGroup) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	target := r.Header.Get("X-Amz-Target")
	if target == "AmazonSQS.SendMessageBatch" {
		body = withIDsPerGroup(body)
	}

	out, _ := http.NewRequestWithContext(r.Context(), http.MethodPost, p.endpoint, bytes.NewReader(body))
	out.Header = r.Header.Clone()
	got, err := http.DefaultClient.Do(out)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer func() { _ = got.Body.Close() }()
	response, _ := io.ReadAll(got.Body)

	if target == "AmazonSQS.GetQueueAttributes" && got.StatusCode == http.StatusOK {
		var described struct{ Attributes map[string]string }
		_ = json.Unmarshal(response, &described)
		maps.Copy(described.Attributes, highThroughput)
		response, _ = json.Marshal(described)
	}
	w.WriteHeader(got.StatusCode)
	_, _ = w.Write(response)
}

func withIDsPerGroup(body []byte) []byte {
	var batch struct {
		QueueURL string `json:"QueueUrl"`
		Entries  []map[string]any
	}
	_ = json.Unmarshal(body, &batch)
	for _, entry := range batch.Entries {
		both := fmt.Appendf(nil, "%q %q", entry["MessageGroupId"], entry["MessageDeduplicationId"])
		entry["MessageDeduplicationId"] = fmt.Sprintf("%x", sha256.Sum256(both))
	}
	body, _ = json.Marshal(batch)
	return body
}
