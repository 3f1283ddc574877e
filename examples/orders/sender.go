package orders

import (
	"bytes"
	"context"
	"fmt"
	"net/http"

	"github.com/retryproof/retryproof/queue"
)

// WebhookSender posts events to a URL. A service that only publishes can use it as its
// retryproof.Config.Queue. The receiver deduplicates by the Idempotency-Key header.
type WebhookSender struct{ URL string }

// Send posts one event. After an error, the relay sends it again with the same ID.
func (s WebhookSender) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return s.sendOne(ctx, m) })
}

func (s WebhookSender) sendOne(ctx context.Context, m queue.Message) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL, bytes.NewReader(m.Body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", m.ID)
	request.Header.Set("Event-Type", m.Type)

	// Redirects are not followed: the 200 of a login page is not an acknowledgement.
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()

	if response.StatusCode >= http.StatusMultipleChoices || response.StatusCode == http.StatusAccepted {
		return fmt.Errorf("webhook returned %s", response.Status)
	}
	return nil
}
