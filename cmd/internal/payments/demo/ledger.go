package demo

import (
	"context"
	"sync/atomic"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/store"
)

// Ledger wraps the database. Its fault is to commit a payment's outcome and lose the acknowledgement.
func (in *Injector) Ledger(db store.DB) store.DB { return ledger{db, in} }

type ledger struct {
	store.DB
	in *Injector
}

// Update applies op. If op commits the outcome of a payment that has the ledger fault, it returns an
// error once although the commit succeeded, as if the acknowledgement had been lost.
func (l ledger) Update(ctx context.Context, op store.Op) error {
	if op.Name != "operation.transition" || len(op.Reads) == 0 {
		return l.DB.Update(ctx, op)
	}

	// A transition first reads its operation's record, whose key is the payment's ID.
	id := op.Reads[0].At[0]
	p := l.in.find(id.Text)
	if !p.breaks(hopLedger) {
		return l.DB.Update(ctx, op)
	}

	var ends atomic.Bool // Decide may run on another goroutine
	decide := op.Decide
	op.Decide = func(tx *store.Tx) error {
		before := payments.PaymentsTable.Get(tx, id)
		if err := decide(tx); err != nil {
			return err
		}
		after := payments.PaymentsTable.Get(tx, id)
		ends.Store(!isFinal(before) && isFinal(after))
		return nil
	}

	if err := l.DB.Update(ctx, op); err != nil {
		return err
	}
	if ends.Load() && p.inject(hopLedger) {
		return errLost
	}
	return nil
}

func isFinal(p *payments.Payment) bool { return p != nil && p.State.Final() }
