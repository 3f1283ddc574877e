package valkey

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/kv"
)

// get implements kv.DB.Get with one MGET.
func (db *DB) get(ctx context.Context, names []string) ([]string, error) {
	var replies []any
	err := db.call(func() (err error) {
		replies, err = db.client.MGet(ctx, names...).Result()
		return err
	})
	if err != nil {
		return nil, store.Unavailable(err)
	}

	values := make([]string, len(names))
	for i := range values {
		values[i], _ = replies[i].(string) // An absent key is nil, and becomes "".
	}
	return values, nil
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

// swap implements kv.DB.Swap with one Lua script.
//
// It applies the changes only if every key still has its old value. Otherwise the script returns 0,
// and swap returns store.ErrRaced.
func (db *DB) swap(ctx context.Context, changes []kv.Change) error {
	if err := ctx.Err(); err != nil {
		return store.Unavailable(err)
	}

	var names []string
	var args []any
	for _, c := range changes {
		names = append(names, c.Name)
		args = append(args, c.Old, c.New, c.TTL.Milliseconds())
	}

	var done int
	err := db.call(func() (err error) {
		done, err = compareAndSet.Run(ctx, db.client, names, args...).Int()
		return err
	})
	if err == nil && done == 0 {
		return store.ErrRaced
	}
	return err
}
