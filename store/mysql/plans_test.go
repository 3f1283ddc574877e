//go:build integration

package mysql_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
)

type plannedRow struct {
	owner   string
	n, rank int
	uses    int
}

var plannedRows = store.NewTable("planned", func(r *plannedRow, c *store.Columns) {
	store.Text(c, "owner", &r.owner)
	store.Int(c, "n", &r.n)
	c.Key()
	store.Int(c, "rank", &r.rank)
	c.Changes()
	store.Int(c, "uses", &r.uses)
}, store.Index{Name: "rank", By: []string{"owner", "rank"}})

// handlerReads returns how many rows the transaction's connection has read so far.
func handlerReads(ctx context.Context, tx *sql.Tx) (total int, _ error) {
	rows, err := tx.QueryContext(ctx, "SHOW SESSION STATUS LIKE 'Handler_read%'")
	if err != nil {
		return 0, err
	}
	defer func() { _ = rows.Close() }()

	for rows.Next() {
		var name string
		var n int
		if err := rows.Scan(&name, &n); err != nil {
			return 0, err
		}
		total += n
	}
	return total, rows.Err()
}

func TestPlans_ReadFewRowsAfterAnEmptyTableWasAnalyzed(t *testing.T) {
	t.Parallel()
	const grown, batch = 3000, 10
	handle := connect(t, newDSN(t))
	s := newStore(t, handle, mysql.Config{Features: keysOnly, Tables: []*store.Schema{plannedRows.Schema}})

	fill := func(n int) {
		must(t, s.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
			for i := 1; i <= n; i++ {
				plannedRows.Insert(tx, &plannedRow{owner: "a", n: i, rank: i})
			}
			return nil
		}}))
	}
	fill(100)
	execute(t, handle, "ALTER TABLE retryproof_planned STATS_AUTO_RECALC = 0",
		"DELETE FROM retryproof_planned", "ANALYZE TABLE retryproof_planned")
	fill(grown)

	owner, late := store.S("a"), store.N(grown-100)
	var keys []store.Key
	for n := range batch {
		keys = append(keys, plannedRows.At(owner, store.N(grown-n)))
	}
	change := func(keys []store.Key, f func(*store.Tx, *plannedRow)) func(context.Context, store.DB) error {
		return func(ctx context.Context, db store.DB) error {
			return db.Update(ctx, store.Op{Reads: keys, Decide: func(tx *store.Tx) error {
				for _, key := range keys {
					f(tx, plannedRows.Get(tx, key.Values()...))
				}
				return nil
			}})
		}
	}
	list := func(index string, after ...store.Value) func(context.Context, store.DB) error {
		return func(ctx context.Context, db store.DB) error {
			l := store.List{Index: index, Prefix: []store.Value{owner}, After: after, Limit: batch}
			rows, err := plannedRows.Rows(ctx, db, l)
			if err == nil && len(rows) != batch {
				return fmt.Errorf("got %d rows, want %d", len(rows), batch)
			}
			return err
		}
	}
	update := func(tx *store.Tx, r *plannedRow) {
		r.uses++
		plannedRows.Put(tx, r)
	}
	remove := func(tx *store.Tx, r *plannedRow) { plannedRows.Delete(tx, owner, store.N(r.n)) }

	for _, step := range []struct {
		name string
		run  func(context.Context, store.DB) error
	}{
		{"list", list("")},
		{"list after a cursor", list("", owner, late)},
		{"list an index", list("rank")},
		{"list an index after a cursor", list("rank", owner, late, late)},
		{"update", change(keys, update)},
		{"delete one", change(keys[:1], remove)},
		{"delete several", change(keys[1:], remove)},
	} {
		tx, err := handle.BeginTx(t.Context(), nil)
		must(t, err)
		before, err := handlerReads(t.Context(), tx)
		must(t, err)
		must(t, step.run(t.Context(), s.Within(tx)))
		after, err := handlerReads(t.Context(), tx)
		must(t, err)
		must(t, tx.Commit())

		if read := after - before; read == 0 || read > grown/10 {
			t.Errorf("%s: the server has read %d rows of %d", step.name, read, grown)
		}
	}
}
