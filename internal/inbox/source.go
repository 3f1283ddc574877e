package inbox

// This file has the two kinds of queue that a consumer receives from, as far as they have anything in common.
// local.go has the rest of the database's queue.

import (
	"cmp"
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

// Queue has the methods of [queue.Queue] that a broker and the database's queue share.
type Queue interface {
	Features() queue.Features
	Receive(ctx context.Context, subscription string, limit int, wait time.Duration) ([]queue.Delivery, error)
	Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error
	Extend(ctx context.Context, deliveries ...queue.Delivery) (bool, error)
	Lag(ctx context.Context, subscription string) (int64, error)
}

// Source is a queue together with the steps of a round that depend on its kind. [FromBroker] and
// [FromDatabase] return one.
type Source interface {
	Queue

	// contexts returns the context of a round, and the one in which it receives its messages.
	contexts(ctx context.Context, records Records) (round, receiving context.Context)

	// lease returns what the transaction that handles d must check, or nil.
	lease(d queue.Delivery) *Lease

	// seesDeadLetters reports whether a dead letter's row can serve as a [Proof].
	seesDeadLetters() bool

	// acknowledge reports false if a delivery is no longer current. proofs are by receipt.
	acknowledge(ctx context.Context, proofs map[string]Proof, deliveries []queue.Delivery) (bool, error)

	// giveBack returns to the queue the messages that r cannot start.
	giveBack(ctx context.Context, r *round, deliveries []queue.Delivery) error
}

// Broker is the receiving side of a [queue.Queue].
type Broker interface {
	Queue
	Ack(ctx context.Context, deliveries ...queue.Delivery) (bool, error)
}

// FromBroker returns the source for a queue outside the database.
func FromBroker(b Broker) Source { return brokerSource{b} }

type brokerSource struct{ Broker }

// contexts lets a shutdown end the broker's long poll.
func (brokerSource) contexts(ctx context.Context, _ Records) (round, receiving context.Context) {
	return ctx, worker.UntilShutdown(ctx)
}

func (brokerSource) lease(queue.Delivery) *Lease { return nil }

func (brokerSource) seesDeadLetters() bool { return false }

func (b brokerSource) acknowledge(ctx context.Context, _ map[string]Proof, deliveries []queue.Delivery) (bool, error) {
	return b.Ack(ctx, deliveries...)
}

// giveBack cannot keep the broker from counting these deliveries.
func (b brokerSource) giveBack(ctx context.Context, r *round, deliveries []queue.Delivery) (failure error) {
	heads := map[string]queue.Delivery{} // a FIFO queue takes back the rest of a group with its first message
	for _, d := range deliveries {
		if head, ok := heads[d.Group]; ok && r.blocks(head, d) {
			// The broker may not count this delivery, and would then deliver the failed batch again, less
			// one message. So the halving must go on in later rounds.
			if len(r.suspects) > 1 && r.suspects[d.Receipt] {
				r.shrink(len(r.suspects) / 2)
			}
			continue
		}
		heads[d.Group] = d

		failure = cmp.Or(failure, b.Nack(ctx, d, 0))
		if ctx.Err() != nil { // the others return when they expire
			return cmp.Or(failure, ctx.Err())
		}
	}
	return failure
}
