//go:build integration

package mysql_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/migration"
	"github.com/retryproof/retryproof/store/mysql"
)

// The tests named TestVitess are not parallel, because they share one gateway, which some of them kill
// or measure. Run them with scripts/test.sh --only vitess.

var (
	oneShard   = []string{"-"}
	twoShards  = []string{"-80", "80-"}
	fourShards = []string{"-40", "40-80", "80-c0", "c0-"}
)

// vitess runs an action of scripts/vitess.sh and returns its output.
func vitess(t testing.TB, args ...string) string {
	t.Helper()
	output, err := tryVitess(t, args...)
	must(t, err)
	return output
}

func tryVitess(t testing.TB, args ...string) (string, error) {
	command := os.Getenv("RETRYPROOF_TEST_VITESS")
	if command == "" {
		t.Skip("run scripts/test.sh --only vitess, or set RETRYPROOF_TEST_VITESS")
	}

	output, err := exec.Command(command, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("vitess %v: %w\n%s", args, err, output)
	}
	return strings.TrimSpace(string(output)), err
}

// keyspace is a sharded keyspace and its global keyspace. Each shard has its own vttablet and mysqld.
type keyspace struct {
	t            testing.TB
	name, global string
	shards       []string
	gateway      string
	db           *sql.DB

	vschema struct {
		Sharded  bool           `json:"sharded"`
		Vindexes map[string]any `json:"vindexes"`
		Tables   map[string]any `json:"tables"`
	}
}

func newKeyspace(t testing.TB, shards []string) *keyspace {
	t.Helper()
	name := "k" + strings.ToLower(rand.Text()[:6])
	k := &keyspace{t: t, name: name, global: "g" + name, shards: shards, gateway: vitess(t, "address", "vtgate")}

	t.Cleanup(func() {
		vitess(t, "remove", k.name)
		vitess(t, "remove", k.global)
	})
	vitess(t, append([]string{"add"}, k.tablets()...)...)

	k.db = connect(t, k.dsn(k.name))
	k.declare(`{"sharded": true, "vindexes": {"xxhash": {"type": "xxhash"}}, "tables": {}}`)
	k.awaitTablets()
	return k
}

// dsn interpolates parameters, so that each statement is one round trip.
func (k *keyspace) dsn(database string) string {
	return "tcp(" + k.gateway + ")/" + database + "?interpolateParams=true&timeout=5s"
}

func (k *keyspace) tablets() []string {
	names := []string{k.global + "/0"}
	for _, shard := range k.shards {
		names = append(names, k.name+"/"+shard)
	}
	return names
}

func (k *keyspace) awaitTablets() {
	await(k.t, "tablets", func(ctx context.Context) error {
		handle, err := sql.Open("mysql", k.dsn(""))
		must(k.t, err)
		defer func() { _ = handle.Close() }()

		handle.SetMaxOpenConns(1)
		for _, tablet := range k.tablets() {
			for _, statement := range []string{"USE `" + strings.Replace(tablet, "/", ":", 1) + "`", "SHOW TABLES"} {
				if _, err := handle.ExecContext(ctx, statement); err != nil {
					return err
				}
			}
		}

		// The gateway can serve a new keyspace before it lists the shards, which the driver reads.
		var shard string
		return k.db.QueryRowContext(ctx, "SHOW VITESS_SHARDS LIKE '"+k.name+"/%'").Scan(&shard)
	})
}

// declare merges a VSchema into that of the keyspace, and waits until the gateway has it.
func (k *keyspace) declare(vschema string) {
	must(k.t, json.Unmarshal([]byte(vschema), &k.vschema))
	marker := "v" + strings.ToLower(rand.Text()[:6])
	k.vschema.Vindexes[marker] = map[string]string{"type": "binary"}

	merged, err := json.Marshal(k.vschema)
	must(k.t, err)
	vitess(k.t, "ctl", "ApplyVSchema", "--vschema", string(merged), k.name)

	await(k.t, "VSchema", func(ctx context.Context) error {
		_, err := k.db.ExecContext(ctx, "SELECT id FROM "+marker+" WHERE id = 'a'")
		return err
	})
}

// generate returns the VSchema and the statements that "retryproof migrate generate" prints for config.
func (k *keyspace) generate(config mysql.Config) (vschema string, statements []string) {
	files, err := migration.Generate(migration.Config{
		Dialect:        "mysql",
		Format:         "golang-migrate",
		Features:       config.Features,
		Tables:         config.Tables,
		Namespace:      config.Prefix,
		GlobalKeyspace: k.global,
	})
	must(k.t, err)

	comment, script, _ := strings.Cut(files[0].SQL, "*/")
	_, vschema, _ = strings.Cut(comment, "\n")
	return vschema, strings.Split(strings.TrimSuffix(script, ";\n"), ";\n")
}

// migrate applies the generated VSchema and migration.
func (k *keyspace) migrate(features []store.Feature) {
	vschema, statements := k.generate(mysql.Config{Features: features})
	k.declare(vschema)
	execute(k.t, k.db, statements...)
}

// shardOf returns the name of the shard that holds a key.
func (k *keyspace) shardOf(key string) (shard string) {
	must(k.t, k.db.QueryRow("SELECT shard FROM xxhash WHERE id = ?", key).Scan(&shard))
	return shard
}

// tenantsOn splits tenants into those on a shard and the others.
func (k *keyspace) tenantsOn(shard string, tenants []string) (on, others []string) {
	for _, tenant := range tenants {
		if k.shardOf(tenant) == shard {
			on = append(on, tenant)
		} else {
			others = append(others, tenant)
		}
	}
	return on, others
}

// mysqld connects to the server behind a tablet.
func (k *keyspace) mysqld(tablet string) *sql.DB {
	return connect(k.t, "vt:vt@tcp("+vitess(k.t, "address", tablet+"/mysqld")+")/vt_"+strings.Split(tablet, "/")[0])
}

// commits returns how many transactions the gateway has committed that touched one shard, and several.
// The latter includes those that only read from the others.
func (k *keyspace) commits() (single, multi int) {
	response, err := http.Get("http://" + vitess(k.t, "address", "vtgate/web") + "/debug/vars")
	must(k.t, err)
	defer func() { _ = response.Body.Close() }()

	var vars struct {
		CommitModeTimings struct {
			Histograms map[string]struct{ Count int }
		}
	}
	must(k.t, json.NewDecoder(response.Body).Decode(&vars))
	return vars.CommitModeTimings.Histograms["Single"].Count, vars.CommitModeTimings.Histograms["Multi"].Count
}

// wantOneShardPerTransaction checks the transactions from now until the test ends.
func (k *keyspace) wantOneShardPerTransaction() {
	singleBefore, multiBefore := k.commits()
	k.t.Cleanup(func() {
		single, multi := k.commits()
		k.t.Logf("%d transactions touched one shard, and %d more than one", single-singleBefore, multi-multiBefore)
		if single == singleBefore || multi != multiBefore {
			k.t.Error("want every transaction to touch one shard")
		}
	})
}

func tenantNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("tenant-", i))
	}
	return slices.Clip(names)
}

// await calls check until it returns nil. It waits in real time, as the servers do.
func await(t testing.TB, what string, check func(context.Context) error) {
	t.Helper()
	for start := time.Now(); ; _ = clock.System().Sleep(t.Context(), 250*time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		err := check(ctx)
		cancel()

		if err == nil {
			return
		}
		if time.Since(start) > *patience {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

func equal[T comparable](what string, got, want T) error {
	if got != want {
		return fmt.Errorf("%s: got %+v, want %+v", what, got, want)
	}
	return nil
}
