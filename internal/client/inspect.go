package client

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// Record implements extend.Record.
func (c *Client) Record(ctx context.Context, id retrytype.ID) (*Record, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	rec, err := engine.FindRecord(ctx, c.db, c.config.Service, id)
	if err != nil {
		return nil, err
	}
	if rec == nil {
		return nil, engine.ErrNotFound
	}
	record := newRecord(rec)
	record.Input = &rec.Input
	return record, nil
}

// conflictRetries is how many times RecordConflict retries after a write conflict or an
// unacknowledged COMMIT.
const conflictRetries = 4

// recordConflict implements admin.Admin.RecordConflict.
func (c *Client) recordConflict(ctx context.Context, id retrytype.ID, actor, detail string) (bool, error) {
	err := cmp.Or(
		CheckExternalCall(ctx),
		require(id != "" && actor != "" && detail != "", "RecordConflict requires non-empty id, actor and detail arguments"),
		retrytype.CheckIDs("the operation's ID", string(id)),
	)
	if err != nil {
		return false, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	evidence := engine.NewEvidence(engine.EvidenceConflict, string(retrytype.Derive("note", detail)), actor, detail, c.config.Clock.Now())
	var added, unconfirmed bool
	write := func(ctx context.Context) (err error) {
		added, err = engine.AddConflict(ctx, c.db, c.config.Service, id, evidence)
		return err
	}
	err = backoff.Retry(ctx, c.config.Clock, c.config.Rand, conflictRetries, write, func() { unconfirmed = true })
	if err != nil {
		return false, err
	}

	// An unacknowledged COMMIT may have added the conflict, so log it even at the risk of doing so twice.
	if !added && !unconfirmed {
		return false, nil
	}
	c.config.Logger.Error("application reported evidence that contradicts an operation; "+
		"review it in the admin console", "id", id, "detail", evidence.Detail)
	return true, nil
}
