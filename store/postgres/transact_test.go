//go:build integration

package postgres_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

var errHandler = errors.New("handler failed")

func noop(context.Context, txtest.Tx) error { return nil }

func keyOptions(id int, isolation store.Isolation) store.TxOptions {
	return store.TxOptions{
		Lock:      fmt.Sprint(id),
		Reads:     []store.Key{txtest.Events.At(store.N(id))},
		Isolation: isolation,
	}
}

// assertSQL returns a statement that fails unless condition is true.
func assertSQL(condition string) string { return "DO $$ BEGIN ASSERT " + condition + "; END $$" }

func TestTransact_Conformance(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		txtest.Run(t, func(t *testing.T) txtest.Fixture { return open(t, asApp(t, application(t))) })
	})
}

func TestReadOnly_RollbackOfACursorKeepsOuterWork(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		must(t, fx.Run(t, func(ctx context.Context, tx txtest.Tx) error {
			reading, err := fx.BeginReadOnly(ctx)
			must(t, err)
			must(t, reading.Exec(ctx, "DECLARE due CURSOR FOR SELECT generate_series(1, 2)"))
			for id := range 2 {
				must(t, reading.Exec(ctx, "FETCH 1 FROM due"))
				must(t, txtest.Publish(ctx, tx, id))
			}
			must(t, reading.Exec(ctx, "CLOSE due"))
			return reading.Rollback(ctx)
		}))
		fx.Want(t, "[]", "[0 1]")
	})
}

func TestReadOnly_IsInheritedByItsSavepoints(t *testing.T) {
	t.Parallel()
	fx := fixtureOf(newStore(t, application(t), testConfig(t)))
	must(t, fx.Run(t, func(ctx context.Context, tx txtest.Tx) error {
		reading, err := fx.BeginReadOnly(ctx)
		must(t, err)
		inner, err := reading.Native.(pgx.Tx).Begin(ctx)
		must(t, err)

		must(t, txtest.Publish(ctx, tx, 1))
		must(t, inner.Rollback(ctx))
		return reading.Rollback(ctx)
	}))
	fx.Want(t, "[]", "[1]")
}

func TestRequests_Conformance(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fixture := func(t *testing.T) txtest.Fixture { return open(t, application(t)) }
		if _, native := fixture(t).DB.(*postgres.Store); native {
			txtest.RunRequests[pgx.Tx](t, fixture)
		} else {
			txtest.RunRequests[*sql.Tx](t, fixture)
		}
	})
}

func TestTransact_FreesConnectionAtDeadline(t *testing.T) {
	t.Parallel()
	const slow = "SELECT pg_sleep(300)"
	t.Run("pgx", func(t *testing.T) {
		t.Parallel()
		txtest.RunDeadline[pgx.Tx](t, slow, func(t *testing.T) txtest.Fixture {
			return pgxFixture(t, withParams(t, application(t), "pool_max_conns", "1"))
		})
	})
	t.Run("sql", func(t *testing.T) {
		t.Parallel()
		txtest.RunDeadline[*sql.Tx](t, slow, func(t *testing.T) txtest.Fixture {
			handle := newHandle(t, application(t))
			handle.SetMaxOpenConns(1)
			s, err := postgres.NewSQL(t.Context(), handle, testConfig(t))
			must(t, err)
			t.Cleanup(func() { _ = s.Close() })
			return txtest.FromSQL(s, s.Pool())
		})
	})
}

func TestTransact_LockRejectsDuplicatesButNotReplays(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		pooled := withParams(t, testservice.PgBouncer(t), "default_query_exec_mode", "exec")
		for _, address := range []string{testservice.Postgres(t), pooled} {
			fx := open(t, address)
			for id, isolation := range []store.Isolation{0, store.Serializable} {
				opts := keyOptions(id, isolation)
				contend := func(context.Context, txtest.Tx) error {
					must(t, fx.Transact(t.Context(), keyOptions(99, isolation), noop))
					return fx.Transact(t.Context(), opts, noop)
				}

				wantNotDone(t, fx.Transact(t.Context(), opts, contend), retrytype.CodeInProgress)
				must(t, fx.Transact(t.Context(), opts, noop))

				must(t, txtest.Publish(t.Context(), fx.DB, id))
				must(t, fx.Transact(t.Context(), opts, contend))
			}
		}
	})
}

func TestTransact_UnrelatedKeysDoNotConflictUnderSerializable(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		// The level comes from the options in one round and from the connection in the other.
		runOverlapping(t, open(t, application(t)), store.Serializable)
		runOverlapping(t, open(t, application(t, "default_transaction_isolation", "serializable")), store.ReadCommitted)
	})
}

