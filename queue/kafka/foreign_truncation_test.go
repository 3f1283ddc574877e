package kafka_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestForeign_ReportsATruncationBeforeItsFirstRecord(t *testing.T) {
	t.Parallel()
	url, broker := fake(t)
	o := newTheirs(t, url, 1, nil)
	o.add(0, "skipped")
	o.commit(9)

	// The log ends at the committed offset, until the first fetch.
	var fetched atomic.Bool
	broker.ControlKey(kmsg.Fetch.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		fetched.Store(true)
		return nil, nil, false
	})
	broker.ControlKey(kmsg.ListOffsets.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		broker.KeepControl()
		const end = -1
		if fetched.Load() || r.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp != end {
			return nil, nil, false
		}
		response := r.ResponseKind().(*kmsg.ListOffsetsResponse)
		response.Topics = []kmsg.ListOffsetsResponseTopic{
			{Topic: o.topic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 9}}},
		}
		return response, nil, true
	})

	q := openForeign(t, url, o.reader(longAgo))
	var bodies []string
	losses, added := 0, 0
	until(t, "two records", func() bool {
		batch, _ := q.Receive(t.Context(), "test/credit", 100, time.Second)
		for _, d := range batch {
			if d.Loss != "" {
				losses++
			} else {
				bodies = append(bodies, string(d.Body))
			}
			ack(t, q, d, true)
		}
		if fetched.Load() && added < 7 {
			added++
			o.add(0, "later")
		}
		return len(bodies) >= 2
	})
	if losses != 1 {
		t.Errorf("got the records %q and %d losses, want one loss", bodies, losses)
	}
}
