package nats

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/retrytype"
)

func TestConfig_ReportsEveryInvalidField(t *testing.T) {
	t.Parallel()
	if err := (Config{}).validate(); err != nil {
		t.Errorf("the zero value: got %v, want nil", err)
	}
	err := Config{Stream: "a.b", Subject: "a..b", Partitions: -1, DedupWindow: 1, Visibility: 1, Replicas: 9}.validate()
	for _, want := range []string{"Stream", "Subject", "Partitions", "DedupWindow", "Visibility", "Replicas"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to name %s", err, want)
		}
	}
}

func TestVerifyStream_AcceptsDefault(t *testing.T) {
	t.Parallel()
	want := Config{}.withDefaults().streamConfig()
	if err := verifyStream(want, want); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}

func TestVerifyStream_RejectsUnsafeSetting(t *testing.T) {
	t.Parallel()
	want := Config{}.withDefaults().streamConfig()
	for name, change := range map[string]func(*jetstream.StreamConfig){
		"storage":              func(c *jetstream.StreamConfig) { c.Storage = jetstream.MemoryStorage },
		"persist_mode":         func(c *jetstream.StreamConfig) { c.PersistMode = jetstream.AsyncPersistMode },
		"no_ack":               func(c *jetstream.StreamConfig) { c.NoAck = true },
		"retention":            func(c *jetstream.StreamConfig) { c.Retention = jetstream.WorkQueuePolicy },
		"duplicate_window":     func(c *jetstream.StreamConfig) { c.Duplicates = time.Minute },
		"max_age":              func(c *jetstream.StreamConfig) { c.MaxAge = time.Hour },
		"max_msgs_per_subject": func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 1 },
		"discard":              func(c *jetstream.StreamConfig) { c.MaxBytes, c.Discard = 1<<20, jetstream.DiscardOld },
		"deny_purge":           func(c *jetstream.StreamConfig) { c.DenyPurge = true },
		"mirror":               func(c *jetstream.StreamConfig) { c.Mirror = &jetstream.StreamSource{Name: "x"} },
		"subjects":             func(c *jetstream.StreamConfig) { c.Subjects = []string{"other.*"} },
		"subject_transform":    func(c *jetstream.StreamConfig) { c.SubjectTransform = nil },
		"number of partitions": func(c *jetstream.StreamConfig) {
			c.SubjectTransform = Config{Partitions: 4}.withDefaults().streamConfig().SubjectTransform
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			got := want
			change(&got)
			if err := verifyStream(got, want); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("got %v, want it to name %s", err, name)
			}
		})
	}
}

func TestSendError_ClassifiesOutcome(t *testing.T) {
	t.Parallel()
	api := func(code jetstream.ErrorCode) error {
		return fmt.Errorf("nats: %w", &jetstream.APIError{Code: 400, ErrorCode: code})
	}
	for _, tt := range []struct {
		name    string
		err     error
		outcome retrytype.Outcome
		code    retrytype.Code
	}{
		{"stored", nil, retrytype.Done, ""},
		{"too large for the server", natsgo.ErrMaxPayload, retrytype.NotDone, retrytype.CodePermanent},
		{"too large for the stream", api(jetstream.JSErrCodeStreamMessageExceedsMaximum), retrytype.NotDone, retrytype.CodePermanent},
		{"no responders", jetstream.ErrNoStreamResponse, retrytype.NotDone, retrytype.CodeUnavailable},
		{"not connected", natsgo.ErrReconnectBufExceeded, retrytype.NotDone, retrytype.CodeUnavailable},
		{"disk full", api(codeInsufficientResources), retrytype.NotDone, retrytype.CodeUnavailable},
		{"write failed", api(10077), retrytype.Unknown, retrytype.CodeUnknown},
		{"stream full", fmt.Errorf("nats: %w", &jetstream.APIError{ErrorCode: 10077, Description: "maximum bytes exceeded"}), retrytype.NotDone, retrytype.CodeUnavailable},
		{"timeout", natsgo.ErrTimeout, retrytype.Unknown, retrytype.CodeUnknown},
		{"closed while waiting", natsgo.ErrConnectionClosed, retrytype.Unknown, retrytype.CodeUnknown},
		{"never seen before", errors.New("?"), retrytype.Unknown, retrytype.CodeUnknown},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			err := sendError(tt.err)
			if got := retrytype.OutcomeOf(err); got != tt.outcome {
				t.Errorf("outcome: got %v, want %v", got, tt.outcome)
			}
			if got := retrytype.CodeOf(err); got != tt.code {
				t.Errorf("code: got %q, want %q", got, tt.code)
			}
		})
	}
}
