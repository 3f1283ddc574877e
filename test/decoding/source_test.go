package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/patterns/stream/postgres"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
	database "github.com/retryproof/retryproof/store/postgres"
)

// tally is the result type of these tests.
type tally struct {
	Name  string
	Count int64
}

var tallies = stream.NewTables("tallies", func(t *tally, c *store.Columns) {
	store.Text(c, "name", &t.Name)
	c.Key()
	c.Changes()
	store.Int(c, "count", &t.Count)
})

// byName counts rows by their "name" column and dead-letters rows without it.
var byName = stream.Program[tally, postgres.Row]{
	Tables: tallies,
	Row: func(r postgres.Row) (tally, error) {
		if name, ok := r.Columns["name"]; ok {
			return tally{Name: name}, nil
		}
		return tally{}, errors.New("the row has no name")
	},
	Step: func(t tally, _ postgres.Row) tally { t.Count++; return t },
}

// fixture holds a test's table, publication, slot and job state.
type fixture struct {
	*testing.T
	config postgres.Config
	conn   *pgx.Conn
	db     store.DB
	// saved is the position of the last checkpoint.
	saved    stream.Position
	observed []string
}

func newFixture(t *testing.T, url string) *fixture {
	t.Helper()
	name := "decoding_" + strings.ToLower(entropy.Token(entropy.System())[:10])
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}

	w := &fixture{
		T:      t,
		config: postgres.Config{URL: url, Publication: name, Slot: name},
		conn:   conn,
		db:     memory.New(),
	}

	w.exec("CREATE TABLE " + name + " (id int, name text); ALTER TABLE " + name + " REPLICA IDENTITY FULL")
	w.exec("CREATE PUBLICATION " + name + " FOR TABLE " + name)
	t.Cleanup(func() {
		w.cleanup("SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots WHERE slot_name = '$t' AND active")
		w.cleanup("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '$t'")
		w.cleanup("DROP PUBLICATION $t; DROP TABLE public.$t")
		_ = conn.Close(context.Background())
	})
	return w
}

func (w *fixture) cleanup(sql string) {
	if _, err := w.conn.Exec(context.Background(), strings.ReplaceAll(sql, "$t", w.config.Slot), pgx.QueryExecModeSimpleProtocol); err != nil {
		w.Error(err)
	}
}

// exec runs statements, in which $t is the table.
func (w *fixture) exec(sql string) {
	w.Helper()
	if _, err := w.conn.Exec(w.Context(), strings.ReplaceAll(sql, "$t", w.config.Slot), pgx.QueryExecModeSimpleProtocol); err != nil {
		w.Fatal(err)
	}
}

// watched records the checkpointed position and can crash before confirming it.
type watched struct {
	*postgres.Source
	fixture *fixture
	crashes bool
}

var errCrash = errors.New("crash")

func (s watched) Confirm(ctx context.Context, at stream.Position) error {
	s.fixture.saved = at
	if s.crashes {
		return errCrash
	}
	return s.Source.Confirm(ctx, at)
}

// run runs a job for n steps and abandons it without calling Close.
func (w *fixture) run(source *postgres.Source, n int, crashes bool) error {
	w.Helper()
	return w.runUntil(source, crashes, func() bool { n--; return n == 0 })
}

// runUntil runs a job until done returns true, for at most 600 steps, because batch sizes depend
// on timing.
func (w *fixture) runUntil(source *postgres.Source, crashes bool, done func() bool) error {
	w.Helper()
	if crashes {
		w.Cleanup(source.Close) // holds the slot like a hung process
	} else {
		defer source.Close()
	}

	job, err := stream.New(w.db, watched{source, w, crashes}, byName, stream.Config{
		SingleProcess:   true,
		Batch:           4,
		CheckpointEvery: time.Nanosecond,
		WriteEvery:      time.Nanosecond,
		Observe:         func(what, _ string) { w.observed = append(w.observed, what) },
	})
	if err != nil {
		w.Fatal(err)
	}

	for range 600 {
		if _, err := job.RunOnce(w.Context()); err != nil {
			return err
		}

		var passed bool
		err := w.conn.QueryRow(
			w.Context(),
			"SELECT coalesce(confirmed_flush_lsn > nullif($1, '')::pg_lsn, false) FROM pg_replication_slots WHERE slot_name = $2",
			string(w.saved),
			w.config.Slot,
		).Scan(&passed)
		if err != nil || passed {
			w.Fatalf("the slot is confirmed beyond the checkpoint at %s, or gone: %v", w.saved, err)
		}

		if done() {
			break
		}
	}
	return nil
}

