package main

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/store"
)

func TestDecoding_SurvivesModeChangesAndLostSlot(t *testing.T) {
	t.Parallel()
	data, database := t.TempDir(), testservice.FreshPostgres(t)
	db, err := open.Store(t.Context(), database, app.Tables(), open.MigrateSchema)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	posted, at := 0, time.Now()
	post := func() {
		posted++
		ref := fmt.Sprint("pay_", posted)
		posting := ledger.Posting{Account: payments.MerchantAccount("m2"), Currency: "USD", Amount: 5, Ref: ref}
		if err := db.DB.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error { return ledger.Post(tx, "transit", posting, at) }}); err != nil {
			t.Fatal(err)
		}
	}

	for _, process := range []struct {
		totals   string
		slotLost bool
		warning  string
	}{
		{"serve", false, ""},
		{"decoding", false, ""},
		{"decoding", false, ""},
		{"decoding", true, "recreating"},
		{"serve", false, "pg_drop_replication_slot('retryproof_ins_"},
		{"decoding", false, ""},
	} {
		post() // while the server is down

		// PostgreSQL releases the slot some time after the previous process has disconnected.
		testservice.SQL(t, database, `DO $$ BEGIN
			WHILE EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database() AND active) LOOP
				PERFORM pg_sleep(0.02);
			END LOOP;
		END $$`)
		if process.slotLost {
			testservice.SQL(t, database,
				"SELECT pg_terminate_backend(active_pid, 60000), pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
		}

		s := startServe(t, data, "--store", database, "--totals", process.totals)
		counted := func() {
			s.eventually("/merchants/m2/totals",
				fmt.Sprintf(`"total":%d,"count":%d}`, 5*posted, posted))
		}

		counted()
		post()
		counted()
		s.eventually("/metrics", "\nretryproof_totals_lag_seconds 0\n")
		if process.totals == "decoding" {
			s.eventually("/metrics", "\nretryproof_totals_slot_bytes ")
		}

		counted()
		s.stop()
		if got := s.stderr.String(); !strings.Contains(got, process.warning) ||
			process.warning == "" && strings.Contains(got, "slot") {
			t.Errorf("%+v: got the log %s", process, got)
		}
	}
}

func TestDecoding_StartupNamesMissingPrerequisites(t *testing.T) {
	t.Parallel()
	wantStartError(t, "--store postgres://", "--data", t.TempDir(), "--totals", "decoding")
	database := testservice.FreshPostgres(t)
	reader, err := url.Parse(database)
	if err != nil {
		t.Fatal(err)
	}

	role := strings.TrimPrefix(reader.Path, "/")
	reader.User = url.UserPassword(role, "hunter2")
	testservice.SQL(t, database, "CREATE ROLE "+role+" LOGIN PASSWORD 'hunter2'")
	t.Cleanup(func() { testservice.SQL(t, database, "DROP ROLE "+role) })
	data, flags := t.TempDir(), []string{
		"--store", database, "--totals", "decoding", "--decoding-url", reader.String(),
	}

	for _, c := range []struct{ hint, fix string }{
		{
			"CREATE PUBLICATION",
			"CREATE PUBLICATION retryproof FOR TABLE retryproof.ledger_changes WITH (publish = 'insert')",
		},
		{"REPLICATION", "ALTER ROLE " + role + " REPLICATION"},
	} {
		code, _, stderr := runHere(t, append([]string{
			"serve", "--listen", "127.0.0.1:0", "--data", data,
		}, flags...)...)
		if code != cli.ExitFailure || !strings.Contains(stderr, c.hint) || strings.Contains(stderr, "hunter2") {
			t.Errorf("got %d, %q, want 1 and %q", code, stderr, c.hint)
		}
		testservice.SQL(t, database, c.fix)
	}

	s := startServe(t, data, flags...)
	s.pay("key-1", 3000)
	s.eventually("/merchants/m1/totals", `"total":3000`)
	s.stop()
}

func TestDecoding_RejectsOtherDatabase(t *testing.T) {
	t.Parallel()
	data, ours, other := t.TempDir(), testservice.FreshPostgres(t), testservice.FreshPostgres(t)
	db, err := open.Store(t.Context(), ours, app.Tables(), open.MigrateSchema)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	// Simulate our database being a copy of the other one.
	testservice.SQL(t, other,
		"SELECT pg_create_logical_replication_slot('retryproof_"+string(db.DB.ID())+"', 'pgoutput')")

	for log, want := range map[string]string{other: "the same database", ours: "belongs to"} {
		code, _, stderr := runHere(t, "serve", "--listen", "127.0.0.1:0", "--data", data,
			"--store", ours, "--totals", "decoding", "--decoding-url", log)
		if code != cli.ExitFailure || !strings.Contains(stderr, want) {
			t.Errorf("got %d, %q, want 1 and %q", code, stderr, want)
		}
	}
}
