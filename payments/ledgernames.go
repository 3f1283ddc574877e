package payments

// What the ledger's id is for: names that leave carry it, and what comes back is known
// by it as ours, as another ledger's, or as nobody's.
//
// A copy of the database, and one that was restored from a backup, have the id too. That
// cannot be seen in the database, but the processor remembers what it no longer holds, or
// never did: a person is told of that.

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/queue"
)

// Key is what the payment, or a part of it, is called outside, as effect.Guard.Key is.
func (p Payment) Key(parts ...string) string { return p.Installation.Name(p.ID.Sub(parts...)) }

// Key is what the refund, or a part of it, is called outside, as effect.Guard.Key is.
func (r Refund) Key(parts ...string) string { return r.Installation.Name(r.ID.Sub(parts...)) }

// ownMessages is the queue as this ledger's workers see it: the names of its own messages
// are those of the ledger. Another ledger's keep theirs, and apply leaves them alone.
type ownMessages struct {
	queue.Queue
	identity Identity
}

func (m ownMessages) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	got, err := m.Queue.Receive(ctx, limit)
	if err != nil || len(got) == 0 {
		return got, err
	}
	ledger, err := m.identity.InstallationID(ctx)
	for i := range got {
		d := &got[i]
		if err != nil {
			_ = m.Nack(ctx, *d, time.Second) // else its visibility timeout gives it back
			continue
		}
		if l, id, _ := retryproof.CutInstallation(d.ID); l == ledger {
			d.ID, d.Group = id, strings.TrimPrefix(d.Group, ledger.Name(""))
		}
	}
	if err != nil {
		return nil, err
	}
	return got, nil
}

// errElsewhere leaves a message to the workers of its ledger, which share the queue with
// ours. It speaks of others than the message, so that it is not parked here for a day.
var errElsewhere = retryproof.Reject(retryproof.CodeUnavailable, "the message is another ledger's: its own workers take it", nil)

// lost tells a person, once, of money that the processor has moved for this ledger and
// that the ledger does not know, and keeps that among what is parked. A crash before
// they are told leaves it there, and in the gauge of what is parked.
func (s *System) lost(ctx context.Context, id retryproof.ID, r record, source string) error {
	if r.state != effect.Succeeded {
		return nil
	}
	reason := fmt.Sprintf("%s shows %s, %d %s, made for this ledger, which does not know it: was the database restored from a backup, or copied?",
		source, r.ref, r.amount, r.currency)
	first, err := s.deps.Store.ParkedMessages.Park(ctx, inbox.Parked{Consumer: consumerLost, Message: queue.Message{ID: string(id), Type: r.ref},
		Reason: reason, DeadLetteredAt: s.deps.Clock.Now()})
	if err == nil && first {
		s.contradicted(string(id), reason)
	}
	return err
}

// lookedBack is how far back CompareOnce looks.
const lookedBack = 24 * time.Hour

// CompareOnce looks for the processor's newest charges in the ledger: one page, which is
// enough to find out soon that the database was set back or copied. Reconcile compares
// everything.
func (s *System) CompareOnce(ctx context.Context) (int, error) {
	if s.deps.Lister == nil {
		return 0, nil
	}
	ledger, err := s.deps.Store.Identity.InstallationID(ctx)
	if err != nil {
		return 0, err
	}
	now := s.deps.Clock.Now()
	page, _, err := s.deps.Lister.List(ctx, now.Add(-lookedBack), now.Add(time.Minute), "", 0)
	for _, c := range page {
		l, id, _ := retryproof.CutInstallation(c.Reference)
		if err != nil || l != ledger {
			continue
		}
		_, err = s.deps.Store.Ledger.Payment(ctx, retryproof.ID(id), AnyCaller) // recorded before its charge
		if retryproof.CodeOf(err) == retryproof.CodeNotFound {
			err = s.lost(ctx, retryproof.ID(id), chargeRecord(c), "the processor's list")
		}
	}
	return 0, err // there is nothing more to do at once
}
