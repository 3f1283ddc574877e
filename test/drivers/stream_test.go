package drivers

import (
	"context"
	"crypto/rand"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/mysql"
	"github.com/retryproof/retryproof/store/postgres"
	"github.com/retryproof/retryproof/store/sqlite"
)

// wideTotal has as many key columns as a stream job allows.
type wideTotal struct {
	A, B, C string
	Count   int64
}

var wideTotals = stream.NewTables("wide", func(t *wideTotal, c *store.Columns) {
	store.Text(c, "a", &t.A)
	store.Text(c, "b", &t.B)
	store.Text(c, "c", &t.C)
	c.Key()
	c.Changes()
	store.Int(c, "count", &t.Count)
})

// keySource delivers one event for each key.
type keySource struct {
	keys []string
	next int
}

func (s *keySource) Seek(_ context.Context, at stream.Position) error {
	s.next, _ = strconv.Atoi(string(at))
	return nil
}

func (s *keySource) Read(_ context.Context, limit int) (out []stream.Event[string], _ stream.Position, _ error) {
	for ; s.next < len(s.keys) && len(out) < limit; s.next++ {
		key := s.keys[s.next]
		out = append(out, stream.Event[string]{ID: key, At: time.Now(), Data: key})
	}
	return out, stream.Position(strconv.Itoa(s.next)), nil
}

func (*keySource) Confirm(context.Context, stream.Position) error { return nil }

// randomText returns n bytes that PostgreSQL cannot compress to fit an index.
func randomText(n int) string {
	var text strings.Builder
	for text.Len() < n {
		text.WriteString(rand.Text())
	}
	return text.String()[:n]
}

func TestStream_OddKeysBecomeDeadLettersOnEveryDriver(t *testing.T) {
	t.Parallel()
	tables := wideTotals.Schemas()

	for name, open := range map[string]func(*testing.T) store.DB{
		"sqlite": func(t *testing.T) store.DB {
			db, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "db"), Tables: tables, Migrate: true})
			must(t, err)
			t.Cleanup(func() { must(t, db.Close()) })
			return db
		},
		"postgres": func(t *testing.T) store.DB { return openPostgres(t, postgres.Config{Tables: tables}) },
		"mysql":    func(t *testing.T) store.DB { return openMySQL(t, mysql.Config{Tables: tables}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testOddKeys(t, open(t))
		})
	}
}

func testOddKeys(t *testing.T, db store.DB) {
	storable := []string{"ad-1", "\ufffd", randomText(retrytype.MaxIDBytes)}
	odd := []string{"a\x00b", "a\xffb", randomText(retrytype.MaxIDBytes + 1), randomText(2000), randomText(500_000)}
	program := stream.Program[wideTotal, string]{
		Tables: wideTotals,
		Row:    func(key string) (wideTotal, error) { return wideTotal{A: key, B: key, C: key}, nil },
		Step:   func(t wideTotal, _ string) wideTotal { t.Count++; return t },
	}

	var keys []string
	for range 2 { // the second start retries the dead letters, and reads every event again
		keys = append(append(keys, odd...), storable...)
		job, err := stream.New(db, &keySource{keys: keys}, program, stream.Config{})
		must(t, err)
		_, err = job.RunOnce(t.Context())
		must(t, err)
		must(t, job.Close(t.Context()))

		var rows, count int64
		must(t, wideTotals.Each(t.Context(), db, "main", nil, nil, func(r wideTotal) bool {
			rows, count = rows+1, count+r.Count
			return true
		}))
		if want := int64(len(storable)); rows != want || count != want {
			t.Errorf("got %d results with %d events, want %d of each", rows, count, want)
		}

		tables := wideTotals.Schemas()
		letters, err := db.List(t.Context(), store.List{Table: tables[len(tables)-1], Limit: 100})
		must(t, err)
		if len(letters) != len(odd) {
			t.Errorf("got %d dead letters, want %d", len(letters), len(odd))
		}
	}
}
