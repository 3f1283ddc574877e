package inbox

// This file has what is special about a queue in the database that has the inbox: a restore or a failover
// can take back its messages, and the handlers' commits with them.

import (
	"context"
	"errors"
	"slices"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// LocalQueue is a queue in the database that has the inbox.
type LocalQueue interface {
	Queue

	// Ack could reach a new primary that lacks the handler's commit, so it takes the proof of each
	// message, by receipt.
	Ack(ctx context.Context, proofs map[string]Proof, deliveries []queue.Delivery) (bool, error)

	// Return makes deliveries due again, and sets the count of each one's deliveries to its Attempt.
	Return(ctx context.Context, deliveries []queue.Delivery) error

	Lease(queue.Delivery) *Lease
	OnShard() bool
}

// FromDatabase returns the source for a queue in the database that has the inbox.
func FromDatabase(q LocalQueue) Source { return localSource{q} }

type localSource struct{ LocalQueue }

// contexts notes which primary the messages are read from, so that later transactions can detect a failover.
// A shutdown does not interrupt the receive, because its lease could still commit, and would hide the messages
// for the visibility timeout.
func (localSource) contexts(ctx context.Context, records Records) (round, receiving context.Context) {
	ctx = core.PinLineage(ctx, records.DB)
	return ctx, ctx
}

func (l localSource) lease(d queue.Delivery) *Lease { return l.Lease(d) }

// seesDeadLetters is false on a shard, because dead letters are not sharded.
func (l localSource) seesDeadLetters() bool { return !l.OnShard() }

func (l localSource) acknowledge(ctx context.Context, proofs map[string]Proof, deliveries []queue.Delivery) (bool, error) {
	return l.Ack(ctx, proofs, deliveries)
}

// giveBack takes back the count of each delivery, except for the suspects of a failed batch. They come back
// alone, or a slow failure would be repeated without ever being counted.
func (l localSource) giveBack(ctx context.Context, r *round, deliveries []queue.Delivery) error {
	deliveries = slices.Clone(deliveries)
	for i, d := range deliveries {
		if !r.suspects[d.Receipt] {
			deliveries[i].Attempt--
		}
	}
	return l.Return(ctx, deliveries)
}

// Lease is the queue's row of one message. It stands for all that were received with it, because they
// were leased in one transaction.
type Lease struct {
	Key     store.Key
	Current func(store.Row) bool
}

var errLeaseLost = retrytype.Reject(retrytype.CodeUnavailable,
	"the message is no longer leased; its visibility timeout has expired, or the database was restored", nil)

// Check returns an error unless the transaction tx sees the lease. A restore may have erased the messages
// without the driver noticing. Their publisher then runs again, and may give them other IDs.
func (l *Lease) Check(ctx context.Context, tx store.DB) error {
	if l == nil {
		return nil
	}
	rows, err := tx.Read(ctx, l.Key)
	if err == nil && !l.Current(rows[0]) {
		return errLeaseLost
	}
	return err
}

// noteLostLease reports whether err shows that d was erased, or taken by another process. That is no failure of
// d, and no reason for smaller batches. The other messages have the same lease, so the round ends.
func (r *round) noteLostLease(err error, d queue.Delivery) bool {
	if !errors.Is(err, errLeaseLost) {
		return false
	}

	r.leaseLost = true
	r.config.Observe(ObservedLate, d)
	r.report(errLeaseLost)
	return true
}

// Proof is what the database has if it has kept the commit that has settled a message.
type Proof struct {
	Row store.Key // the message's inbox row or dead letter

	// Witness, if set, is an inbox row that the same transaction has inserted. It stands for all messages
	// of that transaction.
	Witness *core.InboxEntry
}

// Key returns the key of the row that [Proof.Holds] reads.
func (p Proof) Key() store.Key {
	if p.Witness != nil {
		return RowKey(*p.Witness)
	}
	return p.Row
}

// Holds reports whether the commit exists. If it returns false, the message's own Row may still exist.
func (p Proof) Holds(tx *store.Tx) bool {
	if p.Witness == nil {
		return tx.Row(p.Row) != nil
	}

	// After a loss, a duplicate may have inserted the row again. It then has a later expiry.
	stored := messages.Get(tx, p.Key().Values()...)
	return stored != nil && stored.ExpiresAt.UnixMicro() == p.Witness.ExpiresAt.UnixMicro()
}
