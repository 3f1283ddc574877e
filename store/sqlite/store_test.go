package sqlite_test

import (
	"database/sql"
	"path/filepath"
	"slices"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/sqlite"
	"github.com/retryproof/retryproof/store/storetest"
)

var (
	must        = txtest.Must
	wantNotDone = txtest.WantNotDone
)

// mode is a way to open a store.
type mode struct {
	name             string
	inMemory, handle bool
}

func eachMode(t *testing.T, test func(*testing.T, mode)) {
	for _, m := range []mode{
		{name: "file"},
		{name: "memory", inMemory: true},
		{name: "handle", handle: true},
		{name: "memory-handle", inMemory: true, handle: true},
	} {
		// The two remaining modes cover both values of each setting.
		if testing.Short() && m.inMemory != m.handle {
			continue
		}

		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			test(t, m)
		})
	}
}

func (m mode) newPath(t *testing.T) string {
	if m.inMemory {
		return ":memory:"
	}
	return filepath.Join(t.TempDir(), "store.db")
}

func (m mode) open(t *testing.T, config sqlite.Config) (s *sqlite.Store) {
	t.Helper()
	config.Migrate = true

	var err error
	if m.handle {
		db := openHandle(t, config.DSN())
		if m.inMemory {
			db.SetMaxOpenConns(1)
		}
		config.Path = ""
		s, err = sqlite.New(t.Context(), db, config)
	} else {
		s, err = sqlite.Open(t.Context(), config)
	}
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

func openHandle(t *testing.T, dsn string) *sql.DB {
	t.Helper()
	db, err := sql.Open("sqlite", dsn)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func (m mode) database(t *testing.T, config sqlite.Config) storetest.Database {
	s := m.open(t, config)
	d := storetest.FromTransactor(s)
	if !m.inMemory {
		d.Second = func(t *testing.T) storetest.Database { return m.database(t, config) }
		d.Reopen = func(t *testing.T) storetest.Database {
			must(t, s.Close())
			return m.database(t, config)
		}
	}
	return d
}

func TestStore_Conformance(t *testing.T) {
	t.Parallel()
	tables := slices.Concat(storetest.Tables(), retryproof.Tables())

	eachMode(t, func(t *testing.T, m mode) {
		storetest.Run(t, storetest.Traits{}, func(t *testing.T) storetest.Database {
			return m.database(t, sqlite.Config{Path: m.newPath(t), Tables: tables})
		})
	})
}

// A process writes a row that it remembers without reading it, on the condition that its version is
// unchanged. That is safe only if no other process can issue the same version.
func TestUpdate_SeesRowThatOtherProcessesRecreated(t *testing.T) {
	t.Parallel()
	type note struct{ id, text string }
	notes := store.NewTable("notes", func(n *note, c *store.Columns) {
		store.Text(c, "id", &n.id)
		c.Key()
		c.Changes()
		store.Text(c, "text", &n.text)
	})

	config := sqlite.Config{Path: mode{}.newPath(t), Tables: []*store.Schema{notes.Schema}}
	mode{}.open(t, config) // creates the installation ID, so that the others start alike
	first, second, third := mode{}.open(t, config), mode{}.open(t, config), mode{}.open(t, config)

	update := func(db store.DB, decide func(*store.Tx)) {
		t.Helper()
		must(t, db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
			decide(tx)
			return nil
		}}))
	}

	update(first, func(tx *store.Tx) { notes.Insert(tx, &note{"a", "old"}) })
	update(second, func(tx *store.Tx) { notes.Delete(tx, store.S("a")) })
	update(third, func(tx *store.Tx) { notes.Insert(tx, &note{"a", "new"}) })
	update(first, func(tx *store.Tx) { notes.Put(tx, &note{"a", notes.Get(tx, store.S("a")).text + "!"}) })

	got, err := notes.Find(t.Context(), first, store.S("a"))
	if err != nil || got.text != "new!" {
		t.Errorf("got %+v, %v, want the text new!", got, err)
	}
}

func TestNew_RejectsUnsafeHandles(t *testing.T) {
	t.Parallel()
	file := "file:" + filepath.Join(t.TempDir(), "store.db")
	waits := file + "?_pragma=busy_timeout(1000)"

	for _, dsn := range []string{
		":memory:",
		file,
		waits + "&_pragma=synchronous(OFF)",
		waits + "&_pragma=synchronous(NORMAL)", // the default of mattn/go-sqlite3
		waits + "&_pragma=journal_mode(OFF)",
	} {
		_, err := sqlite.New(t.Context(), openHandle(t, dsn), sqlite.Config{Migrate: true})
		wantNotDone(t, err, retrytype.CodeInvalid)
	}
}

func TestOpen_RejectsMissingTables(t *testing.T) {
	t.Parallel()
	_, err := sqlite.Open(t.Context(), sqlite.Config{Path: ":memory:"})
	wantNotDone(t, err, retrytype.CodeMisconfigured)
}
