package scheduler

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type task struct {
	id string
	Item
}

// newTaskQueue returns a queue, and the rows of n tasks that are due in it.
func newTaskQueue(n int, now time.Time) (*Queue[task], []store.Row) {
	table := &Table[task]{
		Table: store.NewTable("tasks", func(t *task, c *store.Columns) {
			store.Text(c, "id", &t.id)
			c.Key()
			c.Changes()
			t.Columns(c)
		}),
		Describe: func(t *task) (*Item, Work) { return &t.Item, Work{Service: "shop", Queue: "mail"} },
	}
	q := &Queue[task]{Table: table, Name: "mail"}
	q.init(&Scheduler{DB: memory.New(), Service: "shop"})

	rows := make([]store.Row, n)
	for i := range rows {
		t := &task{id: fmt.Sprintf("op_%026d", i), Item: Item{NextAt: now}}
		table.setIndexColumns(t, now)
		rows[i] = table.Encode(t)
	}
	return q, rows
}

func TestCollect_OmitsRowsOfEarlierPages(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e9, 0)
	q, rows := newTaskQueue(6, now)

	var found sample
	for _, page := range [][]store.Row{rows[:2], rows[1:4], rows} {
		q.collect(&found, page, now)
	}
	if len(found.candidates) != len(rows) {
		t.Errorf("got %d candidates, want %d", len(found.candidates), len(rows))
	}
}

// During an outage, a scan reads long pages.
func BenchmarkCollect(b *testing.B) {
	now := time.Unix(1e9, 0)
	for _, size := range []int{pageSize, probeDepth} {
		b.Run(fmt.Sprint(maxPages, " pages of ", size), func(b *testing.B) {
			q, rows := newTaskQueue(maxPages*size, now)
			for b.Loop() {
				var found sample
				for page := range slices.Chunk(rows, size) {
					q.collect(&found, page, now)
				}
			}
		})
	}
}
