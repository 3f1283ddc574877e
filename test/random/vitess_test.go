package random

import (
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/migration"
	"github.com/retryproof/retryproof/store/mysql"
)

func TestContract_HoldsOnVitess(t *testing.T) {
	t.Parallel()
	k := newKeyspace(t)

	runSeeds(t, 8, 4, func(t *testing.T, seed uint64) *world {
		p := newPlan(seed, true)
		p[oneShard] = true     // the connection then reports the real shards
		p.remove(periodicJobs) // the library rejects them

		w := newWorldOf(p, seed, k.addTables(t))
		w.run()
		return w
	})
}

// A keyspace has two shards. Seeds share it, and have their own tables.
type keyspace struct {
	control, name, global, dsn string

	mu      sync.Mutex
	vschema struct {
		Sharded  bool           `json:"sharded"`
		Vindexes map[string]any `json:"vindexes"`
		Tables   map[string]any `json:"tables"`
	}
}

func newKeyspace(t *testing.T) *keyspace {
	k := &keyspace{control: os.Getenv("RETRYPROOF_TEST_VITESS"), name: randomName(), global: randomName()}
	if k.control == "" {
		t.Skip("run scripts/test.sh --only vitess, or set RETRYPROOF_TEST_VITESS")
	}

	t.Cleanup(func() {
		execute(t, "", k.control, "remove", k.name)
		execute(t, "", k.control, "remove", k.global)
	})
	execute(t, "", k.control, "add", k.global+"/0", k.name+"/-80", k.name+"/80-")
	k.dsn = "tcp(" + execute(t, "", k.control, "address", "vtgate") + ")/" + k.name + "?interpolateParams=true"
	return k
}

func (k *keyspace) addTables(t *testing.T) poolOpener {
	config := mysql.Config{Tables: shopTables, Prefix: randomName() + "_", GlobalKeyspace: k.global}
	files := must(migration.Generate(migration.Config{
		Dialect:        "mysql",
		Format:         "golang-migrate",
		Tables:         config.Tables,
		Namespace:      config.Prefix,
		GlobalKeyspace: k.global,
	}))
	comment, _, _ := strings.Cut(files[0].SQL, "*/")
	_, vschema, _ := strings.Cut(comment, "\n")

	k.mu.Lock()
	defer k.mu.Unlock()
	check(json.Unmarshal([]byte(vschema), &k.vschema)) // adds to the maps
	execute(t, "", k.control, "ctl", "ApplyVSchema", "--vschema", string(must(json.Marshal(k.vschema))), k.name)

	// The pool has no limit, as the guide asks.
	return func(_ int, migrate bool) (database, func() error) {
		pool, config := must(sql.Open("mysql", k.dsn)), config
		pool.SetMaxIdleConns(16)
		config.Migrate = migrate

		var db *mysql.Store
		check(eventually(func() (err error) { // the gateway takes a moment to learn of tablets and tables
			db, err = mysql.New(background, pool, config)
			return err
		}))
		return shardedDriver{driver[*sql.Tx]{db}, db}, func() error {
			_ = db.Close()
			return pool.Close()
		}
	}
}

type shardedDriver struct {
	database
	store *mysql.Store
}

func (d shardedDriver) Shards() map[string]store.DB { return d.store.Shards() }

func randomName() string { return "n" + strings.ToLower(rand.Text()[:6]) }

// execute runs a program and returns its output.
func execute(t *testing.T, input, program string, args ...string) string {
	t.Helper()
	var problems strings.Builder
	cmd := exec.CommandContext(background, program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &problems

	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", program, err, &problems)
	}
	return strings.TrimSpace(string(output))
}

// eventually repeats try for a minute or until it succeeds, and returns its last error.
func eventually(try func() error) error {
	for began := time.Now(); ; time.Sleep(time.Second) {
		if err := try(); err == nil || time.Since(began) > time.Minute {
			return err
		}
	}
}
