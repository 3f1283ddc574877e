package random

// This file has the credit note that a checkout's last undo starts. Its provider has neither keys nor a
// search, so only the library's own record keeps it from being issued twice.

import (
	"context"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (r *replica) defineCredit() {
	op := retryproof.Operation[store.DB, string, string, string]{
		Repeat: retryproof.Never(),
		Call: func(ctx context.Context, key, name string) (string, error) {
			if r.dead.Load() {
				return "", errConnection
			}
			r.world.log(name, "%s issues a credit note", r)

			c := r.world.checkoutOf(basket{Job: name})
			c.mu.Lock()
			defer c.mu.Unlock()
			c.credits = append(c.credits, stepEffect{key: key, claimedAt: r.claimTime(ctx)})
			return "issued", nil
		},
	}
	r.credit = must(retryproof.Define(r.client, "credit", op))
}

func (r *replica) startCredit(ctx context.Context, tx store.DB, c *checkout) error {
	scope := retrytype.Scope{Caller: c.job.scope.Caller, Key: retrytype.Key("credit-" + c.job.Job)}
	_, err := r.credit.Start(ctx, tx, scope, c.job.Job)
	return err
}

// checkCredits verifies that no checkout has issued two credit notes.
func (w *world) checkCredits() {
	for _, c := range w.checkouts {
		c.mu.Lock()
		credits := c.credits
		c.mu.Unlock()

		ofThisRun := len(credits) - len(c.lostWith(credits))
		switch {
		case ofThisRun > 1:
			w.violate(doubled, c.job, "it has issued %d credit notes", len(credits))
		case len(credits) > 1:
			w.allow(whollyLost, c.job)
		}
	}
}
