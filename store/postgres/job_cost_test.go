//go:build integration

package postgres_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// mailing is a client with one job, behind a proxy.
type mailing[Tx any] struct {
	*retryproof.Client[Tx]
	job    *retryproof.Job[Tx, string]
	proxy  *proxy
	schema string
}

func newMailing[Tx any, S store.Transactor[Tx]](t *testing.T, open func(testing.TB, string, postgres.Config) S) mailing[Tx] {
	address, config := testservice.Postgres(t), testConfig(t)
	p := newProxy(t, address)
	client, err := retryproof.New[Tx](open(t, p.url(t, address), config), retryproof.Config{Service: "shop", Timeout: time.Minute})
	must(t, err)
	job, err := retryproof.DefineJob(client, "mail", func(context.Context, string) error { return nil })
	must(t, err)

	// The first transaction also stores the manifest.
	must(t, client.Transact(t.Context(), func(context.Context, Tx) error { return nil }))
	return mailing[Tx]{client, job, p, config.Schema}
}

func letters(n int, text string) []retryproof.StartItem[string] {
	items := make([]retryproof.StartItem[string], n)
	for i := range items {
		items[i].Scope.Key = retrytype.Key(fmt.Sprint(i))
		items[i].Input = text
	}
	return items
}

func (m mailing[Tx]) start(t *testing.T, items []retryproof.StartItem[string]) {
	t.Helper()
	must(t, m.Transact(t.Context(), func(ctx context.Context, tx Tx) error {
		_, err := m.job.StartMany(ctx, tx, items)
		return err
	}))
}

