package retryproof

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/engine"
)

// Record is like [Runner.Get] for any operation of the service, even one that this process has not
// defined. The input is returned in its stored encoding.
func (c *Client[Tx]) Record(ctx context.Context, id ID) (Record[[]byte], error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	g, err := engine.FindGuard(ctx, c.db, c.config.Service, id)
	if g == nil {
		return Record[[]byte]{}, cmp.Or(err, engine.ErrNotFound)
	}
	return newRecord[[]byte](g)
}

// conflictRetries is how often RecordConflict retries a write conflict or an unacknowledged COMMIT.
const conflictRetries = 4

// RecordConflict opens and logs a conflict that the application has detected, such as an order
// that was paid twice, and reports whether it is new. Each detail is recorded once per operation,
// even after the conflict is dismissed.
//
// id need not exist: after a restore from backup, a provider may report an operation that the
// database has lost. A dismissed conflict can then be opened again.
func (c *Client[Tx]) RecordConflict(ctx context.Context, id ID, actor, detail string) (bool, error) {
	err := cmp.Or(
		CheckExternalCall(ctx),
		require(id != "" && actor != "" && detail != "", "RecordConflict requires an ID, an actor and a detail"),
		CheckIDs("the operation's ID", string(id)),
	)
	if err != nil {
		return false, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	evidence := engine.NewEvidence(engine.EvidenceConflict, detail, actor, detail, c.config.Clock.Now())
	var added, unconfirmed bool
	write := func() (err error) {
		added, err = engine.AddConflict(ctx, c.db, c.config.Service, id, evidence)
		return err
	}
	err = backoff.Retry(ctx, c.config.Clock, c.config.Rand, conflictRetries, write, func() { unconfirmed = true })

	// An unacknowledged COMMIT may have added it. Alerting twice is better than not at all.
	if err != nil || !added && !unconfirmed {
		return false, err
	}
	c.config.Logger.Error("application reported a conflict; review it", "id", id, "detail", evidence.Detail)
	return true, nil
}
