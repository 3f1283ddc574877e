package drivers

// These tests restore a copy of a server's files under running replicas. It has the same timeline or
// server_id, as a snapshot on Aurora does.

import (
	"context"
	"database/sql"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
)

func TestSnapshot_UnderThreeReplicasOnPostgres(t *testing.T) {
	t.Parallel()
	live := testservice.FreshPostgres(t)
	config := installPostgres(t, postgres.Config{URL: live, Schema: "retryproof"})
	open := func() store.Transactor[pgx.Tx] {
		db, err := postgres.Open(t.Context(), config)
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}

	// A template is copied page by page, so even the tables' OIDs stay the same.
	name := strings.TrimPrefix(mustParseURL(t, live).Path, "/")
	run := func(statements ...string) {
		for _, statement := range statements {
			runStatement(t, testservice.PostgresAdmin(t, testservice.Postgres(t)), strings.ReplaceAll(statement, "{live}", name))
		}
	}
	t.Cleanup(func() { run("DROP DATABASE IF EXISTS {live}_copy") })

	snapshot := func() {
		run("ALTER DATABASE {live} ALLOW_CONNECTIONS false",
			"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{live}'",
			"CREATE DATABASE {live}_copy TEMPLATE {live} OWNER "+testservice.OwnerRole,
			"ALTER DATABASE {live} ALLOW_CONNECTIONS true")
	}
	restore := func() { run("DROP DATABASE {live} WITH (FORCE)", "ALTER DATABASE {live}_copy RENAME TO {live}") }
	restoreUnderReplicas(t, open, snapshot, restore)
}

func TestSnapshot_UnderThreeReplicasOnMySQL(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it starts a server three times; set -short=false")
	}

	server := mysqlNode{testservice.StartMySQL(t), t}
	address := newEndpoint(t, server.URL)
	config := installMySQL(t, mysql.Config{URL: testservice.FreshMySQLOn(t, address.url(server.URL))})
	open := func() store.Transactor[*sql.Tx] {
		db, err := mysql.Open(t.Context(), config)
		must(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}

	var data string
	must(t, server.superuser().QueryRow("SELECT @@datadir").Scan(&data))
	data = strings.TrimSuffix(data, "/")
	whileStopped := func(change func()) {
		server.Kill()
		change()
		server.Start()
		address.moveTo(server.URL)
	}

	snapshot := func() {
		// Unlike os.CopyFS, cp keeps the owner of the files.
		whileStopped(func() { must(t, exec.CommandContext(t.Context(), "cp", "-Rp", data, data+".copy").Run()) })
	}
	restore := func() {
		whileStopped(func() {
			must(t, os.RemoveAll(data))
			must(t, os.Rename(data+".copy", data))
		})
	}
	restoreUnderReplicas(t, open, snapshot, restore)
}

// restoreUnderReplicas restores a snapshot in which 20 payouts have yet to run, and so have 20 jobs that each
// make one, and 20 that each start one.
func restoreUnderReplicas[Tx any](t *testing.T, open func() store.Transactor[Tx], snapshot, restore func()) {
	direct, byDo, byStart := newFleet(t, open, "direct"), newFleet(t, open, "do"), newFleet(t, open, "start")
	fleets := []*fleet[Tx]{direct, byDo, byStart}
	direct.start(20)
	byDo.startJobs(false)
	byStart.startJobs(true)

	lineage := core.Lineage(open())
	snapshot()
	for _, f := range fleets {
		f.workInTurns()
		f.wantCalls("before the restore")
		f.keepBusy()
	}

	restore()
	if got := core.Lineage(open()); got != lineage {
		t.Fatalf("the lineage has changed from %q to %q, so the driver could report the restore", lineage, got)
	}
	for _, f := range fleets {
		for _, f.client = range slices.Repeat(f.replicas, 4) { // before any replica polls for a loss
			f.turn()
		}
		f.workInTurns()
		f.wantCalls("after the restore")

		status, err := admin.New(f.client).Status(t.Context())
		must(t, err)
		if status.Held != 20 {
			t.Errorf("%s: got %d held payouts, want 20", f.service, status.Held)
		}
	}
}

// fleet is three processes of a payer.
type fleet[Tx any] struct {
	*payer[Tx]
	replicas   []*retryproof.Client[Tx]
	settlement *retryproof.Job[Tx, settlement]
}

// settlement is the input of a job that makes or starts one payout.
type settlement struct {
	N       int // negative if there is nothing to pay
	ByStart bool
}

func newFleet[Tx any](t *testing.T, open func() store.Transactor[Tx], service string) *fleet[Tx] {
	f := &fleet[Tx]{payer: newPayer(t, open, payerConfig{service: service})}
	for range 3 {
		f.startProcess(open())
		client, payout := f.client, f.payout
		settle := func(ctx context.Context, in settlement) error {
			if in.N < 0 {
				return nil
			}
			scope := retrytype.Scope{Key: retrytype.Key(strconv.Itoa(in.N))}
			if !in.ByStart {
				return errOf(payout.Do(ctx, scope, in.N))
			}
			return client.Transact(ctx, func(ctx context.Context, tx Tx) error {
				return errOf(payout.Start(ctx, tx, scope, in.N))
			})
		}

		var err error
		f.settlement, err = retryproof.DefineJob(f.client, "settle", settle)
		must(t, err)
		f.replicas = append(f.replicas, f.client)
		f.turn()
	}
	return f
}

func (f *fleet[Tx]) startJobs(byStart bool) {
	must(f.t, f.client.Transact(f.t.Context(), func(ctx context.Context, tx Tx) error {
		for n := range 20 {
			if _, err := f.settlement.Start(ctx, tx, settlement{n, byStart}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// keepBusy gives each replica a job, so that each has just read the state of the database.
func (f *fleet[Tx]) keepBusy() {
	for _, f.client = range f.replicas {
		must(f.t, f.replicas[0].Transact(f.t.Context(), func(ctx context.Context, tx Tx) error {
			return errOf(f.settlement.Start(ctx, tx, settlement{N: -1}))
		}))
		f.turn()
	}
}

// workInTurns lets each replica work for a few minutes. They begin with a different one each time, so that a
// replica that has made no call meets the restored database first.
func (f *fleet[Tx]) workInTurns() {
	f.replicas = append(f.replicas[1:], f.replicas[0])
	for range 8 {
		for _, f.client = range f.replicas {
			f.work()
		}
		f.clock.Advance(15 * time.Second)
	}
}

func (f *fleet[Tx]) wantCalls(when string) {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()

	calls := 0
	for _, times := range f.calls {
		calls += len(times)
	}
	if len(f.calls) != 20 || calls != 20 {
		f.t.Fatalf("%s, %s: got %d calls for %d payouts, want 20 for 20", f.service, when, calls, len(f.calls))
	}
}
