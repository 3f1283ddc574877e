package retryproof_test

// These tests check that one service, message or outage does not harm another.

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof"
)

func TestPrune_KeepsInboxOfOtherService(t *testing.T) {
	t.Parallel()
	s := newSubscriber(t, nil) // keeps IDs for 30 days
	other := s.replica(asOtherService, func(c *retryproof.Config) { c.InboxRetention = time.Hour })
	s.send("a", "")
	s.consume(1)

	s.clock.Advance(2 * time.Hour)
	_, err := other.step("prune")
	s.must(err)

	s.send("a", "")
	s.consume(1)
	s.wantBalance("ann", 1)
}
