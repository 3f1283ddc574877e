package postgres

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// splitIndexes separates the missing indexes of existing tables from the other migration steps, so
// that they can be built with CREATE INDEX CONCURRENTLY. Building one in a transaction would block
// writes to its table. Behind a pooler nothing is separated, because a concurrent build needs a
// dedicated session.
func (d *database) splitIndexes(steps []store.MigrationStep) (quick, indexes []store.MigrationStep) {
	// The step of a table precedes the steps of its indexes.
	tableExists := false
	for _, step := range steps {
		if strings.HasPrefix(step.Object, "table ") {
			tableExists = step.Applied
		}

		if strings.HasPrefix(step.Object, "index ") && !step.Applied && tableExists && !d.config.Pooled {
			indexes = append(indexes, step)
		} else {
			quick = append(quick, step)
		}
	}
	return quick, indexes
}

// buildIndexes builds the missing indexes of existing tables without blocking reads or writes.
func (d *database) buildIndexes(ctx context.Context) error {
	pooled, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	conn := pooled.Hijack() // Closing it releases the lock and discards the settings.
	defer func() { _ = conn.Close(ctx) }()

	// Poll for the migration lock instead of waiting for it in a statement. The lock's holder may be
	// running CREATE INDEX CONCURRENTLY, which would wait for that statement, and the two would
	// deadlock.
	for {
		var locked bool
		if err := conn.QueryRow(ctx, "SELECT pg_try_advisory_lock($1)", d.migrationLock()).Scan(&locked); err != nil {
			return err
		}
		if locked {
			break
		}
		if err := clock.System().Sleep(ctx, migrationPause); err != nil {
			return err
		}
	}

	var steps []store.MigrationStep
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) (err error) {
		steps, err = d.steps(ctx, tx)
		return err
	})
	if err != nil {
		return err
	}

	// The build waits for older transactions, but no traffic queues behind it.
	statements := []string{"SET lock_timeout = 0; SET statement_timeout = 0"}
	_, indexes := d.splitIndexes(steps)
	for _, index := range indexes {
		// Drop each index before creating it, because an interrupted build leaves an invalid index.
		for _, sql := range []string{index.Undo, index.SQL} {
			statements = append(statements, strings.Replace(sql, " INDEX ", " INDEX CONCURRENTLY ", 1))
		}
	}

	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}
