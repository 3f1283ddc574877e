package random

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store/postgres"
)

// Odd seeds give callers homes, and even ones use strong claims. Each request goes to either Region,
// and replication stops for up to 20 seconds. At the end, both servers must have the same rows, and
// replication must never have failed.
func TestContract_HoldsOnRegions(t *testing.T) {
	t.Parallel()
	servers := strings.Fields(os.Getenv("RETRYPROOF_TEST_REGIONS"))
	if len(servers) != 2 {
		t.Skip("run scripts/test.sh --only regions, or set RETRYPROOF_TEST_REGIONS")
	}

	runSeeds(t, 16, 8, func(t *testing.T, seed uint64) *world {
		p := newPlan(seed, true)
		p[strongClaims] = seed%2 == 0
		p.remove(broker, addedBroker, periodicJobs) // the library rejects them

		r1, r2 := newRegionalDatabase(t, servers[0]), newRegionalDatabase(t, servers[1])
		r1.copyTo(r2)
		r1.psql("CREATE PUBLICATION r1 FOR TABLES IN SCHEMA retryproof")
		r2.psql("CREATE PUBLICATION r2 FOR TABLES IN SCHEMA retryproof")
		r1.subscribe(r2, "r2")
		r2.subscribe(r1, "r1")

		w := newWorldOf(p, seed, r1.open, r2.open)
		w.within(w.faultsLast/2, func() { r1.lag(w) })
		w.within(w.faultsLast/2, func() { r2.lag(w) })
		w.run()

		if err := eventually(func() error { return r1.compare(r2) }); err != nil {
			w.violate(diverged, nil, "%v", err)
		}
		return w
	})
}

// diverged means that two Regions have written one row.
const diverged rule = "diverged"

var regionalTables = slices.Concat(shopTables, region.Tables())

// A regionalDatabase is one Region's copy. Its subscription to the other has its name.
type regionalDatabase struct {
	t              *testing.T
	bin, name, url string
}

func newRegionalDatabase(t *testing.T, address string) regionalDatabase {
	server := regionalDatabase{t: t, bin: testservice.Postgres16(t), url: address}
	d, location := server, must(url.Parse(address))
	d.name = randomName()
	location.Path = d.name
	d.url = location.String()

	server.psql("CREATE DATABASE " + d.name)
	t.Cleanup(func() { server.psql("DROP DATABASE " + d.name + " WITH (FORCE)") })
	return d
}

func (d regionalDatabase) psql(script string) string {
	return execute(d.t, script, filepath.Join(d.bin, "psql"), "-XqAt", "-v", "ON_ERROR_STOP=1", "-d", d.url)
}

func (d regionalDatabase) open(size int, migrate bool) (database, func() error) {
	config := postgres.Config{URL: d.url, Tables: regionalTables, Migrate: migrate, MaxConns: size, Logger: discard}
	db := must(postgres.Open(background, config))
	return driver[pgx.Tx]{db}, db.Close
}

func (d regionalDatabase) copyTo(other regionalDatabase) {
	_, closePool := d.open(4, true)
	check(closePool())
	other.psql(execute(d.t, "", filepath.Join(d.bin, "pg_dump"), "-d", d.url))
}

// subscribing prevents a deadlock: CREATE SUBSCRIPTION waits for the other server's transactions.
var subscribing sync.Mutex

func (d regionalDatabase) subscribe(other regionalDatabase, publication string) {
	subscribing.Lock()
	defer subscribing.Unlock()

	const create = "CREATE SUBSCRIPTION %s CONNECTION '%s' PUBLICATION %s WITH (origin = none, copy_data = false)"
	d.psql(fmt.Sprintf(create, d.name, other.url, publication))
	d.t.Cleanup(func() { d.psql("DROP SUBSCRIPTION " + d.name) })
}

// lag holds back the other Region's commits for a while.
func (d regionalDatabase) lag(w *world) {
	w.log("", "replication to %s stops", d.name)
	d.psql("ALTER SUBSCRIPTION " + d.name + " DISABLE")
	time.Sleep(w.upTo(2 * w.faultsLast))
	d.psql("ALTER SUBSCRIPTION " + d.name + " ENABLE")
	w.log("", "replication to %s resumes", d.name)
}

// compare returns an error unless both copies have the same rows, and replication has never failed.
func (d regionalDatabase) compare(other regionalDatabase) error {
	var dump strings.Builder
	for _, table := range slices.Concat(retryproof.Tables(), regionalTables) {
		fmt.Fprintf(&dump, "SELECT '%[1]s', t FROM retryproof.%[1]s t;\n", table.Name)
	}

	copies := map[string]int{}
	for _, db := range []regionalDatabase{d, other} {
		failures := db.psql("SELECT apply_error_count FROM pg_stat_subscription_stats WHERE subname = '" + db.name + "'")
		if failures != "0" {
			return fmt.Errorf("replication to %s has failed %s times", db.name, failures)
		}
		for row := range strings.SplitSeq(db.psql(dump.String()), "\n") {
			copies[row]++
		}
	}

	for row, n := range copies {
		if n%2 != 0 {
			return fmt.Errorf("only one Region has the row %s", row)
		}
	}
	return nil
}