func (w *fixture) source() *postgres.Source {
	w.Helper()
	s, err := postgres.NewSource(w.config)
	if err != nil {
		w.Fatal(err)
	}
	return s
}

func (w *fixture) want(name string, want int64) {
	w.Helper()
	if got := w.count(name); got != want {
		w.Errorf("%s: got %d, want %d", name, got, want)
	}
}

func (w *fixture) count(name string) int64 {
	w.Helper()
	rows, err := tallies.Get(w.Context(), w.db, "main", []tally{{Name: name}})
	if err != nil {
		w.Fatal(err)
	}
	return rows[0].Count
}

// Transactions have several rows and span batches.
func TestSource_CountsCommittedRowsOnceAcrossCrashes(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	if err := w.run(w.source(), 1, false); err != nil { // creates the slot
		t.Fatal(err)
	}

	want := int64(0)
	for round := range 12 {
		w.exec("BEGIN; INSERT INTO $t SELECT n, 'kept' FROM generate_series(1, 7) n; COMMIT")
		w.exec("BEGIN; INSERT INTO $t VALUES (1, 'rolled back'); ROLLBACK")
		w.exec("BEGIN; INSERT INTO $t VALUES (1, 'kept'); SAVEPOINT s; INSERT INTO $t VALUES (1, 'rolled back'); ROLLBACK TO s; INSERT INTO $t VALUES (1, 'kept'); COMMIT")
		want += 9
		crashes := round%3 != 0
		if err := w.run(w.source(), 1+round%4, crashes); err != nil && !errors.Is(err, errCrash) {
			t.Fatal(err)
		}
	}

	for n := 0; n < 50 && w.count("kept") < want; n++ {
		if err := w.run(w.source(), 5, false); err != nil {
			t.Fatal(err)
		}
	}

	w.want("kept", want)
	w.want("rolled back", 0)
	if len(w.observed) == 0 ||
		strings.ReplaceAll(strings.Join(w.observed, ""), stream.ObservedDuplicate, "") != "" {
		t.Errorf("got %q, want one or more duplicates and nothing else", w.observed)
	}
}

func TestSource_HeartbeatAdvancesWatermark(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	var began time.Time
	if err := w.conn.QueryRow(t.Context(), "SELECT clock_timestamp()").Scan(&began); err != nil {
		t.Fatal(err)
	}
	if err := w.runUntil(w.source(), false, func() bool { return w.saved != "" }); err != nil {
		t.Fatal(err)
	}

	last, err := stream.Last(t.Context(), w.db, "main")
	if err != nil || last.Watermark.Before(began.Truncate(time.Microsecond)) {
		t.Errorf("got %+v, %v, want a watermark after %v", last, err, began)
	}
}

func TestSource_SchemaChangeDeadLettersRows(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	if err := w.run(w.source(), 1, false); err != nil {
		t.Fatal(err)
	}

	w.exec("INSERT INTO $t VALUES (1, 'a'); UPDATE $t SET name = 'b'; DELETE FROM $t")
	w.exec("ALTER TABLE $t RENAME name TO label; INSERT INTO $t VALUES (2, 'a')")
	w.exec("ALTER TABLE $t RENAME label TO name; ALTER TABLE $t ADD more int; INSERT INTO $t VALUES (3, 'a', 1)")
	if err := w.runUntil(w.source(), false, func() bool { return w.count("a") >= 2 }); err != nil {
		t.Fatal(err)
	}

	w.want("a", 2)
	w.want("b", 0)
	if got := strings.Join(w.observed, " "); got != stream.ObservedDeadLetter {
		t.Errorf("got %q, want one dead letter", got)
	}
}

