package orders_test

import (
	"context"
	"database/sql"
	"errors"
	"net/http"
	"path/filepath"
	"sync"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/orders/repository"
	queries "github.com/retryproof/retryproof/examples/orders/repository/sqlc/db"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

func TestPGX_JoinsTransaction(t *testing.T) {
	t.Parallel()
	pool := newPool(t)
	db := newStore(t, pool)

	repo := repository.PGX{DB: db.Pool()}
	testJoin(t, db, openSQL(t, pool), repo.Place)
}

func TestSQLC_JoinsTransaction(t *testing.T) {
	t.Parallel()
	pool := newPool(t)
	db := newStore(t, pool)

	repo := repository.SQLC{DB: db.Pool(), Queries: queries.New(db.Pool())}
	testJoin(t, db, openSQL(t, pool), repo.Place)
}

func TestSQL_JoinsTransaction(t *testing.T) {
	t.Parallel()
	handle := openSQL(t, newPool(t))
	db := newSQLStore(t, handle)

	repo := repository.SQL{DB: db.Pool()}
	testJoin(t, db, handle, repo.Place)
}

func TestGORM_JoinsTransaction(t *testing.T) {
	t.Parallel()
	handle := openSQL(t, newPool(t))
	db := newSQLStore(t, handle)

	dialector := gormpostgres.New(gormpostgres.Config{Conn: db.Pool()})
	orm, err := gorm.Open(dialector)
	check(t, err)
	testJoin(t, db, handle, repository.GORM{DB: orm}.Place)
}

const (
	insertOrder = "INSERT INTO orders (account, item, amount) VALUES ('ann', 'tea', 300)"
	debitAnn    = "UPDATE accounts SET balance = balance - 300 WHERE name = 'ann'"
)

func TestBun_JoinsTransaction(t *testing.T) {
	t.Parallel()
	handle := openSQL(t, newPool(t))
	db := newSQLStore(t, handle)

	orm := bun.NewDB(db.Pool(), pgdialect.New())
	testJoin(t, db, handle, func(ctx context.Context, order *repository.Order) error {
		return orm.RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
			_, inserted := tx.NewInsert().Model(order).Column("account", "item", "amount").Exec(ctx)
			_, debited := tx.ExecContext(ctx, debitAnn)
			return errors.Join(inserted, debited)
		})
	})
}

// A generated ent client sends every statement through this driver.
func TestEnt_JoinsTransaction(t *testing.T) {
	t.Parallel()
	handle := openSQL(t, newPool(t))
	db := newSQLStore(t, handle)

	driver := entsql.OpenDB(dialect.Postgres, db.Pool())
	testJoin(t, db, handle, func(ctx context.Context, _ *repository.Order) error {
		tx, err := driver.Tx(ctx)
		if err != nil {
			return err
		}
		return errors.Join(tx.Exec(ctx, insertOrder, []any{}, nil), tx.Exec(ctx, debitAnn, []any{}, nil), tx.Commit())
	})
}

func TestSQLite_JoinsTransaction(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "orders.db"), Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })

	_, err = db.Pool().Exec(`
		CREATE TABLE items (name text PRIMARY KEY);
		CREATE TABLE accounts AS SELECT 'ann' AS name, 100000 AS balance;
		CREATE TABLE orders (id integer PRIMARY KEY, account text, amount integer,
			item text REFERENCES items DEFERRABLE INITIALLY DEFERRED)`)
	check(t, err)
	testJoin(t, db, db.Pool(), repository.SQL{DB: db.Pool()}.Place)
}

// openSQL opens the pool's database and adds the deferred constraint that testJoin needs.
func openSQL(t *testing.T, pool *pgxpool.Pool) *sql.DB {
	t.Helper()
	handle := stdlib.OpenDB(*pool.Config().ConnConfig)
	t.Cleanup(func() { _ = handle.Close() })

	_, err := handle.Exec(`
		CREATE TABLE items (name text PRIMARY KEY);
		ALTER TABLE orders ADD FOREIGN KEY (item) REFERENCES items DEFERRABLE INITIALLY DEFERRED`)
	check(t, err)
	return handle
}

func newSQLStore(t *testing.T, handle *sql.DB) *postgres.SQL {
	t.Helper()
	ctx := t.Context()
	db, err := postgres.NewSQL(ctx, handle, postgres.Config{Migrate: true})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// testJoin verifies that place, which commits a transaction of its own, commits only with the key.
func testJoin[Tx any](t *testing.T, db store.Transactor[Tx], direct *sql.DB, place func(context.Context, *repository.Order) error) {
	t.Helper()
	client, err := retryproof.New(db, retryproof.Config{Service: "orders", Logger: quiet})
	check(t, err)
	keys := idempotency.New(client, idempotency.Config{Caller: account})

	placeTea := func(ctx context.Context) {
		if err := place(ctx, &repository.Order{Account: "ann", Item: "tea", Amount: 300}); err != nil {
			t.Error(err)
		}
	}
	order := func(status int) response {
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			placeTea(r.Context())
			w.WriteHeader(status)
		})
		return post(keys.TxMiddleware()(handler), "/orders", "ann", "k1", tea)
	}
	wantOrders := func(want int) {
		t.Helper()
		var got, balance int
		check(t, direct.QueryRow("SELECT count(*), ("+annBalance+") FROM orders").Scan(&got, &balance))
		if got != want || balance != 100000-300*want {
			t.Fatalf("got %d orders and a balance of %d, want %d orders", got, balance, want)
		}
	}

	order(201).want(t, 500, false) // the unknown item makes COMMIT fail
	_, err = direct.Exec("INSERT INTO items VALUES ('tea')")
	check(t, err)
	order(500).want(t, 500, false)
	wantOrders(0)

	var duplicates sync.WaitGroup
	for range 10 {
		duplicates.Go(func() {
			if got := order(201); got.status != 201 && got.status != 409 {
				t.Errorf("got %+v, want 201 or 409", got)
			}
		})
	}
	duplicates.Wait()
	order(201).want(t, 201, true)
	wantOrders(1)

	placeTea(t.Context()) // outside a transaction it works as before
	wantOrders(2)
}
