//go:build integration

package mysql_test

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
)

// sharedResults returns how many queries the tablets have given the result of an identical query that
// was already running.
func (k *keyspace) sharedResults() (total int) {
	for _, tablet := range k.tablets() {
		response, err := http.Get("http://" + vitess(k.t, "address", tablet) + "/debug/vars")
		must(k.t, err)

		var vars struct {
			Waits struct {
				Histograms map[string]struct{ Count int }
			}
		}
		must(k.t, json.NewDecoder(response.Body).Decode(&vars), response.Body.Close())
		total += vars.Waits.Histograms["Consolidations"].Count
	}
	return total
}

// A query that was already running may have taken its snapshot before the reader's latest commit.
func TestVitess_ReadsShareNoResults(t *testing.T) { //nolint:paralleltest // see vitess_fixture_test.go
	type note struct{ id, shardKey string }
	notes := store.NewTable("notes", func(n *note, c *store.Columns) {
		store.Text(c, "id", &n.id)
		c.Key()
		c.ShardKey(&n.shardKey)
	})

	k := newKeyspace(t, twoShards)
	config := mysql.Config{Features: []store.Feature{}, Tables: []*store.Schema{notes.Schema}, GlobalKeyspace: k.global}
	vschema, _ := k.generate(config)
	k.declare(vschema)
	s := newStore(t, k.db, config)

	find := func(ctx context.Context, db store.DB) error {
		_, err := notes.Find(ctx, db, store.S("a"))
		return err
	}
	list := func(ctx context.Context, db store.DB) error {
		_, err := notes.Rows(ctx, db, store.List{Limit: 10})
		return err
	}
	ctx, shard := retryproof.WithShardKey(t.Context(), "ann"), s.Shards()[k.name+":"+twoShards[0]]
	reads := map[string]func() error{
		"row of a tenant":      func() error { return find(ctx, s) },
		"row on one shard":     func() error { return find(t.Context(), shard) },
		"list of every shard":  func() error { return list(t.Context(), s) },
		"list of one shard":    func() error { return list(t.Context(), shard) },
		"catalog of the store": func() error { _, err := s.Tables(ctx); return err },
	}

	for name, read := range reads {
		before := k.sharedResults()
		var readers sync.WaitGroup
		for range 16 {
			readers.Go(func() {
				for range 20 {
					if err := read(); err != nil {
						t.Errorf("%s: %v", name, err)
					}
				}
			})
		}
		readers.Wait()

		if shared := k.sharedResults() - before; shared != 0 {
			t.Errorf("%s: %d reads got the result of an earlier one", name, shared)
		}
	}
}
