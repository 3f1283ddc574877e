package kv

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
)

func TestTTL_AddsGraceToRetention(t *testing.T) {
	t.Parallel()
	type mark struct {
		id    string
		ended time.Time
	}

	now := time.Unix(1_000_000, 0)
	table := store.NewTable("marks", func(m *mark, c *store.Columns) {
		store.Text(c, "id", &m.id)
		c.Key()
		c.Time("ended_at", &m.ended)
	}, store.Index{Name: "ended", By: []string{"ended_at"}})
	table.Expires(store.Expiry{Index: "ended", After: time.Hour})

	row := store.Row{store.S("a"), store.N(now.UnixMicro())}
	if got := ttl(store.Write{Key: table.Of(row), Row: row}, now); got != time.Hour+grace {
		t.Errorf("got %v, want an hour and %v", got, grace)
	}
}