func asSuperuser(t *testing.T) *pgx.Conn {
	conn, err := pgx.Connect(t.Context(), testservice.PostgresAdmin(t, testservice.Postgres(t)))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// wantWriters checks the rows of a table, and how many transactions and savepoints have written them.
func wantWriters(t *testing.T, table string, wantRows, wantIDs int) {
	t.Helper()
	var rows, ids int
	must(t, asSuperuser(t).QueryRow(t.Context(), "SELECT count(*), count(DISTINCT xmin::text) FROM "+table).Scan(&rows, &ids))
	if rows != wantRows || ids != wantIDs {
		t.Errorf("%s has %d rows with %d transaction IDs, want %d with %d", table, rows, ids, wantRows, wantIDs)
	}
}

func (m mailing[Tx]) testStartMany(t *testing.T) {
	for i, n := range []int{10_000, 10_100} { // the second batch is mostly duplicates
		m.proxy.roundTrips.Store(0)
		m.start(t, letters(n, "news"))
		got := m.proxy.roundTrips.Load()
		t.Logf("%d starts took %d round trips", n, got)
		if got > 50 {
			t.Error("want at most 50")
		}
		wantWriters(t, m.schema+".operations", n, i+1)
	}
}

func TestStartMany_RoundTripsAndTransactionIDs(t *testing.T) {
	t.Parallel()
	t.Run("pgx", newMailing(t, newStore).testStartMany)
	t.Run("sql", newMailing(t, newSQLStore).testStartMany)
}

func (m mailing[Tx]) startEach(ctx context.Context, tx Tx) error {
	for _, item := range slices.Concat(letters(100, "news"), letters(1, "news")) {
		if _, err := m.job.Start(ctx, tx, item.Input, retryproof.OncePer(item.Scope)); err != nil {
			return err
		}
		if err := m.Publish(ctx, tx, retryproof.Event{Type: "mail.started"}); err != nil {
			return err
		}
	}
	return nil
}

func TestStart_LoopTakesOneTransactionID(t *testing.T) {
	t.Parallel()
	managed := newMailing(t, newSQLStore)
	must(t, managed.Transact(t.Context(), managed.startEach))

	own := newMailing(t, newStore)
	must(t, pgx.BeginFunc(t.Context(), asSuperuser(t), func(tx pgx.Tx) error { return own.startEach(t.Context(), tx) }))

	for _, schema := range []string{managed.schema, own.schema} {
		wantWriters(t, schema+".operations", 100, 1)
		wantWriters(t, schema+".outbox_events", 101, 1)
	}
}

// largeText returns 50 kB that PostgreSQL cannot compress.
func largeText() string {
	var text strings.Builder
	for text.Len() < 50_000 {
		text.WriteString(rand.Text())
	}
	return text.String()[:50_000]
}

// selectWAL sums the WAL since $1 for the tables, TOAST tables and indexes of the schema $2. Other tests
// share the server, so it leaves out their records, and the page images that their checkpoints cause.
const selectWAL = `WITH own AS (
		SELECT unnest(ARRAY[oid, reltoastrelid]) AS id FROM pg_class WHERE relnamespace = $2::text::regnamespace)
	SELECT coalesce(sum(record_length - fpi_length), 0)
	FROM pg_get_wal_records_info($1::text::pg_lsn, pg_current_wal_flush_lsn())
	WHERE split_part(split_part(block_ref, '/', 3), ' ', 1) IN (
		SELECT pg_relation_filenode(id)::text FROM own
		UNION SELECT pg_relation_filenode(indexrelid)::text FROM pg_index JOIN own ON indrelid = id)`

// walOf returns the bytes of WAL that f causes in a schema.
func walOf(t *testing.T, schema string, f func()) (bytes int) {
	ctx, conn := t.Context(), asSuperuser(t)
	var available bool
	must(t, conn.QueryRow(ctx, "SELECT 'pg_walinspect' IN (SELECT name FROM pg_available_extensions)").Scan(&available))
	if !available {
		t.Skip("the server lacks pg_walinspect; use scripts/services.sh")
	}

	// The temporary slot keeps a checkpoint from removing the WAL.
	const begin = "SELECT pg_current_wal_flush_lsn()::text FROM pg_create_physical_replication_slot($1, true, true)"
	var from string
	must(t, conn.QueryRow(ctx, begin, schema).Scan(&from))
	f()

	tx, err := conn.Begin(ctx)
	must(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, "CREATE EXTENSION IF NOT EXISTS pg_walinspect")
	must(t, err)
	must(t, tx.QueryRow(ctx, selectWAL, from, schema).Scan(&bytes))
	return bytes
}

func TestJob_WritesLargeInputOnce(t *testing.T) {
	t.Parallel()
	m := newMailing(t, newStore)
	items := letters(1, largeText())

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	stopped := make(chan error)
	go func() { stopped <- m.Run(ctx) }()
	defer func() { <-stopped }()
	defer cancel()

	bytes := walOf(t, m.schema, func() {
		m.start(t, items)
		for {
			record, err := m.job.Get(ctx, m.job.ID(items[0].Scope))
			must(t, err)
			if record.State == retrytype.StateSucceeded {
				return
			}
			must(t, clock.System().Sleep(ctx, 10*time.Millisecond))
		}
	})
	t.Logf("%d bytes of WAL", bytes)
	if bytes < 40_000 || bytes > 70_000 {
		t.Error("want one copy of the input, and at most 70 kB")
	}
}

// runUntil runs a client until the given number of its jobs have succeeded. The caller must call stop.
func runUntil(t *testing.T, client *retryproof.Client[pgx.Tx], schema string, want int) (stop func()) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	var running sync.WaitGroup
	running.Go(func() { _ = client.Run(ctx) })
	t.Cleanup(running.Wait)

	conn := asSuperuser(t)
	for got := 0; got != want; {
		must(t, clock.System().Sleep(ctx, 50*time.Millisecond))
		must(t, conn.QueryRow(ctx, "SELECT count(*) FROM "+schema+".operations WHERE state = 'SUCCEEDED'").Scan(&got))
	}
	return cancel
}

func TestJob_HugeLockedOrFailingItemDoesNotHoldUpItsBatch(t *testing.T) {
	t.Parallel()
	m := newMailing(t, newStore)
	locker, err := asSuperuser(t).Begin(t.Context())
	must(t, err)
	lock := func(id retrytype.ID) error {
		_, err := locker.Exec(t.Context(), "SELECT FROM "+m.schema+".operations WHERE id = $1 FOR UPDATE", id)
		return err
	}

	m.job, err = retryproof.DefineJob(m.Client, "mixed", func(ctx context.Context, text string) error {
		attempt, _ := retryproof.AttemptFromContext(ctx)
		switch text {
		case "fails":
			return io.EOF
		case "is locked before its finish":
			return lock(attempt.ID)
		}
		return nil
	})
	must(t, err)

	items := letters(200, "news")
	items[0].Input = "fails"
	items[1].Input = "is locked before its finish"
	items[2].Input = strings.Repeat(largeText(), 4)
	m.start(t, items)
	must(t, lock(m.job.ID(items[3].Scope)))

	defer runUntil(t, m.Client, m.schema, len(items)-3)()
	must(t, locker.Rollback(t.Context()))
}

