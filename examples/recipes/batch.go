package recipes

import (
	"context"
	"database/sql"

	"github.com/retryproof/retryproof"
)

// Item is one part of a batch. Its name is unique in the batch.
type Item struct{ Batch, Name string }

// Batches runs Process for each item of a batch, and Report once all have succeeded or failed.
type Batches struct {
	Client  *retryproof.Client[*sql.Tx]
	Process func(context.Context, Item) error
	Report  func(ctx context.Context, batch string) error

	item   *retryproof.Job[*sql.Tx, Item]
	report *retryproof.Job[*sql.Tx, string]
}

// Define registers the jobs. Call it at start-up.
func (b *Batches) Define() (err error) {
	if b.report, err = retryproof.DefineJob(b.Client, "batch-report", b.Report); err != nil {
		return err
	}

	hooks := retryproof.JobHooks[*sql.Tx, Item]{
		OnFailure: func(ctx context.Context, tx *sql.Tx, item Item, _ *retryproof.Failure) error {
			return b.Finish(ctx, tx, item)
		},
	}
	b.item, err = retryproof.DefineJobWithHooks(b.Client, "batch-item", b.process, retryproof.JobConfig{}, hooks)
	return err
}

// Start stores a batch, and starts a job for each name.
func (b *Batches) Start(ctx context.Context, tx *sql.Tx, batch string, names ...string) error {
	if _, err := tx.ExecContext(ctx, `INSERT INTO batches VALUES ($1, $2)`, batch, len(names)); err != nil {
		return err
	}
	if len(names) == 0 {
		_, err := b.report.Start(ctx, tx, batch)
		return err
	}

	items := make([]retryproof.StartItem[Item], len(names))
	for i, name := range names {
		items[i].Input = Item{Batch: batch, Name: name}
		if _, err := tx.ExecContext(ctx, `INSERT INTO open_items VALUES ($1, $2)`, batch, name); err != nil {
			return err
		}
	}
	_, err := b.item.StartMany(ctx, tx, items)
	return err
}

func (b *Batches) process(ctx context.Context, item Item) error {
	if err := b.Process(ctx, item); err != nil {
		return err
	}
	return b.Client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		return b.Finish(ctx, tx, item)
	})
}

// Finish counts an item as ended, and starts the report after the last one. It is safe to repeat.
// Call it yourself for an item whose job was canceled.
func (b *Batches) Finish(ctx context.Context, tx *sql.Tx, item Item) error {
	result, err := tx.ExecContext(ctx, `DELETE FROM open_items WHERE batch = $1 AND name = $2`, item.Batch, item.Name)
	if err != nil {
		return err
	}
	if deleted, err := result.RowsAffected(); err != nil || deleted == 0 {
		return err // an earlier run has counted this item
	}

	// The update locks the batch, so only one transaction sees zero.
	const count = `UPDATE batches SET remaining = remaining - 1 WHERE id = $1 RETURNING remaining`
	var remaining int
	if err := tx.QueryRowContext(ctx, count, item.Batch).Scan(&remaining); err != nil || remaining > 0 {
		return err
	}
	_, err = b.report.Start(ctx, tx, item.Batch)
	return err
}
