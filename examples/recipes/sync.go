package recipes

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
)

// syncDelay is how long edits are collected before a product is pushed.
const syncDelay = 5 * time.Second

// Product is a row that is copied to a search index.
type Product struct {
	ID      string
	Name    string
	Version int64
}

// Catalog pushes each product after its edits, with one job at a time.
type Catalog struct {
	Client *retryproof.Client[*sql.Tx]
	DB     *sql.DB
	Now    func() time.Time
	Push   func(context.Context, Product) error

	job *retryproof.Job[*sql.Tx, string]
}

// Define registers the job. Call it at start-up.
func (c *Catalog) Define() (err error) {
	c.job, err = retryproof.DefineJob(c.Client, "sync-product", c.sync)
	return err
}

// Rename edits a product, and makes sure that a job will push the edit.
func (c *Catalog) Rename(ctx context.Context, tx *sql.Tx, id, name string) error {
	const edit = `UPDATE products SET name = $2, version = version + 1 WHERE id = $1 RETURNING sync_job`
	var current retryproof.ID
	if err := tx.QueryRowContext(ctx, edit, id, name).Scan(&current); err != nil {
		return err
	}
	if active, err := c.isActive(ctx, current); err != nil || active {
		return err // an active job will see the new version
	}
	return c.start(ctx, tx, id)
}

// isActive reports whether a job is unfinished. A job that has failed or was canceled leaves its ID
// in the row, and must not block later edits.
func (c *Catalog) isActive(ctx context.Context, id retryproof.ID) (bool, error) {
	if id == "" {
		return false, nil
	}
	record, err := c.job.Get(ctx, id)
	if errors.Is(err, retryproof.ErrNotFound) {
		return false, nil
	}
	return !record.State.Final(), err
}

func (c *Catalog) start(ctx context.Context, tx *sql.Tx, id string) error {
	started, err := c.job.Start(ctx, tx, id, retryproof.At(c.Now().Add(syncDelay)))
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, `UPDATE products SET sync_job = $2 WHERE id = $1`, id, started.ID)
	return err
}

func (c *Catalog) sync(ctx context.Context, id string) error {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	pushed := Product{ID: id}

	const read = `SELECT name, version FROM products WHERE id = $1 AND sync_job = $2`
	err := c.DB.QueryRowContext(ctx, read, id, attempt.ID).Scan(&pushed.Name, &pushed.Version)
	if errors.Is(err, sql.ErrNoRows) {
		return nil // an earlier attempt has finished, and another job may be pushing by now
	}
	if err != nil {
		return err
	}
	if err := c.Push(ctx, pushed); err != nil {
		return err
	}

	return c.Client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		const release = `UPDATE products SET sync_job = '' WHERE id = $1 AND sync_job = $2 RETURNING version`
		var version int64
		err := tx.QueryRowContext(ctx, release, id, attempt.ID).Scan(&version)
		if errors.Is(err, sql.ErrNoRows) {
			return nil
		}
		if err != nil || version == pushed.Version {
			return err
		}
		return c.start(ctx, tx, id) // the product was edited during the push
	})
}
