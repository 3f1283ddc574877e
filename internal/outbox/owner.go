package outbox

import (
	"context"
	"strings"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// Owner returns the name under which a topic's events, leases, dead letters and subscriptions are
// stored. The default topic has the empty name. A service's name cannot contain a slash, so no two
// topics share an owner, and a release that lacks a topic never reads its rows.
func Owner(service, topic string) string {
	if topic == "" {
		return service
	}
	return service + "/" + topic
}

// serviceOf returns the service of an [Owner], without its Region.
func serviceOf(owner string) string {
	service, _, _ := strings.Cut(owner, "/")
	return core.WithoutRegion(service)
}

// topicOf returns the topic of an [Owner].
func topicOf(owner string) string {
	_, topic, _ := strings.Cut(owner, "/")
	return topic
}

// TopicsWithEvents returns the sorted names of the service's named topics that have unsent events.
// It also finds the topics that no release defines any more. If there are none, it costs one query.
func TopicsWithEvents(ctx context.Context, db store.DB, service string) ([]string, error) {
	return topicsIn(ctx, db, events.Schema, service)
}

// TopicsWithDeadLetters is like [TopicsWithEvents] for dead letters.
func TopicsWithDeadLetters(ctx context.Context, db store.DB, service string) ([]string, error) {
	return topicsIn(ctx, db, deadLetters.Schema, service)
}

// topicsIn reads one row of each of the service's named topics in a table whose key begins with an
// [Owner], and returns their names.
func topicsIn(ctx context.Context, db store.DB, table *store.Schema, service string) ([]string, error) {
	if core.Shards(db) != nil { // it has no named topics, and the query would need every shard
		return nil, nil
	}

	var names []string
	prefix := service + "/"
	for after := prefix; ; {
		rows, err := db.List(ctx, store.List{Table: table, After: []store.Value{store.S(after)}, Limit: 1, MaxBlob: 1})
		if err != nil || len(rows) == 0 {
			return names, err
		}

		after = rows[0][0].Text
		name, ours := strings.CutPrefix(after, prefix)
		if !ours {
			return names, nil
		}
		names = append(names, name)
	}
}

// HasEvents reports whether any topic of a service has unsent events, including dead letters.
func HasEvents(ctx context.Context, db store.DB, service string) (bool, error) {
	for _, table := range []*store.Schema{events.Schema, deadLetters.Schema} {
		rows, err := db.List(ctx, store.List{Table: table, Prefix: []store.Value{store.S(service)}, Limit: 1})
		if err != nil || len(rows) > 0 {
			return len(rows) > 0, err
		}

		named, err := topicsIn(ctx, db, table, service)
		if err != nil || len(named) > 0 {
			return len(named) > 0, err
		}
	}
	return false, nil
}
