package etcd

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/kv"
)

// Update implements [store.DB]: it commits op's writes in one etcd transaction, on the condition
// that the rows it read are unchanged.
func (c *cluster) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &c.Instance, op, func(context.Context) (store.Session, error) {
		return c.session(), nil
	})
}

// Read implements [store.DB]: it reads all keys in one etcd transaction.
func (c *cluster) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) { return c.session().Read(ctx, keys) })
}

// List always fails, because the key encoding does not preserve order.
func (c *cluster) List(context.Context, store.List) ([]store.Row, error) {
	return nil, store.Invalid("etcd: List is not supported; use a store such as PostgreSQL for tables that you list")
}

// writeSpeculative commits writes without reading first, on the condition that each row still
// equals its Write.Old. This halves the round trips needed to claim an idempotency key.
func (c *cluster) writeSpeculative(ctx context.Context, writes []store.Write) error {
	s := c.session()
	for _, w := range writes {
		s.found[w.Key] = kv.Encode(w.Key.Table, w.Old)
	}
	return s.Write(ctx, writes)
}

// session implements store.Session for one attempt at an update. It records the values that it
// reads and makes its write conditional on them being unchanged.
type session struct {
	*cluster
	found map[store.Key]string
}

func (c *cluster) session() *session { return &session{c, map[store.Key]string{}} }

func (s *session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	request := make([]clientv3.Op, len(keys))
	for i, k := range keys {
		request[i] = clientv3.OpGet(s.prefix + kv.Key(k))
	}
	var response *clientv3.TxnResponse
	err := s.read(ctx, func(ctx context.Context, c *clientv3.Client) (err error) {
		response, err = c.Txn(ctx).Then(request...).Commit()
		return err
	})
	if err != nil {
		return nil, err
	}
	rows := make([]store.Row, len(keys))
	for i, k := range keys {
		text := ""
		if got := response.Responses[i].GetResponseRange().Kvs; len(got) > 0 {
			text = string(got[0].Value)
		}
		if rows[i], err = kv.Decode(k.Table, text); err != nil {
			return nil, err
		}
		s.found[k] = text
	}
	return rows, nil
}

// maxBytes is etcd's default --max-request-bytes, 1.5 MiB, minus room for keys.
const maxBytes = 3<<19 - 16<<10

func (s *session) Write(ctx context.Context, writes []store.Write) error {
	size := 0
	var conditions []clientv3.Cmp
	var puts []clientv3.Op
	for _, w := range writes {
		if w.Add {
			return store.Invalid("etcd: counter columns (Columns.Sums) are not supported; " +
				"use a store such as PostgreSQL for tables that have them")
		}
		name := s.prefix + kv.Key(w.Key)
		if _, read := s.found[w.Key]; !read {
			s.found[w.Key] = "" // Assume that the row is absent. If it exists, the next attempt reads it.
		}
		if w.Row == nil {
			puts = append(puts, clientv3.OpDelete(name))
			continue
		}
		lease, err := s.leaseFor(ctx, kv.TTL(w, clock.System().Now()))
		if err != nil {
			return err
		}
		text := kv.Encode(w.Key.Table, w.Row)
		size += len(text)
		puts = append(puts, clientv3.OpPut(name, text, clientv3.WithLease(lease)))
	}
	for k, text := range s.found { // order: all must hold
		condition := clientv3.Compare(clientv3.Value(s.prefix+kv.Key(k)), "=", text)
		if text == "" {
			condition = clientv3.Compare(clientv3.CreateRevision(s.prefix+kv.Key(k)), "=", 0)
		}
		size += len(text)
		conditions = append(conditions, condition)
	}
	if size > maxBytes {
		return store.TooLarge("etcd: the transaction exceeds the 1.5 MiB request limit")
	}
	done := false
	err := s.call(ctx, func(ctx context.Context, c *clientv3.Client) error {
		response, err := c.Txn(ctx).If(conditions...).Then(puts...).Commit()
		done = err == nil && response.Succeeded
		return err
	})
	if err == nil && !done {
		return store.ErrRaced
	}
	return err
}

func (*session) Abort(context.Context) {}
