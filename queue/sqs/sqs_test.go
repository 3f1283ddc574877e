package sqs_test

import (
	"context"
	"crypto/md5"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/queuetest"
	"github.com/retryproof/retryproof/queue/sqs"
)

func clientOf(endpoint string) *sdk.Client {
	return sdk.New(sdk.Options{Region: "eu-central-1", BaseEndpoint: &endpoint, Credentials: credentials.NewStaticCredentialsProvider("test", "test", "")})
}

var queues atomic.Int64

func queueName() string { return fmt.Sprintf("test-%x-%d", os.Getpid(), queues.Add(1)) }

func TestSuite(t *testing.T) {
	t.Parallel()
	t.Run("queue=sqs", suite)
}

func suite(t *testing.T) {
	t.Parallel()
	endpoint := testservice.SQS(t)
	traits := queuetest.Traits{Slack: 200 * time.Millisecond, Patience: 20 * time.Second, Settle: 100 * time.Millisecond, SizeSlack: 1 << 20}
	queuetest.Run(t, traits, func(t testing.TB, w queuetest.Windows) queuetest.Driver {
		config := sqs.Config{Queue: queueName(), Visibility: w.Visibility, MaxWait: -1, OneAtATime: true}
		open := func(t testing.TB) queue.Queue {
			q, err := sqs.New(t.Context(), clientOf(endpoint), config)
			if err != nil {
				t.Fatal(err)
			}
			return q
		}
		return queuetest.Driver{Queue: open(t), Reopen: open}
	})
}

func TestMessagesOfAGroupComeTogetherInTheirOrder(t *testing.T) {
	t.Parallel()
	q, err := sqs.New(t.Context(), clientOf(testservice.SQS(t)), sqs.Config{Queue: queueName()})
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"1", "2", "3"} {
		if err := q.Send(t.Context(), queue.Message{ID: id, Group: "m1", Body: []byte("{}")}); err != nil {
			t.Fatal(err)
		}
	}
	got := ""
	all, err := q.Receive(t.Context(), 10)
	for _, d := range all {
		done, err := q.Ack(t.Context(), d)
		got += fmt.Sprint(d.ID, " ", done, err, " ")
	}
	if want := "1 true <nil> 2 true <nil> 3 true <nil> "; got != want || err != nil {
		t.Errorf("got %q and error %v, want %q", got, err, want)
	}
}

// picky answers for each message what its body says, once open is closed.
type picky struct {
	largest atomic.Int64
	open    chan struct{}
}

func (p *picky) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, operation, _ := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	response := map[string]any{"QueueUrl": "http://" + r.Host + "/q", "Attributes": map[string]string{"FifoQueue": "true"}}
	if operation == "SendMessageBatch" {
		var asked struct {
			Entries []struct{ Id, MessageBody string }
		}
		_ = json.NewDecoder(r.Body).Decode(&asked)
		p.largest.Store(max(p.largest.Load(), int64(len(asked.Entries))))
		<-p.open
		successful, failed := []any{}, []any{}
		for _, e := range asked.Entries {
			sum := md5.Sum([]byte(e.MessageBody))
			switch e.MessageBody {
			case "taken":
				successful = append(successful, map[string]any{"Id": e.Id, "MessageId": "1", "MD5OfMessageBody": hex.EncodeToString(sum[:])})
			case "left out":
			default:
				failed = append(failed, map[string]any{"Id": e.Id, "Code": e.MessageBody, "SenderFault": e.MessageBody != "InternalError"})
			}
		}
		response = map[string]any{"Successful": successful, "Failed": failed}
	}
	w.Header().Set("Content-Type", "application/x-amz-json-1.0")
	_ = json.NewEncoder(w).Encode(response)
}

func TestEachMessageOfABatchHasItsOwnVerdict(t *testing.T) {
	t.Parallel()
	p := &picky{open: make(chan struct{})}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	q, err := sqs.New(t.Context(), clientOf(server.URL), sqs.Config{})
	if err != nil {
		t.Fatal(err)
	}
	verdicts := map[string]string{"taken": "done ", "left out": "unknown unknown", "InternalError": "unknown unknown",
		"InvalidMessageContents": "not done permanent", "KmsThrottled": "not done unavailable"}
	var wg, asking sync.WaitGroup
	asking.Add(10 * len(verdicts))
	for body, want := range verdicts {
		for i := range 10 {
			wg.Go(func() {
				asking.Done()
				err := q.Send(t.Context(), queue.Message{ID: fmt.Sprint(body, i), Group: "g", Body: []byte(body)})
				if got := fmt.Sprint(retryproof.OutcomeOf(err), " ", retryproof.CodeOf(err)); got != want {
					t.Errorf("%s: got %q (%v), want %q", body, got, err, want)
				}
			})
		}
	}
	asking.Wait()
	close(p.open)
	wg.Wait()
	if got := p.largest.Load(); got < 2 || got > 10 {
		t.Errorf("got at most %d messages in a request, want 2 to 10", got)
	}
}

func TestSendWithoutAServerIsNotDone(t *testing.T) {
	t.Parallel()
	p := &picky{open: make(chan struct{})}
	close(p.open)
	server := httptest.NewServer(p)
	q, err := sqs.New(t.Context(), clientOf(server.URL), sqs.Config{})
	if err != nil {
		t.Fatal(err)
	}
	server.Close()
	_ = q.Send(t.Context(), queue.Message{ID: "0", Group: "g"}) // finds that the old connection is closed
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, ctx := range []context.Context{t.Context(), ended} {
		if err := q.Send(ctx, queue.Message{ID: "1", Group: "g"}); retryproof.OutcomeOf(err) != retryproof.NotDone || retryproof.CodeOf(err) != retryproof.CodeUnavailable {
			t.Errorf("got %v, want it not done", err)
		}
	}
}