func runOverlapping(t *testing.T, fx txtest.Fixture, isolation store.Isolation) {
	const n = 8
	var wg, lookups sync.WaitGroup
	lookups.Add(n)

	for id := range n {
		wg.Go(func() {
			lookedUp := sync.OnceFunc(lookups.Done)
			defer lookedUp()

			opts := keyOptions(id, isolation)
			err := fx.Transact(t.Context(), opts, func(ctx context.Context, tx txtest.Tx) error {
				_, err := tx.Read(ctx, opts.Reads...)
				lookedUp()
				lookups.Wait()

				return errors.Join(err,
					tx.Exec(ctx, assertSQL("current_setting('transaction_isolation') = 'serializable'")),
					tx.Exec(ctx, txtest.Insert(id)),
					txtest.Publish(ctx, tx, id),
				)
			})
			if err != nil {
				t.Errorf("key %d: %v", id, err)
			}
		})
	}
	wg.Wait()
}

// The handler may have failed only because it saw the writes of a duplicate.
func TestTransact_StaleLookupIsConflict(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		for id, statement := range []string{"SELECT 1", "SELECT 1/0"} {
			err := fx.Transact(t.Context(), keyOptions(id, store.Serializable), func(ctx context.Context, tx txtest.Tx) error {
				must(t, txtest.Publish(t.Context(), fx.DB, id))
				_ = tx.Exec(ctx, statement)
				return errHandler
			})
			wantNotDone(t, err, retrytype.CodeConflict)
		}
	})
}

func TestTransact_DetectsUnreportedConflicts(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		for _, state := range []string{"40001", "40P01"} {
			for _, result := range []error{nil, errHandler} {
				err := fx.Run(t, func(ctx context.Context, _ txtest.Tx) error {
					_ = fx.Each(ctx, "DO $$ BEGIN RAISE SQLSTATE '"+state+"'; END $$", nil)
					return result
				})
				wantNotDone(t, err, retrytype.CodeConflict)
			}
		}
	})
}

func TestTransact_WriteSkewIsConflictAtCommit(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx, opts := open(t, application(t)), store.TxOptions{Isolation: store.Serializable}
		err := fx.Transact(t.Context(), opts, func(ctx context.Context, tx txtest.Tx) error {
			must(t, tx.Exec(ctx, "INSERT INTO orders SELECT count(*) + 1 FROM orders"))
			must(t, fx.Transact(t.Context(), opts, func(ctx context.Context, tx txtest.Tx) error {
				return tx.Exec(ctx, "INSERT INTO orders SELECT count(*) + 2 FROM orders")
			}))
			return nil
		})

		wantNotDone(t, err, retrytype.CodeConflict)
		fx.Want(t, "[2]", "[]")
	})
}

func TestTransact_DeferredUniqueViolationIsNotConflict(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		must(t, fx.Exec(t.Context(), "ALTER TABLE orders ADD UNIQUE (parent) INITIALLY DEFERRED"))

		err := fx.Run(t, func(ctx context.Context, tx txtest.Tx) error {
			must(t, tx.Exec(ctx, "INSERT INTO orders VALUES (1, 1), (2, 1)"))
			return txtest.Publish(ctx, tx, 1)
		})
		wantNotDone(t, err, retrytype.CodePermanent)
	})
}

func TestTransact_AbortedTransactionNeverSucceeds(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		for _, c := range []struct {
			publish      bool
			result, want error
		}{
			{false, nil, store.ErrAborted},
			{true, nil, store.ErrAborted},
			{true, errHandler, errHandler},
		} {
			err := fx.Run(t, func(ctx context.Context, tx txtest.Tx) error {
				must(t, tx.Exec(ctx, txtest.Insert(1)))
				_ = tx.Exec(ctx, txtest.Insert(1))
				if c.publish {
					_ = txtest.Publish(ctx, tx, 1)
				}
				return c.result
			})
			if !errors.Is(err, c.want) || retrytype.CodeOf(err) == retrytype.CodeConflict {
				t.Errorf("%+v: got %v", c, err)
			}
		}
		fx.Want(t, "[]", "[]")
	})
}

func TestTransact_HandlerMaySwitchRole(t *testing.T) {
	t.Parallel()
	role := newRole(t)

	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		run := func(id int, switchRole string) error {
			return fx.Run(t, func(ctx context.Context, tx txtest.Tx) error {
				return errors.Join(
					txtest.Publish(ctx, tx, id),
					tx.Exec(ctx, switchRole),
					tx.Exec(ctx, txtest.Insert(id)),
					tx.Exec(ctx, "SET LOCAL search_path = ''"),
					txtest.Publish(ctx, tx, 10+id),
					tx.Exec(ctx, assertSQL("current_user = '"+role+"'")),
				)
			})
		}

		must(t, run(1, "SET LOCAL ROLE "+role))
		must(t, run(2, "SELECT set_config('role', '"+role+"', true)"))

		hidden := "DO $$ BEGIN SET LOCAL ROLE " + role + "; END $$"
		wantNotDone(t, run(3, hidden), retrytype.CodeConflict)
		must(t, run(3, hidden))
		fx.Want(t, "[1 2 3]", "[1 2 3 11 12 13]")
	})
}

