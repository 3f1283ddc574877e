package kv

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
)

func TestTTL_OptInRowsNeverExpire(t *testing.T) {
	t.Parallel()
	type mark struct {
		id    string
		ended time.Time
	}

	now := time.Unix(1_000_000, 0)
	for optIn, want := range map[bool]time.Duration{false: time.Hour + grace, true: 0} {
		table := store.NewTable("marks", func(m *mark, c *store.Columns) {
			store.Text(c, "id", &m.id)
			c.Key()
			c.Time("ended_at", &m.ended)
		}, store.Index{Name: "ended", By: []string{"ended_at"}})
		table.Expires(store.Expiry{Index: "ended", After: time.Hour, OptIn: optIn})

		row := store.Row{store.S("a"), store.N(now.UnixMicro())}
		if got := TTL(store.Write{Key: table.Of(row), Row: row}, now); got != want {
			t.Errorf("OptIn %v: got %v, want %v", optIn, got, want)
		}
	}
}
