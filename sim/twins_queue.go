package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// What teams take a queue's dedup for. Three of the twins have a worker that knows a
// message when it is delivered again, and leave it to the queue that an event is one
// message. On a queue that never forgets an id, that worker harms nobody.

// trustsTheQueue is such a worker: its inbox marks a message by when the queue took it.
func trustsTheQueue(l *Life) {
	marksMessages(l, func(m *queue.Delivery) string { return fmt.Sprintf("%s:%d", m.ID, m.SentAt.UnixMicro()) })
}

// onQueue lets the world have an SQS FIFO queue that differs in something.
func onQueue(change func(*queue.Features)) func(*Plan) {
	return func(p *Plan) {
		f := queuememory.SQSFIFO()
		change(&f)
		p.Queue, p.Log, p.Regions = queuememory.Config{Features: &f}, nil, nil // each Region has a queue
	}
}

// regrouped sends in groups of its own.
type regrouped struct {
	queue.Queue
	by string
}

func (r regrouped) Send(ctx context.Context, m queue.Message) error {
	m.Group += r.by
	return r.Queue.Send(ctx, m)
}

// plainBodies keeps the ids out of the bodies of messages.
type plainBodies struct{ queue.Queue }

func (b plainBodies) Send(ctx context.Context, m queue.Message) error {
	var says struct {
		Caller     string `json:"caller"`
		MerchantID string `json:"merchant_id"`
		Amount     int64  `json:"amount"`
	}
	if err := json.Unmarshal(m.Body, &says); err != nil {
		return err
	}
	attributes := string(m.Body)
	m.Body = fmt.Appendf(nil, "%s: %s pays %s %d", m.Type, says.Caller, says.MerchantID, says.Amount)
	m.Type += "\n" + attributes
	return b.Queue.Send(ctx, m)
}

func (b plainBodies) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	got, err := b.Queue.Receive(ctx, limit)
	for i := range got {
		kind, attributes, _ := strings.Cut(got[i].Type, "\n")
		got[i].Type, got[i].Body = kind, []byte(attributes)
	}
	return got, err
}
