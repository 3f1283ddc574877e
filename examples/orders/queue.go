package orders

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"net/http"
	"strings"

	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/nats"
)

// Queue is where QUEUE says that events go. All that it takes is a method Send.
func Queue(ctx context.Context) outbox.Publisher {
	switch to := Setting("QUEUE", "log"); {
	case strings.HasPrefix(to, "http"):
		return Webhook(to)
	case strings.HasPrefix(to, "nats"):
		return NATS(ctx, to)
	}
	return Log{}
}

// NATS is a queue on a server. STREAM names it, for services that share the server.
func NATS(ctx context.Context, url string) *nats.Queue {
	name := Setting("STREAM", "orders")
	q, err := nats.Dial(ctx, url, nats.Config{Stream: name, Subject: name})
	Must(err)
	return q
}

// Log writes events to the log.
type Log struct{}

// Send implements outbox.Publisher.
func (Log) Send(_ context.Context, m queue.Message) error {
	log.Printf("event %s %s: %s", m.ID, m.Type, m.Body)
	return nil
}

// Webhook posts events to a URL. An event may be sent again, and always with the same key: a receiver
// that has this module, too, handles it under keys.Tx.
type Webhook string

// Send implements outbox.Publisher. After an error the event is sent again.
func (url Webhook) Send(ctx context.Context, m queue.Message) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, string(url), bytes.NewReader(m.Body))
	if err != nil {
		return err
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Idempotency-Key", m.ID)
	r.Header.Set("Event-Type", m.Type)
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.StatusCode > 299 || answer.StatusCode == http.StatusAccepted {
		return fmt.Errorf("the webhook answered %s", answer.Status)
	}
	return nil
}
