package retryproof_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
)

// A key that lacks a part of a message's identity silently merges different messages.
func TestTables_MessageKeysHoldTheWholeIdentity(t *testing.T) {
	t.Parallel()
	want := map[string]string{
		"outbox_events":           "service slot group_key seq event_id",
		"outbox_slots":            "service slot",
		"outbox_dead_letters":     "service id",
		"queue_messages":          "subscription slot group_key seq event_id",
		"queue_subscriptions":     "service",
		"inbox":                   "consumer source event_id type",
		"inbox_attempts":          "digest",
		"inbox_dead_letters":      "service subscription digest",
		"inbox_dead_letter_parts": "digest n",
		"notifications":           "event_id channel source consumer",
	}

	for _, table := range slices.Concat(retryproof.Tables(), notify.Tables()) {
		var key []string
		for _, c := range table.Columns[:table.Key] {
			key = append(key, c.Name)
		}

		prefix, _, _ := strings.Cut(table.Name, "_")
		if slices.Contains([]string{"outbox", "queue", "inbox", "notifications"}, prefix) {
			equal(t, "key of "+table.Name, strings.Join(key, " "), want[table.Name])
			delete(want, table.Name)
		}
	}
	equal(t, "missing tables", len(want), 0)
}
