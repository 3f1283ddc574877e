package valkey

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/kv"
)

// Update implements [store.DB]: it applies op's writes with one Lua script, on the condition that
// the rows it read are unchanged.
func (db *DB) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &db.Instance, op, func(context.Context) (store.Session, error) {
		return &session{db: db, found: map[store.Key]string{}}, nil
	})
}

// Read implements [store.DB]: it reads all keys with one MGET.
func (db *DB) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) {
		return (&session{db: db}).Read(ctx, keys)
	})
}

// List always fails with CodeInvalid, because Valkey keys are unordered.
func (db *DB) List(context.Context, store.List) ([]store.Row, error) {
	return nil, store.Invalid("valkey: List is not supported; use a store such as PostgreSQL for tables that you list")
}

// session is one attempt at an update. It records the values that it reads and makes its write
// conditional on them being unchanged.
type session struct {
	db    *DB
	found map[store.Key]string
}

func (s *session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = s.db.prefix + kv.Key(k)
	}
	var values []any
	err := s.db.call(func() (err error) {
		values, err = s.db.client.MGet(ctx, names...).Result()
		return err
	})
	if err != nil {
		return nil, store.Unavailable(err)
	}
	rows := make([]store.Row, len(keys))
	for i, k := range keys {
		text, _ := values[i].(string)
		if rows[i], err = kv.Decode(k.Table, text); err != nil {
			s.db.onError(err) // Treat the row as evicted, so that the next write replaces it.
		}
		if s.found != nil {
			s.found[k] = text
		}
	}
	return rows, nil
}

// compareAndSet is a Lua script that atomically compares and sets several keys. Each key has three
// arguments: the old value, the new value ("" means absent), and the TTL in milliseconds (0 means
// none).
var compareAndSet = redis.NewScript(`
for i, key in ipairs(KEYS) do
	if (redis.call('GET', key) or '') ~= ARGV[3*i-2] then return 0 end
end
for i, key in ipairs(KEYS) do
	local text, life = ARGV[3*i-1], ARGV[3*i]
	if text == ARGV[3*i-2] then -- only read
	elseif text == '' then
		redis.call('DEL', key)
	elseif life == '0' then
		redis.call('SET', key, text)
	else
		redis.call('SET', key, text, 'PX', life)
	end
end
return 1`)

func (s *session) Write(ctx context.Context, writes []store.Write) error {
	var names []string
	var args []any
	for _, w := range writes {
		if w.Add {
			return store.Invalid("valkey: counter columns (Columns.Sums) are not supported; " +
				"use a store such as PostgreSQL for tables that have them")
		}
		names = append(names, s.db.prefix+kv.Key(w.Key))
		args = append(args, s.found[w.Key], kv.Encode(w.Key.Table, w.Row), kv.TTL(w, clock.System().Now()).Milliseconds())
		delete(s.found, w.Key)
	}
	for k, text := range s.found { // order: they are conditions, and all must hold
		names = append(names, s.db.prefix+kv.Key(k))
		args = append(args, text, text, 0)
	}
	if err := ctx.Err(); err != nil {
		return store.Unavailable(err)
	}
	var done int
	err := s.db.call(func() (err error) {
		done, err = compareAndSet.Run(ctx, s.db.client, names, args...).Int()
		return err
	})
	if err == nil && done == 0 {
		return store.ErrRaced
	}
	return err
}

func (s *session) Abort(context.Context) {}
