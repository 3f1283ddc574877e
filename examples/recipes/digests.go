package recipes

import (
	"context"
	"database/sql"
	"errors"
	"time"
	_ "time/tzdata" // so that every replica knows the zones that users have chosen

	"github.com/retryproof/retryproof"
)

// maxDigests limits the jobs that one transaction starts.
const maxDigests = 1000

// Digest is one account's email for one day.
type Digest struct {
	Account string
	Due     time.Time
}

// Digests sends each account a daily email, at an hour that its user has chosen.
type Digests struct {
	Client *retryproof.Client[*sql.Tx]
	Now    func() time.Time
	Send   func(context.Context, Digest) error

	job *retryproof.Job[*sql.Tx, Digest]
}

// Define registers the job and the schedule that starts it. Call it at start-up.
func (d *Digests) Define() (err error) {
	if d.job, err = retryproof.DefineJob(d.Client, "digest", d.Send); err != nil {
		return err
	}
	latestOnly := retryproof.ScheduleConfig{CatchUp: 1}
	return d.Client.Every("due-digests", retryproof.Interval(time.Minute), d.StartDue, latestOnly)
}

// Set creates or changes an account's schedule. zone is a name such as Europe/Berlin.
func (d *Digests) Set(ctx context.Context, tx *sql.Tx, account string, hour int, zone string) error {
	location, err := time.LoadLocation(zone)
	if err != nil || hour < 0 || hour > 23 {
		return retryproof.Invalid("choose an hour from 0 to 23 and a known time zone")
	}

	const save = `INSERT INTO digests VALUES ($1, $2, $3, $4)
		ON CONFLICT (account) DO UPDATE SET hour = $2, zone = $3, next_at = $4`
	next := retryproof.Daily(hour, 0, location).Next(d.Now())
	_, err = tx.ExecContext(ctx, save, account, hour, zone, next.Unix())
	return err
}

// StartDue starts the digests that are due at now, the oldest first.
func (d *Digests) StartDue(ctx context.Context, tx *sql.Tx, now time.Time) error {
	const oldest = `SELECT account, hour, zone, next_at FROM digests WHERE next_at <= $1 ORDER BY next_at LIMIT 1`
	for range maxDigests {
		var row digestRow
		err := tx.QueryRowContext(ctx, oldest, now.Unix()).Scan(&row.account, &row.hour, &row.zone, &row.due)
		if errors.Is(err, sql.ErrNoRows) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := d.start(ctx, tx, row, now); err != nil {
			return err
		}
	}
	return nil
}

type digestRow struct {
	account, zone string
	hour          int
	due           int64
}

func (d *Digests) start(ctx context.Context, tx *sql.Tx, row digestRow, now time.Time) error {
	location, err := time.LoadLocation(row.zone)
	if err != nil {
		return err
	}

	const advance = `UPDATE digests SET next_at = $3 WHERE account = $1 AND next_at = $2`
	next := retryproof.Daily(row.hour, 0, location).Next(now)
	result, err := tx.ExecContext(ctx, advance, row.account, row.due, next.Unix())
	if err != nil {
		return err
	}
	if updated, err := result.RowsAffected(); err != nil || updated == 0 {
		return err // the user has just changed the schedule
	}
	_, err = d.job.Start(ctx, tx, Digest{Account: row.account, Due: time.Unix(row.due, 0)})
	return err
}
