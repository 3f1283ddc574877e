package retrytest_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type clickRow struct {
	group string
	n     int64
}

var clickRows = store.NewTable("clicks", func(r *clickRow, c *store.Columns) {
	store.Text(c, "id", &r.group)
	c.Key()
	c.Changes()
	store.Int(c, "n", &r.n)
})

// clicks is an application whose batch handler changes the rows of its messages' groups.
type clicks struct {
	t  *testing.T
	db store.DB

	// apply changes rows as the handler's SQL would.
	apply func(rows map[string]int64, batch []retryproof.Message) error
}

func (c *clicks) handle(ctx context.Context, db store.DB, batch []retryproof.Message) error {
	return db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
		rows := map[string]int64{}
		for _, m := range batch {
			rows[m.Group] = cmp.Or(clickRows.Get(tx, store.S(m.Group)), &clickRow{}).n
		}
		if err := c.apply(rows, batch); err != nil {
			return err
		}

		for group, n := range rows {
			clickRows.Put(tx, &clickRow{group, n})
		}
		return nil
	}})
}

func (c *clicks) start(p *process) (http.Handler, error) {
	err := p.Client.SubscribeBatch("count", c.handle)

	keys := idempotency.New(p.Client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	return keys.Tx(func(w http.ResponseWriter, r *http.Request, tx store.DB) error {
		w.WriteHeader(http.StatusCreated)
		return p.Client.Publish(r.Context(), tx, retryproof.Event{Type: "clicked"})
	}), err
}

func (c *clicks) count() retrytest.Counts {
	rows, err := clickRows.Rows(context.Background(), c.db, store.List{Limit: 1000})
	must(c.t, err)

	total := retrytest.Counts{"clicks": 0}
	for _, row := range rows {
		total["clicks"] += row.n
	}
	return total
}

func TestRun_ComparesABatchWithSingleMessages(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		apply func(rows map[string]int64, batch []retryproof.Message) error
		fails bool
	}{
		"sums by key": {apply: func(rows map[string]int64, batch []retryproof.Message) error {
			for _, m := range batch {
				rows[m.Group]++
			}
			return nil
		}},
		"sets a flag": {apply: func(rows map[string]int64, batch []retryproof.Message) error {
			for _, m := range batch {
				rows[m.Group] = 1
			}
			return nil
		}},
		"rejects a second message": {apply: func(rows map[string]int64, batch []retryproof.Message) error {
			for _, m := range batch {
				if rows[m.Group]++; rows[m.Group] > 1 {
					return errDown
				}
			}
			return nil
		}},
		"applies one of each group": {fails: true, apply: func(rows map[string]int64, batch []retryproof.Message) error {
			before := maps.Clone(rows)
			for _, m := range batch {
				rows[m.Group] = before[m.Group] + 1
			}
			return nil
		}},
		"applies only the first": {fails: true, apply: func(rows map[string]int64, batch []retryproof.Message) error {
			rows[batch[0].Group] = 1
			return nil
		}},
	} {
		for _, viaRequest := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, request=%v", name, viaRequest), func(t *testing.T) {
				t.Parallel()
				db := memory.New()
				app := &clicks{t: t, db: db, apply: test.apply}
				c := testCase{Start: app.start, Count: app.count, MaxFaults: 1}
				if viaRequest {
					c.Request = func(string) *http.Request { return httptest.NewRequest(http.MethodPost, "/", http.NoBody) }
				} else {
					c.Message = func(string) queue.Message { return queue.Message{} }
				}

				r := &reporter{TB: t}
				synctest.Test(t, func(t *testing.T) { r.TB = t; retrytest.Run(r, db, c) })
				if got := r.report; strings.Contains(got, "in batches") != test.fails || !test.fails && got != "" {
					t.Errorf("got the report %q; want a failure in batches: %v", got, test.fails)
				}
			})
		}
	}
}

func TestEnv_DeliversAWholeBatchFromTheStart(t *testing.T) {
	t.Parallel()
	env := retrytest.New(t, memory.New())
	var sizes []int
	must(t, env.Client.SubscribeBatch("count", func(_ context.Context, _ store.DB, batch []retryproof.Message) error {
		sizes = append(sizes, len(batch))
		return nil
	}))

	env.Send("", queue.Message{Group: "ann"}, queue.Message{Group: "ann"}, queue.Message{Group: "bob"})
	env.Drain()
	if !slices.Equal(sizes, []int{3}) {
		t.Errorf("got batches of %v, want one of 3", sizes)
	}
}
