package main

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/postgres"
)

type retryproofLibrary struct {
	window time.Duration // of Within; zero means Never
	lag    time.Duration // Operation.SearchLag
}

func (l retryproofLibrary) settings() string {
	label := "`Never`"
	if l.window > 0 {
		label = "`Within` " + formatDuration(l.window)
	}
	if l.lag > 0 {
		label += ", `SearchLag` " + formatDuration(l.lag)
	}
	return label
}

type runner = retryproof.Runner[pgx.Tx, int, string, string]

// open returns a client and the operation that calls the provider. The operation repeats a call
// within l.window, if that is set, and searches for its outcome if l.lag is set.
func (l retryproofLibrary) open(
	ctx context.Context, pool *pgxpool.Pool, api providerClient, config postgres.Config,
) (*retryproof.Client[pgx.Tx], *runner, error) {
	db, err := postgres.New(ctx, pool, config)
	if err != nil {
		return nil, nil, err
	}
	client, err := retryproof.New(db, retryproof.Config{Service: "bench", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, nil, err
	}

	operation := retryproof.Operation[pgx.Tx, int, string, string]{
		Call: func(ctx context.Context, key string, number int) (string, error) {
			return key, api.call(ctx, key, number)
		},
		Repeat:    retryproof.Never(),
		Reference: func(key string) string { return key }, // the provider has no other ID
		SendsOnce: true,
		Timeout:   callTimeout,
		Recovery:  retryproof.RecoveryConfig{Concurrency: concurrency},
	}
	if l.window > 0 {
		operation.Repeat = retryproof.Within(l.window)
	}
	if l.lag > 0 {
		operation.SearchLag = l.lag
		operation.Lookup = func(ctx context.Context, key string, _ int) (string, error) {
			err := api.search(ctx, key)
			if errors.Is(err, errNotFound) {
				return "", retryproof.ErrNotAtProvider
			}
			if errors.Is(err, errSeveral) {
				return "", &retryproof.MismatchError{Detail: err.Error()}
			}
			return key, err
		}
	}
	call, err := retryproof.Define(client, "call", operation)
	return client, call, err
}

// enqueue creates the tables and starts one operation per call. It returns the function that lists
// the calls that have not succeeded.
func (l retryproofLibrary) enqueue(ctx context.Context, pool *pgxpool.Pool, calls int) (listFunc, error) {
	client, call, err := l.open(ctx, pool, providerClient{}, postgres.Config{Migrate: true})
	if err != nil {
		return nil, err
	}
	for number := range calls {
		err := client.Transact(ctx, func(ctx context.Context, tx pgx.Tx) error {
			_, err := call.Start(ctx, tx, scopeOf(number), number)
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	// Runner.Unresolved would miss the calls that are scheduled or have failed.
	list := listByQuery(pool, `SELECT idempotency_key::int, state IN ('SCHEDULED', 'PENDING')
		FROM retryproof.operations WHERE state <> 'SUCCEEDED'`)

	return func(ctx context.Context) ([]openCall, error) {
		open, err := list(ctx)
		if err != nil {
			return nil, err
		}
		for i, c := range open {
			if c.Active {
				continue
			}
			record, err := call.Get(ctx, call.ID(scopeOf(c.Number)))
			if err != nil {
				return nil, err
			}
			// In any other state, the call is still active if another attempt is scheduled.
			open[i].Active = !record.NextAttemptAt.IsZero()
		}
		return open, nil
	}, nil
}

// scopeOf returns the idempotency scope of a call, with a different caller for each call. The library
// reserves a few workers for callers that have nothing running. With a single caller, those workers
// would stay idle, so a fault would interrupt fewer calls than with the other libraries.
func scopeOf(number int) retrytype.Scope {
	name := strconv.Itoa(number)
	return retrytype.Scope{Caller: name, Key: retrytype.Key(name)}
}

func (l retryproofLibrary) work(ctx context.Context, pool *pgxpool.Pool, api providerClient, _ string) error {
	client, _, err := l.open(ctx, pool, api, postgres.Config{})
	if err != nil {
		return err
	}
	return client.Run(ctx)
}
