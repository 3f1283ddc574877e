package recipes_test

import (
	"database/sql"
	"fmt"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/recipes"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytest"
)

func click(account string) queue.Message {
	return queue.Message{Type: "ad.clicked", Body: fmt.Appendf(nil, `{"account": %q, "cents": 3}`, account)}
}

func TestDebitClicks_SumsABatchAroundAMalformedClick(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, db database, env *testEnv) {
		check(t, recipes.SubscribeToClicks(env.Client))
		for i := range 500 {
			m := click([]string{"bob", "ann", "ann", "ann", "ann"}[i%5])
			if i == 333 {
				m.Body = []byte("{")
			}
			env.Send("", m)
		}
		env.Drain()

		equal(t, "ann", query[int](t, db, "SELECT cents FROM spend WHERE account = 'ann'"), 399*3)
		equal(t, "bob", query[int](t, db, "SELECT cents FROM spend WHERE account = 'bob'"), 100*3)
		letters, err := admin.New(env.Client).DeadLetters(t.Context(), admin.Filter{})
		check(t, err)
		equal(t, "dead letters", len(letters.Items), 1)
	})
}

func TestDebitClicks_SurvivesFaults(t *testing.T) {
	t.Parallel()
	db := newSQLite(t)
	underFaults(t, db, retrytest.Case[*sql.Tx]{
		Start:   func(p *process) (http.Handler, error) { return nil, recipes.SubscribeToClicks(p.Client) },
		Message: func(string) queue.Message { return click("ann") },
		Count: func() retrytest.Counts {
			return retrytest.Counts{"cents": query[int64](t, db, "SELECT coalesce(sum(cents), 0) FROM spend")}
		},
		Want: retrytest.Counts{"cents": 3},
	})
}
