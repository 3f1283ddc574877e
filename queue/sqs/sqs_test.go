package sqs_test

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/queuetest"
	"github.com/retryproof/retryproof/queue/sqs"
	"github.com/retryproof/retryproof/retrytype"
)

var settings = aws.Config{Region: "eu-central-1", Credentials: credentials.NewStaticCredentialsProvider("test", "test", "")}

func open(t testing.TB, scheme, endpoint string, cfg sqs.Config) *sqs.Queue {
	t.Helper()
	cfg.AWS = &settings
	q, err := sqs.Open(t.Context(), scheme+"://eu-central-1?endpoint="+endpoint, cfg)
	brokertest.Check(t, err)
	t.Cleanup(func() { _ = q.Close() })
	return q
}

// plain returns an SDK client and the URL of a queue.
func plain(t testing.TB, endpoint, name string) (*sdk.Client, *string) {
	t.Helper()
	client := sdk.NewFromConfig(settings, func(o *sdk.Options) { o.BaseEndpoint = &endpoint })
	found, err := client.GetQueueUrl(t.Context(), &sdk.GetQueueUrlInput{QueueName: aws.String(name + ".fifo")})
	brokertest.Check(t, err)
	return client, found.QueueUrl
}

func traits() queuetest.Traits {
	traits := brokertest.Traits()
	traits.Slack, traits.SizeSlack = 200*time.Millisecond, 1<<20
	return traits
}

func TestSingleQueue_Conformance(t *testing.T) {
	t.Parallel()
	runSingleQueue(t, testservice.SQS(t))
}

func runSingleQueue(t *testing.T, endpoint string) {
	t.Helper()
	traits := traits()
	traits.SingleSubscription = true

	queuetest.Run(t, traits, func(t testing.TB, w queuetest.Windows) queuetest.Driver {
		cfg := sqs.Config{Name: brokertest.Name(), Visibility: w.Visibility}
		d := brokertest.Driver(t, func(n *brokertest.Network) brokertest.Client { return open(t, "sqs", n.URL(endpoint), cfg) })

		d.Inject = func(t testing.TB, m queue.Message) {
			client, url := plain(t, endpoint, cfg.Name)
			contentBased := fmt.Sprintf("%x", sha256.Sum256(m.Body))
			in := &sdk.SendMessageInput{
				QueueUrl:               url,
				MessageBody:            aws.String(string(m.Body)),
				MessageGroupId:         aws.String("other"),
				MessageDeduplicationId: aws.String(cmp.Or(m.ID, contentBased)),
				MessageAttributes:      map[string]types.MessageAttributeValue{},
			}
			for name, value := range m.Headers {
				in.MessageAttributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
			}
			_, err := client.SendMessage(t.Context(), in)
			brokertest.Check(t, err)
		}
		return d
	})
}

// ElasticMQ has no SNS, so topics are tested on moto. Receiving is the same code for both.
func TestTopic_DeliversToEverySubscription(t *testing.T) {
	t.Parallel()
	q := open(t, "sns", testservice.DynamoDB(t), sqs.Config{Name: brokertest.Name()})
	messages := brokertest.Messages("händler ", 36, 12)
	if err := q.Send(t.Context(), messages[0]); retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("Send without a subscription: got %v, want code %q", err, retrytype.CodeUnavailable)
	}

	names := []string{"orders/billing", "orders_billing", strings.Repeat("long", 50)}
	for _, name := range names {
		brokertest.Check(t, q.Subscribe(t.Context(), name))
	}
	brokertest.Send(t, q, messages...)
	for _, name := range names {
		if lag, err := q.Lag(t.Context(), name); lag != 36 || err != nil {
			t.Errorf("Lag(%q): got %d, %v, want 36", name, lag, err)
		}
		brokertest.Drain(t, q, name, len(messages))
	}

	messages[0].Body = make([]byte, 256<<10)
	if err := q.Send(t.Context(), messages[0]); retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Errorf("oversized message: got %v, want code %q", err, retrytype.CodePermanent)
	}
}

// The fault suite relies on this order, which moto has only with the patch in scripts/awslocal.py.
func TestTopic_RedeliversAGroupFromItsFirstMessage(t *testing.T) {
	t.Parallel()
	q := open(t, "sns", testservice.DynamoDB(t), sqs.Config{Name: brokertest.Name(), Visibility: time.Second})
	brokertest.Check(t, q.Subscribe(t.Context(), "billing"))
	messages := brokertest.Messages("order ", 3, 1)
	brokertest.Send(t, q, messages...)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	// Nothing is acknowledged, so the second delivery follows the visibility timeout.
	for delivered := 0; delivered < 2; {
		deliveries, err := q.Receive(ctx, "billing", len(messages), time.Second)
		brokertest.Check(t, err)
		if len(deliveries) == 0 {
			continue
		}

		delivered++
		if got, want := deliveries[0].ID, messages[0].ID; got != want {
			t.Fatalf("delivery %d begins with %q, want %q", delivered, got, want)
		}
	}
}

