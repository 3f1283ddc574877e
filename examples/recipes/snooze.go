package recipes

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
)

// Exports tries to download an export every minute, until it is ready, canceled or too late.
type Exports struct {
	Client   *retryproof.Client[*sql.Tx]
	Now      func() time.Time
	Download func(ctx context.Context, export string) (ready bool, err error)

	job *retryproof.Job[*sql.Tx, poll]
}

type poll struct {
	Export   string
	Deadline time.Time
	Previous retryproof.ID // the job that started this one, if any
}

// Define registers the job. Call it at start-up.
func (e *Exports) Define() (err error) {
	e.job, err = retryproof.DefineJob(e.Client, "download-export", e.run)
	return err
}

// Start begins to poll for an export. After deadline, its job fails with the code "expired".
func (e *Exports) Start(ctx context.Context, tx *sql.Tx, export string, deadline time.Time) error {
	if _, err := tx.ExecContext(ctx, `INSERT INTO exports (id) VALUES ($1)`, export); err != nil {
		return err
	}
	return e.startAt(ctx, tx, poll{Export: export, Deadline: deadline}, e.Now())
}

// Cancel stops polling for an export. It returns an error as Job.Cancel does, or sql.ErrNoRows.
func (e *Exports) Cancel(ctx context.Context, tx *sql.Tx, export string) error {
	current, err := lockExport(ctx, tx, export)
	if err != nil {
		return err
	}
	return e.job.Cancel(ctx, tx, current)
}

func (e *Exports) startAt(ctx context.Context, tx *sql.Tx, in poll, at time.Time) error {
	started, err := e.job.Start(ctx, tx, in, retryproof.At(at), retryproof.GiveUpAt(in.Deadline))
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, `UPDATE exports SET job = $2 WHERE id = $1`, in.Export, started.ID)
	return err
}

func (e *Exports) run(ctx context.Context, in poll) error {
	// Canceling a job does not interrupt its attempt, which may go on to start this successor.
	if canceled, err := e.wasCanceled(ctx, in.Previous); err != nil || canceled {
		return err
	}
	if ready, err := e.Download(ctx, in.Export); err != nil || ready {
		return err
	}

	attempt, _ := retryproof.AttemptFromContext(ctx)
	in.Previous = attempt.ID
	return e.Client.Transact(ctx, func(ctx context.Context, tx *sql.Tx) error {
		if current, err := lockExport(ctx, tx, in.Export); err != nil || current != attempt.ID {
			return err // an earlier attempt has started the successor
		}
		return e.startAt(ctx, tx, in, e.Now().Add(time.Minute))
	})
}

func (e *Exports) wasCanceled(ctx context.Context, id retryproof.ID) (bool, error) {
	if id == "" {
		return false, nil
	}
	record, err := e.job.Get(ctx, id)
	if errors.Is(err, retryproof.ErrNotFound) {
		return false, nil
	}
	return record.State == retryproof.StateCanceled, err
}

// lockExport locks an export's row and returns its latest job. SQLite has no SELECT FOR UPDATE.
func lockExport(ctx context.Context, tx *sql.Tx, export string) (job retryproof.ID, err error) {
	err = tx.QueryRowContext(ctx, `UPDATE exports SET job = job WHERE id = $1 RETURNING job`, export).Scan(&job)
	return job, err
}
