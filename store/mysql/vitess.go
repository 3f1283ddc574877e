package mysql

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// On a sharded keyspace, vtgate does the routing. A request's statements name its shard key, like the
// application's. Background work selects a shard with USE, and covers every key that is on it.

var (
	errSecondShard = apptx.Aborted("a transaction cannot use two shard keys or write to two shards")
	errNoShardKey  = store.Invalid("mysql: the transaction has no shard key; begin it with retryproof.WithShardKey")
	errOwnTx       = store.Invalid("mysql: Vitess does not report whether a transaction is still open; begin it with Client.Transact")
)

// Shards returns a view of each shard by name, for the client's background work. It is nil unless the
// database is a sharded Vitess keyspace, and follows resharding within 5 seconds.
//
// Shards are experimental: a minor release may redesign or remove them.
func (s *Store) Shards() map[string]store.DB { return *s.db.shards.Load() }

func (d *database) sharded() bool { return d.config.GlobalKeyspace != "" }

// unshared returns a query that sees everything that was committed before it is sent.
//
// By default, vttablet gives a SELECT outside a transaction the result of an identical one that is
// already running. That result may predate a commit that the caller has just made. A directive turns
// this off: https://pkg.go.dev/vitess.io/vitess/go/vt/sqlparser#DirectiveConsolidator
func (d *database) unshared(query string) string {
	rest, isSelect := strings.CutPrefix(query, "SELECT ")
	if !d.settings.vitess || !isSelect {
		return query
	}
	return "SELECT /*vt+ CONSOLIDATOR=disabled */ " + rest
}

// checkKeyspace returns an error unless transactions are atomic and the keyspace is as configured.
func (d *database) checkKeyspace(ctx context.Context) error {
	name := d.settings.schema
	if strings.ContainsAny(name, ":@[/") {
		return unsafeSetup("database "+name+" names a shard or tablet type", "select only a keyspace")
	}

	mode, err := d.query(ctx, "", "SELECT @@transaction_mode")
	if err != nil {
		return err
	}
	if value := mode[0][0]; value != "SINGLE" {
		return unsafeSetup("transaction_mode is "+value+", so a transaction can span shards",
			"start vtgate with --transaction-mode SINGLE, or add transaction_mode='single' to the DSN")
	}

	// Each row begins with a keyspace's name and whether it is sharded.
	keyspaces, err := d.query(ctx, "", "SHOW VSCHEMA KEYSPACES")
	sharded := slices.ContainsFunc(keyspaces, func(row [4]string) bool { return row[0] == name && row[1] == "true" })
	switch {
	case err != nil:
		return err
	case sharded != d.sharded():
		return unsafeSetup("Config.GlobalKeyspace must be set if, and only if, keyspace "+name+" is sharded",
			"it names an unsharded keyspace; in a URL, add globalKeyspace=NAME")
	case sharded:
		return d.loadShards(ctx)
	}
	return nil
}

// loadShards lists the keyspace's shards, and stores for each a copy of d whose statements go only
// to that shard. After an error, the previous list is kept.
func (d *database) loadShards(ctx context.Context) error {
	rows, err := d.query(ctx, "", "SHOW VITESS_SHARDS")
	shards := map[string]store.DB{}
	for _, row := range rows {
		// vtgate lists a shard as "keyspace/shard", while USE takes "keyspace:shard".
		if name, ok := strings.CutPrefix(row[0], d.settings.schema+"/"); ok {
			view := *d
			view.shard = d.settings.schema + ":" + name
			shards[view.shard] = sqltable.Partial(&view, d.config.Tables, d.exists)
		}
	}

	if err != nil || len(shards) == 0 {
		return store.Unavailable(errors.Join(errors.New("vtgate lists no shards"), err))
	}
	d.shards.Store(&shards)
	return nil
}

// followShards reloads the list of shards until ctx is canceled.
func (d *database) followShards(ctx context.Context) {
	for d.sharded() && clock.System().Sleep(ctx, 5*time.Second) == nil {
		_ = d.loadShards(ctx) // After an error, the previous list stays in use.
	}
}

// checkShardKeys returns an error if rows from before the keyspace was sharded have no shard key,
// because retries would not find them. Sharding moves all such rows to the same shard, so it is enough
// to examine a sample of each table on each shard.
//
// A sharded keyspace accepts no new rows without a key. So once the check has passed, that fact is
// stored in the table of identities under the name "sharded", and later calls skip the check.
func (d *database) checkShardKeys(ctx context.Context) error {
	if passed, _ := store.Identity(ctx, d, "sharded"); passed != "" { // After an error, check again.
		return nil
	}

	for shard := range *d.shards.Load() {
		for _, s := range d.config.Tables {
			if t := d.table(s); t.shardKey >= 0 {
				rows, err := d.query(ctx, shard, "SELECT 1 FROM (SELECT shard_key FROM "+t.name+" LIMIT 10000) t WHERE shard_key IS NULL")
				if err != nil || rows != nil {
					return cmp.Or(err, unsafeSetup("table "+t.name+" has rows without a shard key", "fill in shard_key before you shard"))
				}
			}
		}
	}

	_, err := store.Identify(ctx, d, "sharded", "true")
	return err
}

// target returns the Vitess shard that a call's connection must select, given the first rows that the
// call accesses. The result is d.shard, which is empty unless d is a view of one shard. It is also
// empty if the first row is in a table of the global, unsharded keyspace.
func (d *database) target(keys ...store.Key) string {
	if len(keys) > 0 && d.dialect.IsGlobal(keys[0].Table) {
		return ""
	}
	return d.shard
}

// locate reads an update's rows before its transaction begins. It does so only on Vitess, in two cases.
//
// If the update has no shard key, the read searches all shards, and sets e.key to the shard key of the
// first row that it finds. If it finds none, e.key becomes the default shard key.
//
// If the update does not wait for locks, as in a store.Sweep, its rows may be too large to read at
// once. The caller then splits the update. That read must fail here, outside the transaction, because
// vtgate leaks a transaction in which a read has failed.
func (e *executor) locate(ctx context.Context, keys []store.Key) error {
	mayBeTooLarge := e.db.settings.vitess && e.noWait != ""
	shardUnknown := e.db.sharded() && e.db.shard == "" && len(keys) > 0 && core.ShardKey(ctx) == ""
	if !mayBeTooLarge && !shardUnknown {
		return nil
	}

	_, err := e.Read(ctx, store.SortedKeys(keys))
	if e.key == "" {
		e.key = core.DefaultShardKey
	}
	return err
}

// where returns a condition to add to every query of t. On MySQL, it makes the query fail on any
// server but the known primary. On Vitess, it routes the query by the executor's shard key. It is
// "true" if there is no key to route by, or if the connection has already selected a shard.
func (e *executor) where(t *table) string {
	switch {
	case !e.db.settings.vitess:
		return e.db.onPrimary()
	case e.key == "" || t.shardKey < 0 || !e.db.sharded() || e.db.shard != "":
		return "true"
	}

	q := newQuery("`shard_key` = ")
	q.value(store.S(e.key))
	return q.String()
}
