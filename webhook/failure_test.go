package webhook

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
)

func TestOnFailure_ReceivesTheEventInItsTransaction(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]string{
		http.StatusOK:         "",
		http.StatusGone:       `gone acme order.placed {"n":0}`,
		http.StatusBadGateway: `expired acme order.placed {"n":0}`,
	} {
		inVirtualTime(t, func(t *testing.T, f *fixture) {
			f.giveUpAfter = time.Minute
			f.respond = func(*http.Request) (int, http.Header) { return status, nil }

			var webhooks *publisher
			var got string
			f.onFailure = func(ctx context.Context, e retryproof.Event, failure *retryproof.Failure) error {
				return webhooks.client.AfterCommit(ctx, func(context.Context) {
					f.mu.Lock()
					defer f.mu.Unlock()
					got += fmt.Sprintf("%s %s %s %s", failure.Code, e.Group, e.Type, e.Body)
				})
			}
			started := f.start()
			webhooks = started.core.(*publisher)
			f.publish(started, "acme", 1)
			pass(t.Context(), 2*time.Minute)

			f.mu.Lock()
			defer f.mu.Unlock()
			if got != want {
				t.Errorf("status %d: got %q, want %q", status, got, want)
			}
		})
	}
}