func TestSource_LostSlotFailsUntilRenewed(t *testing.T) {
	t.Parallel()
	url, _ := testservice.PostgresPair(t)
	w := newFixture(t, url)
	if err := w.runUntil(w.source(), false, func() bool { return w.saved != "" }); err != nil {
		t.Fatal(err)
	}

	slot, err := w.config.Inspect(t.Context())
	if err != nil || slot.Warning() != "" {
		t.Errorf("got %q, %v, want no warning", slot.Warning(), err)
	}

	w.exec("INSERT INTO $t VALUES (1, 'lost')")
	w.exec("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'")
	w.exec("SELECT pg_reload_conf()")
	for n := 0; n < 20 && slot.Status != "lost"; n++ {
		w.exec("SELECT pg_logical_emit_message(false, 'fill', repeat('x', 1000)), pg_switch_wal()")
		w.exec("CHECKPOINT")
		if slot, err = w.config.Inspect(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	var log strings.Builder
	if _, err := w.config.Watch(slog.New(slog.NewTextHandler(&log, nil)))(t.Context()); err != nil ||
		!strings.Contains(log.String(), "has lost events") {
		t.Errorf("got %+v, %v and %q, want a lost slot", slot, err, &log)
	}

	source := w.source()
	if err := w.run(source, 1, false); retrytype.CodeOf(err) != retrytype.CodePermanent {
		t.Fatalf("got %v, want CodePermanent", err)
	}
	if err := source.Renew(t.Context()); err != nil {
		t.Fatal(err)
	}

	w.exec("INSERT INTO $t VALUES (2, 'kept')")
	for range 2 {
		if err := w.runUntil(source, false, func() bool { return w.count("kept") > 0 }); err != nil {
			t.Fatal(err)
		}
	}

	w.want("kept", 1)
	w.want("lost", 0)
	if err := w.run(w.source(), 1, false); err != nil {
		t.Errorf("another source after the first checkpoint: %v", err)
	}
}

func TestSlot_Warning(t *testing.T) {
	t.Parallel()
	for want, slot := range map[string]postgres.Slot{
		"":               {Status: "reserved", RetainedBytes: 5 << 20, RemainingBytes: -1},
		"2048 MB":        {Status: "extended", RetainedBytes: 2 << 30, RemainingBytes: -1},
		"3 MB":           {Status: "reserved", RetainedBytes: 2 << 30, RemainingBytes: 3 << 20},
		"5 MB":           {Status: "unreserved", RetainedBytes: 5 << 20},
		"does not exist": {},
		"Source.Renew":   {Status: "lost"},
	} {
		if got := slot.Warning(); !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("%+v: got %q, want %q", slot, got, want)
		}
	}
}

func TestSource_ComputesTotalsFromPostings(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	db, err := database.Open(t.Context(), database.Config{
		URL:     w.config.URL,
		Schema:  w.config.Slot,
		Tables:  app.Tables(),
		Migrate: true,
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { w.cleanup("DROP SCHEMA $t CASCADE") })
	t.Cleanup(func() { _ = db.Close() })
	w.exec("ALTER PUBLICATION $t ADD TABLE $t.postings")
	source := w.source()
	defer source.Close()

	job, err := stream.New(db, source, program(), stream.Config{SingleProcess: true, WriteEvery: time.Nanosecond})
	if err != nil {
		t.Fatal(err)
	}

	at := time.Date(2026, 12, 22, 23, 59, 0, 0, time.UTC)
	got := ""
	for n := range 5 {
		if _, err := job.RunOnce(t.Context()); err != nil { // the first call creates the slot
			t.Fatal(err)
		}
		posting := ledger.Posting{Account: payments.MerchantAccount("m1"), Currency: "USD", Amount: 5, Ref: fmt.Sprint("pay_", n)}
		if err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error { return ledger.Post(tx, "transit", posting, at) }}); err != nil {
			t.Fatal(err)
		}
	}

	for n := 0; n < 600 && got != "{m1 2026-12-22 USD 25 5 false}"; n++ {
		if _, err := job.RunOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
		got = ""
		if err := program().Tables.Each(t.Context(), db, "main", nil, nil, func(r totals.Total) bool { got += fmt.Sprint(r); return true }); err != nil {
			t.Fatal(err)
		}
	}

	if got != "{m1 2026-12-22 USD 25 5 false}" {
		t.Errorf("got %s, want 5 payments of 5", got)
	}
}

