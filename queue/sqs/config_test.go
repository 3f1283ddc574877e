package sqs

import (
	"strings"
	"testing"
	"time"
)

func TestConfig_ReportsEveryInvalidField(t *testing.T) {
	t.Parallel()
	if err := (Config{}).validate(); err != nil {
		t.Errorf("the zero value: got %v, want nil", err)
	}
	err := Config{Name: "a b", Visibility: time.Millisecond}.validate()
	for _, want := range []string{"Name", "Visibility"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to name %s", err, want)
		}
	}
}

func TestVerify_RejectsUnsafeQueue(t *testing.T) {
	t.Parallel()
	right := func() map[string]string {
		return map[string]string{"FifoQueue": "true", "MessageRetentionPeriod": "345600", "DelaySeconds": "0", "DeduplicationScope": "messageGroup",
			"FifoThroughputLimit": "perMessageGroupId", "RedrivePolicy": `{"deadLetterTargetArn":"x","maxReceiveCount":100}`}
	}
	if err := verify(right()); err != nil {
		t.Errorf("got %v, want nil", err)
	}
	for name, value := range map[string]string{"FifoQueue": "", "MessageRetentionPeriod": "3600", "DelaySeconds": "1", "DeduplicationScope": "queue",
		"RedrivePolicy": `{"maxReceiveCount": "5"}`} {
		has := right()
		has[name] = value
		if err := verify(has); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("got %v, want it to name %s", err, name)
		}
	}
}
