package etcd

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/kv"
)

// get implements kv.DB.Get with one etcd transaction.
func (c *cluster) get(ctx context.Context, names []string) ([]string, error) {
	request := make([]clientv3.Op, len(names))
	for i, name := range names {
		request[i] = clientv3.OpGet(name)
	}

	var response *clientv3.TxnResponse
	err := c.read(ctx, func(ctx context.Context, client *clientv3.Client) (err error) {
		response, err = client.Txn(ctx).Then(request...).Commit()
		return err
	})
	if err != nil {
		return nil, err
	}

	values := make([]string, len(names))
	for i := range values {
		if got := response.Responses[i].GetResponseRange().Kvs; len(got) > 0 {
			values[i] = string(got[0].Value)
		}
	}
	return values, nil
}

// maxBytes is etcd's default --max-request-bytes, 1.5 MiB, minus room for keys.
const maxBytes = 3<<19 - 16<<10

// swap implements kv.DB.Swap with one etcd transaction.
//
// It applies the changes only if every key still has its old value, and otherwise returns
// store.ErrRaced. An empty value means that the key is absent.
func (c *cluster) swap(ctx context.Context, changes []kv.Change) error {
	size := 0
	var conditions []clientv3.Cmp
	var writes []clientv3.Op
	for _, change := range changes {
		condition := clientv3.Compare(clientv3.Value(change.Name), "=", change.Old)
		if change.Old == "" {
			condition = clientv3.Compare(clientv3.CreateRevision(change.Name), "=", 0)
		}
		size += len(change.Old)
		conditions = append(conditions, condition)

		switch {
		case change.ReadOnly:
		case change.New == "":
			writes = append(writes, clientv3.OpDelete(change.Name))
		default:
			lease, err := c.leaseFor(ctx, change.TTL)
			if err != nil {
				return err
			}
			size += len(change.New)
			writes = append(writes, clientv3.OpPut(change.Name, change.New, clientv3.WithLease(lease)))
		}
	}
	if size > maxBytes {
		return store.TooLarge("etcd: the transaction exceeds the 1.5 MiB request limit")
	}

	done := false
	err := c.call(ctx, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Txn(ctx).If(conditions...).Then(writes...).Commit()
		done = err == nil && response.Succeeded
		return err
	})
	if err == nil && !done {
		return store.ErrRaced
	}
	return err
}