func TestJob_ManyLockedJobsDoNotHideTheOthers(t *testing.T) {
	t.Parallel()
	m := newMailing(t, newStore)
	items := letters(200, "news")
	m.start(t, items[:50])

	// A long transaction that cancels these jobs would hold the same locks.
	locker, err := asSuperuser(t).Begin(t.Context())
	must(t, err)
	_, err = locker.Exec(t.Context(), "SELECT FROM "+m.schema+".operations FOR UPDATE")
	must(t, err)
	m.start(t, items[50:])

	defer runUntil(t, m.Client, m.schema, 150)()
	must(t, locker.Rollback(t.Context()))
}

// Many large rows would not fit in the one message that carries the COMMIT.
func TestStart_LargeInputDoesNotWaitForTheCommit(t *testing.T) {
	t.Parallel()
	m := newMailing(t, newStore)

	var inserted int
	must(t, m.Transact(t.Context(), func(ctx context.Context, tx pgx.Tx) error {
		if _, err := m.job.Start(ctx, tx, strings.Repeat("x", 2<<20)); err != nil {
			return err
		}
		return tx.QueryRow(ctx, "SELECT count(*) FROM "+m.schema+".operations").Scan(&inserted)
	}))
	if inserted != 1 {
		t.Errorf("got %d rows before the commit, want 1", inserted)
	}
}

func TestStatus_FetchesNoInputs(t *testing.T) {
	t.Parallel()
	m := newMailing(t, newStore)
	m.start(t, letters(20, largeText()))

	m.proxy.received.Store(0)
	status, err := admin.New(m.Client).Status(t.Context())
	must(t, err)
	got := m.proxy.received.Load()
	t.Logf("%d bytes fetched for 1 MB of inputs", got)
	if got > 200_000 || status.OldestWaitingAt.IsZero() {
		t.Errorf("got %+v, want waiting work and at most 200 kB", status)
	}
}

type wideRow struct {
	id, body string
	counts   [7]int
}

var wideRows = store.NewTable("test_wide", func(r *wideRow, c *store.Columns) {
	store.Text(c, "id", &r.id)
	c.Key()
	c.Changes()
	store.Raw(c, "body", &r.body)
	for i := range r.counts {
		store.Int(c, fmt.Sprint("count", i), &r.counts[i])
	}
})

func TestUpdate_AnyColumnsNeedFewStatementsAndKeepLargeValues(t *testing.T) {
	t.Parallel()
	ctx, config := t.Context(), testConfig(t)
	config.Tables = []*store.Schema{wideRows.Schema}
	s := newStore(t, testservice.Postgres(t), config)

	row := wideRow{id: "a", body: largeText()}
	put := store.Op{Decide: func(tx *store.Tx) error {
		wideRows.Put(tx, &row)
		return nil
	}}

	const query = `SELECT count(*), pg_table_size($1::text) FROM pg_prepared_statements WHERE statement LIKE 'UPDATE%'`
	var prepared, size int
	must(t, pgx.BeginFunc(ctx, s.Pool(), func(tx pgx.Tx) error {
		for subset := range 1 << len(row.counts) {
			for i := range row.counts {
				row.counts[i] += subset >> i & 1
			}
			must(t, s.Within(tx).Update(ctx, put))

			got, err := wideRows.Find(ctx, s.Within(tx), store.S(row.id))
			must(t, err)
			if *got != row {
				t.Fatalf("got counts %v and %d bytes, want %v", got.counts, len(got.body), row.counts)
			}
		}
		return tx.QueryRow(ctx, query, config.Schema+".test_wide").Scan(&prepared, &size)
	}))
	if prepared > 34 || size > 200_000 {
		t.Errorf("got %d prepared statements and a table of %d bytes, want at most 34 and 200 kB", prepared, size)
	}
}

func TestUpdate_OverTheLimitLeavesTransactionUsable(t *testing.T) {
	t.Parallel()
	s := newStore(t, testservice.Postgres(t), testConfig(t))
	body := strings.Repeat("x", 1<<20)

	must(t, s.Transact(t.Context(), store.TxOptions{}, func(ctx context.Context, tx pgx.Tx) error {
		err := s.Within(tx).Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
			for i := range 257 {
				wideRows.Insert(tx, &wideRow{id: fmt.Sprint(i), body: body})
			}
			return nil
		}})
		wantNotDone(t, err, retrytype.CodeTooLarge)
		return nil
	}))
}
