package bench

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/store/sqlite"
)

// rawTable is a scratch table for the baseline that benchmarks are compared with: single-row
// INSERTs through the same driver and database, one per transaction, without group commit.
type rawTable struct {
	insert operation
	close  func(ctx context.Context) error
}

const (
	createRaw = "CREATE TABLE retryproof_bench (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, v text NOT NULL)"
	dropRaw   = "DROP TABLE IF EXISTS retryproof_bench"
)

// openRaw creates the scratch table on which single-row commits are measured as a baseline. It
// returns nil for stores other than SQLite and PostgreSQL.
func openRaw(ctx context.Context, kind, place string, clients int) (*rawTable, error) {
	switch kind {
	case "sqlite":
		return openRawSQLite(ctx, place)
	case "postgres":
		return openRawPostgres(ctx, place, clients)
	}
	return nil, nil
}

// openRawPostgres creates the PostgreSQL table for the baseline of single-row commits, and opens
// one connection per client.
func openRawPostgres(ctx context.Context, url string, clients int) (*rawTable, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}

	config.MaxConns, config.MinConns = int32(clients), int32(clients) // clients is far below 2³¹
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, err
	}

	for _, statement := range []string{dropRaw, createRaw} {
		if _, err := pool.Exec(ctx, statement); err != nil {
			pool.Close()
			return nil, err
		}
	}

	return &rawTable{
		insert: one(func(ctx context.Context, _, _ int) error {
			_, err := pool.Exec(ctx, "INSERT INTO retryproof_bench (v) VALUES ($1)", "x")
			return err
		}),
		close: func(ctx context.Context) error {
			_, err := pool.Exec(ctx, dropRaw)
			pool.Close()
			return err
		},
	}, nil
}

// openRawSQLite creates the SQLite table for the baseline of single-row commits. All clients share
// one connection: SQLite allows a single writer, so more would only sleep on the lock.
func openRawSQLite(ctx context.Context, path string) (*rawTable, error) {
	db, err := sql.Open("sqlite", sqlite.Config{Path: path}.DSN())
	if err != nil {
		return nil, err
	}

	db.SetMaxOpenConns(1)
	for _, statement := range []string{
		dropRaw,
		"CREATE TABLE retryproof_bench (id INTEGER PRIMARY KEY, v TEXT NOT NULL) STRICT",
	} {
		if _, err := db.ExecContext(ctx, statement); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}

	insert, err := db.PrepareContext(ctx, "INSERT INTO retryproof_bench (v) VALUES (?)")
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}

	return &rawTable{
		insert: one(func(ctx context.Context, _, _ int) error {
			_, err := insert.ExecContext(ctx, "x")
			return err
		}),
		close: func(ctx context.Context) error {
			_, err := db.ExecContext(ctx, dropRaw)
			return errors.Join(insert.Close(), err, db.Close())
		},
	}, nil
}