func TestSource_RejectsBadConfigAndPositions(t *testing.T) {
	t.Parallel()
	if _, err := postgres.NewSource(postgres.Config{Slot: "x y", Publication: "'"}); err == nil ||
		strings.Count(err.Error(), "\n") != 1 {
		t.Errorf("got %v, want two errors", err)
	}

	w := newFixture(t, testservice.Postgres(t))
	for _, at := range []stream.Position{"x", "1/", "0/1"} { // the last is valid but not retained
		if err := w.source().Seek(t.Context(), at); err == nil {
			t.Errorf("%s: got no error", at)
		}
	}

	w.config.Publication = "missing"
	if err := w.source().Seek(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "CREATE PUBLICATION") {
		t.Errorf("got %v, want a CREATE PUBLICATION hint", err)
	}
}

func TestPrepare_IsSafeConcurrently(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	for _, lacking := range []string{"DROP PUBLICATION $t", "ALTER PUBLICATION $t DROP TABLE $t"} {
		w.exec(lacking)
		errs := make(chan error)
		for range 3 {
			go func() { errs <- w.config.Prepare(t.Context(), "public", w.config.Slot) }()
		}
		if err := errors.Join(<-errs, <-errs, <-errs); err != nil {
			t.Fatal(err)
		}
		w.exec("INSERT INTO $t VALUES (1, 'a')")
	}

	if err := w.runUntil(w.source(), false, func() bool { return w.count("a") >= 2 }); err != nil {
		t.Fatal(err)
	}
	w.want("a", 2)
}

// A pooler keeps the server session, and any session-level lock, after its client disconnects.
func TestPrepare_LeaksNoLockThroughPooler(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	pooled := w.config
	pooled.URL = testservice.PgBouncer(t) + "&default_query_exec_mode=exec" // avoids prepared statements
	if err := pooled.Prepare(t.Context(), "public", pooled.Slot); err != nil {
		t.Fatal(err)
	}
	var free bool
	if err := w.conn.QueryRow(t.Context(), "SELECT pg_try_advisory_xact_lock(hashtext($1))", pooled.Publication).Scan(&free); err != nil || !free {
		t.Errorf("got free %v, %v, want the lock free for the next process", free, err)
	}
}

func TestRenew_PreservesSlotOfOtherDatabase(t *testing.T) {
	t.Parallel()
	w := newFixture(t, testservice.Postgres(t))
	w.exec("SELECT pg_create_logical_replication_slot('$t', 'pgoutput')")
	u, err := url.Parse(w.config.URL)
	if err != nil {
		t.Fatal(err)
	}

	u.Path = "/postgres"
	other, err := postgres.NewSource(postgres.Config{URL: u.String(), Slot: w.config.Slot})
	if err != nil {
		t.Fatal(err)
	}

	renewErr := other.Renew(t.Context())
	if got, err := w.config.Inspect(t.Context()); renewErr == nil || err != nil || got.Status == "" {
		t.Errorf("got %v and slot %+v, %v, want an error and the slot intact", renewErr, got, err)
	}
}
