//go:build unix

package main

import (
	"database/sql"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/etcdtest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestGuides_EveryBlockRuns(t *testing.T) {
	t.Parallel()
	for guide, follow := range map[string]func(*testing.T, *reader){
		"payments/production.md": followProduction,
		"library/migrations.md":  followMigrations,
		"payments/restore.md":    followRestore,
		"payments/regions.md":    followRegions,
	} {
		t.Run(filepath.Base(guide), func(t *testing.T) {
			t.Parallel()
			r := &reader{t: t, guide: guide, dir: t.TempDir(), taken: map[string]bool{}}
			follow(t, r)

			for _, block := range testservice.Blocks(t, guide) {
				if !r.taken[block.Text] && block.NotRun == "" {
					t.Errorf("run this block, or put <!-- not run: REASON --> above it:\n%s", block.Text)
				}
			}
		})
	}
}

func quoted(text string) string { return "'" + text + "'" }

func followProduction(t *testing.T, r *reader) {
	owner, address := testservice.FreshPostgres(t), clitest.FreeAddress(t)
	r.replace("URL", quoted(owner))
	r.replace("TO app", "TO "+testservice.AppRole)
	r.replace("postgres://app:password@db/payments", testservice.AsRole(t, owner, testservice.AppRole))
	r.replace("nats://queue:4222", testservice.NATS(t))
	r.replace("KEY=…", "KEY="+pspemulator.DefaultAPIKey)
	r.replace("SECRET=…", "SECRET="+pspemulator.DefaultWebhookSecret)
	r.replace("https://api.stripe.com", r.startProviders())
	r.replace("127.0.0.1:9090", clitest.FreeAddress(t))

	r.shell("migrate --store")
	r.psql(owner, r.take("GRANT"))

	// The grants must also cover a table that a later release adds.
	r.psql(owner, "DROP TABLE retryproof.payments")
	r.shell("migrate --store")

	r.shell("serve", address)
	r.pay(address, "order-1")
}

func followMigrations(t *testing.T, r *reader) {
	owner := testservice.FreshMySQL(t)
	here, err := os.Getwd()
	r.check(err)
	r.output("go", "build", "-C", here, "-ldflags=-s -w", "-o", r.dir, "../retryproof")
	r.env = []string{"PATH=" + r.dir + ":" + os.Getenv("PATH")}

	r.shell("migrate generate")
	migration, err := os.ReadFile(filepath.Join(r.dir, "migrations", "00001_retryproof.sql"))
	r.check(err)

	handle, err := sql.Open("mysql", testservice.MySQLDSN(t, owner)+"?multiStatements=true")
	r.check(err)
	defer func() { _ = handle.Close() }()

	up, _, _ := strings.Cut(string(migration), "-- +goose Down")
	_, err = handle.ExecContext(t.Context(), up)
	r.check(err)

	db, err := mysql.Open(t.Context(), mysql.Config{
		URL:      testservice.MySQLApp(t, owner),
		Features: []store.Feature{store.FeatureKeys, store.FeatureOutbox},
	})
	r.check(err)
	r.check(db.Close())
}

func followRestore(t *testing.T, r *reader) {
	owner := testservice.FreshPostgres(t)
	r.replace("URL", quoted(owner))
	(&installation{t: t}).want(cli.ExitOK, "applied", "migrate", "up", "--store", owner)
	app := testservice.PostgresApp(t, owner, "retryproof")

	inPostgres := func() string { return r.psql(app, "SELECT count(*) FROM retryproof.payments") }
	loseAndRebuild(r, "pg_dump", "pg_restore", inPostgres, t.TempDir(), "--store", app)

	inSQLite := func() string {
		return r.output("sqlite3", "-cmd", ".timeout 30000", ".retryproof/ledger.db", "SELECT count(*) FROM retryproof_payments")
	}
	loseAndRebuild(r, ".backup", "cp copy.db", inSQLite, filepath.Join(r.dir, ".retryproof"))
}

// loseAndRebuild takes a payment between the blocks that contain backup and restore.
func loseAndRebuild(r *reader, backup, restore string, payments func() string, data string, flags ...string) {
	s := startServe(r.t, data, flags...)
	r.shell(backup)
	s.pay("k1", 3000)
	s.stop()

	r.shell(restore)
	if got := payments(); got != "0" {
		r.t.Fatalf("%s left %s payments, want 0", restore, got)
	}

	s = startServe(r.t, data, flags...)
	r.eventually("the lost payment", func() (string, bool) {
		got := payments()
		return got, got == "1"
	})
	s.wantCharges(1)
	s.stop()
}

func followRegions(t *testing.T, r *reader) {
	etcd := testservice.Etcd(t)
	primary, standby := testservice.PostgresPair(t)
	database := bothHosts(testservice.AsRole(t, standby, testservice.OwnerRole), primary)
	r1, r2 := clitest.FreeAddress(t), clitest.FreeAddress(t)

	r.replace("postgres://user:password@db-r1,db-r2,db-r3/payments", quoted(database))
	r.replace("https://r1.example", "http://"+r1)
	r.replace("https://r2.example", "http://"+r2)
	r.replace("…", "--merchants merchants.json --psp "+r.startProviders())
	r.env = []string{
		"RETRYPROOF_STORE=" + database, // exported by the first block
		"STRIPE_API_KEY=" + pspemulator.DefaultAPIKey,
		"STRIPE_WEBHOOK_SECRET=" + pspemulator.DefaultWebhookSecret,
	}

	stop := r.shell("regions add", r1, r2)
	r.pay(r1, "order-1")
	r.pay(r2, "order-2")

	changeSchema(r, primary, standby)
	r.pay(r2, "order-3")
	alertOnLag(r, primary, standby)

	r.shell("regions move")
	(&installation{t: t}).want(cli.ExitOK, "m1", "regions", "--store", database, "list", "--merchants")
	stop()

	clitest.WriteCertificate(t, r.dir)
	cert, key := filepath.Join(r.dir, "cert.pem"), filepath.Join(r.dir, "key.pem")
	cluster := etcdtest.Run(t, etcdtest.Config{Program: etcd, CertFile: cert, KeyFile: key})
	files := url.Values{"cacert": {cert}, "cert": {cert}, "key": {key}}
	r.replace("etcd-r1:2379,etcd-r2:2379,etcd-r3:2379", quoted(cluster.Members[0].TLSAddress+"?"+files.Encode()))

	r.shell("--keys", r1)
	r.pay(r1, "order-4")
}

// changeSchema removes an index, so that this build is a release that adds it.
func changeSchema(r *reader, primary, standby string) {
	const indexes = "SELECT indexname FROM pg_indexes WHERE tablename = 'payments' AND "
	index := r.psql(primary, indexes+"indexdef NOT LIKE '%UNIQUE%' LIMIT 1")
	find := indexes + "indexname = " + quoted(index)

	r.psql(primary, "DROP INDEX CONCURRENTLY retryproof."+index)
	r.awaitRows(standby, find, false)
	r.shell("migrate sql")
	r.awaitRows(standby, find, true)
}

func alertOnLag(r *reader, primary, standby string) {
	r.psql(primary, r.take("pg_monitor"))
	monitor, alert := testservice.AsRole(r.t, primary, "monitor"), r.take("pg_stat_replication")
	r.awaitRows(monitor, alert, false)

	r.psql(standby, "SELECT pg_wal_replay_pause()")
	r.awaitRows(monitor, alert, true)
	r.psql(standby, "SELECT pg_wal_replay_resume()")
	r.awaitRows(monitor, alert, false)

	r.psql(standby, "ALTER SYSTEM SET primary_conninfo = ''")
	r.psql(standby, "SELECT pg_reload_conf()")
	r.awaitRows(monitor, alert, true)
}