func TestTopic_InteroperatesWithPython(t *testing.T) {
	t.Parallel()
	endpoint, name := testservice.DynamoDB(t), brokertest.Name()
	brokertest.Interop(t, open(t, "sns", endpoint, sqs.Config{Name: name}), "boto3==1.45.8", "sns", endpoint, name)
}

func TestQueue_LogsAndRecreatesDeletedQueue(t *testing.T) { //nolint:paralleltest // replaces slog.Default
	log, endpoint, name := brokertest.DefaultLog(t), testservice.SQS(t), brokertest.Name()
	q := open(t, "sqs", endpoint, sqs.Config{Name: name})
	brokertest.Check(t, q.Subscribe(t.Context(), brokertest.Subscription))

	client, url := plain(t, endpoint, name)
	_, err := client.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: url})
	brokertest.Check(t, err)
	brokertest.Eventually(t, "a new queue", func() bool {
		_, err := q.Receive(t.Context(), brokertest.Subscription, 1, 0)
		return err == nil
	})

	brokertest.Send(t, q, brokertest.Message("m1", "g"))
	if brokertest.Next(t, q); log.Errors.Load() != 1 {
		t.Errorf("got %d logged errors, want 1", log.Errors.Load())
	}
}

// scripted is an SQS endpoint that gives each message the result that its body names.
type scripted struct{ requests atomic.Int64 }

func (s *scripted) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Entries []struct{ ID, MessageBody string }
	}
	_ = json.NewDecoder(r.Body).Decode(&request)
	s.requests.Add(int64(min(len(request.Entries), 1)))

	var successful, failed []any
	for _, e := range request.Entries {
		switch e.MessageBody {
		case "stored":
			successful = append(successful, map[string]any{"Id": e.ID, "MessageId": "1"})
		case "omitted":
		case "500":
			w.WriteHeader(http.StatusInternalServerError)
		default:
			failed = append(failed, map[string]any{"Id": e.ID, "Code": e.MessageBody, "SenderFault": e.MessageBody != "InternalError"})
		}
	}
	_ = json.NewEncoder(w).Encode(map[string]any{
		"QueueUrl":   "http://" + r.Host + "/q",
		"Attributes": map[string]string{"FifoQueue": "true"},
		"Successful": successful,
		"Failed":     failed,
	})
}

func TestSend_ClassifiesEachEntryAndStopsItsGroup(t *testing.T) {
	t.Parallel()
	var endpoint scripted
	server := httptest.NewServer(&endpoint)
	t.Cleanup(server.Close)

	codes := map[string]retrytype.Code{
		"stored":                 "",
		"omitted":                retrytype.CodeUnknown,
		"InternalError":          retrytype.CodeUnknown,
		"InvalidMessageContents": retrytype.CodePermanent,
		"KmsThrottled":           retrytype.CodeUnavailable,
	}
	var messages []queue.Message
	for result := range codes {
		messages = append(messages, brokertest.Message(result, result), brokertest.Message("stored", result))
	}

	err := open(t, "sqs", server.URL, sqs.Config{}).Send(t.Context(), messages...)
	for i := 0; i < len(messages); i += 2 {
		first, second, want := queue.ErrorAt(err, i), queue.ErrorAt(err, i+1), codes[messages[i].Group]
		if retrytype.CodeOf(first) != want || errors.Is(second, queue.ErrSkipped) != (want != "") {
			t.Errorf("%s: got %v and then %v, want code %q", messages[i].Group, first, second, want)
		}
	}
	if got := endpoint.requests.Load(); got != 2 {
		t.Errorf("got %d requests, want 2", got)
	}
}

func TestSend_ClassifiesRequestErrors(t *testing.T) {
	t.Parallel()
	var endpoint scripted
	server := httptest.NewServer(&endpoint)
	q := open(t, "sqs", server.URL, sqs.Config{})

	err := q.Send(t.Context(), brokertest.Message("500", "g"))
	if retrytype.OutcomeOf(err) != retrytype.Unknown || endpoint.requests.Load() != 1 {
		t.Errorf("status 500: got %v after %d requests, want Unknown without a retry", err, endpoint.requests.Load())
	}

	server.Close()
	brokertest.Eventually(t, "a failed dial to be NotDone", func() bool {
		return retrytype.OutcomeOf(q.Send(t.Context(), brokertest.Message("stored", "g"))) == retrytype.NotDone
	})
}