func TestTransact_LostCommitResponseIsUnknown(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		address := application(t)
		p := newProxy(t, address)
		fx := open(t, p.url(t, address))

		// The last of these identical transactions loses the response of its last round trip.
		var trips int64
		run := func(id int, drop int64) error {
			var start int64
			defer func() { trips = p.roundTrips.Load() - start }()

			return fx.Transact(t.Context(), keyOptions(id, store.Serializable), func(ctx context.Context, tx txtest.Tx) error {
				start = p.roundTrips.Load()
				p.dropResponse(drop)
				return txtest.Publish(ctx, tx, id)
			})
		}
		must(t, run(1, 0), run(2, 0))

		wantUnknown(t, run(3, trips))
		fx.Want(t, "[]", "[1 2 3]")
	})
}

func TestPool_BeginCannotRaiseIsolation(t *testing.T) {
	t.Parallel()
	eachDriver(t, func(t *testing.T, open openFixture) {
		fx := open(t, application(t))
		nest := func(ctx context.Context, _ txtest.Tx) error {
			nested, err := fx.Begin(ctx, true)
			if err != nil {
				return err
			}
			return nested.Commit(ctx)
		}

		wantNotDone(t, fx.Run(t, nest), retrytype.CodePermanent)
		must(t, fx.Transact(t.Context(), store.TxOptions{Isolation: store.Serializable}, nest))
	})
}

func TestPool_SupportsPgxFeaturesInTransaction(t *testing.T) {
	t.Parallel()
	fx := pgxFixture(t, application(t))
	s := fx.DB.(*postgres.Store)
	pool := s.Pool()

	var objects pgx.LargeObjects
	_ = s.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx pgx.Tx) error {
		_, err := pool.CopyFrom(ctx, pgx.Identifier{"orders"}, []string{"id"}, pgx.CopyFromRows([][]any{{1}}))
		batch := &pgx.Batch{}
		batch.Queue(txtest.Insert(2))
		must(t, err, pool.SendBatch(ctx, batch).Close())

		rows, _ := pool.Query(ctx, "SELECT * FROM orders ORDER BY id")
		got, err := pgx.CollectRows(rows, pgx.RowToMap)
		if want := "[map[id:1 parent:<nil>] map[id:2 parent:<nil>]]"; fmt.Sprint(got) != want || err != nil {
			t.Errorf("got %v, %v, want %s", got, err, want)
		}
		if err := pool.QueryRow(ctx, "SELECT WHERE false").Scan(); !errors.Is(err, pgx.ErrNoRows) {
			t.Errorf("got %v, want ErrNoRows", err)
		}

		objects = tx.LargeObjects()
		_, err = objects.Create(ctx, 0)
		must(t, err)
		return errHandler
	})

	if _, err := objects.Create(t.Context(), 0); !errors.Is(err, pgx.ErrTxClosed) {
		t.Errorf("large object after rollback: got %v, want ErrTxClosed", err)
	}
	fx.Want(t, "[]", "[]")
}

var testScope = retrytype.Scope{Endpoint: "orders", Caller: "ann", Key: "k1"}

func TestOnce_CommitOnRawConnectionBlocksKey(t *testing.T) {
	t.Parallel()
	client, err := retryproof.New(newStore(t, application(t), testConfig(t)), retryproof.Config{Service: "orders"})
	must(t, err)

	runs := 0
	for range 3 {
		_, err := retryproof.Once(t.Context(), client, testScope, 0, func(ctx context.Context, tx pgx.Tx) (int, error) {
			runs++
			_, err := tx.Conn().Exec(ctx, "COMMIT")
			return 0, err
		})
		wantUnknown(t, err)
	}
	if runs != 1 {
		t.Errorf("the function ran %d times, want 1", runs)
	}
}

func TestOnce_ReplaysWithUnusualSettings(t *testing.T) {
	t.Parallel()
	s := newSQLStore(t, application(t, unusualSettings...), testConfig(t))
	client, err := retryproof.New(s, retryproof.Config{Service: "orders"})
	must(t, err)

	const first = `é\x41`
	for _, result := range []string{first, "second"} {
		got, err := retryproof.Once(t.Context(), client, testScope, 0, func(ctx context.Context, tx *sql.Tx) (string, error) {
			_, err := tx.ExecContext(ctx, assertSQL("current_setting('synchronous_commit') = 'on'"))
			return result, err
		})
		if got != first || err != nil {
			t.Errorf("got %q, %v, want %q", got, err, first)
		}
	}
}

// A subscriber's batch records all of its messages before it handles the first, so an early commit
// would lose the rest.
func TestTransact_RawConnectionCannotCommit(t *testing.T) {
	t.Parallel()
	fx := pgxFixture(t, application(t))
	s := fx.DB.(*postgres.Store)

	for id, c := range []struct {
		statement string
		want      error
	}{{"SELECT 1", nil}, {"COMMIT", store.ErrEnded}, {"COMMIT; BEGIN", store.ErrEnded}} {
		err := s.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx pgx.Tx) error {
			must(t, txtest.Publish(ctx, s.Within(tx), id), fx.Exec(ctx, txtest.Insert(id)))
			for range 2 {
				nested, err := tx.Begin(ctx)
				must(t, err, nested.Conn().Ping(ctx), nested.Rollback(ctx))
			}
			_, _ = tx.Conn().Exec(ctx, c.statement)
			return nil
		})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.statement, err, c.want)
		}
	}
	fx.Want(t, "[0]", "[0]")
}
