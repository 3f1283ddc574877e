package storetest

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/store"
)

// world is one case: a test with an empty database of its own.
type world struct {
	*testing.T
	Database
	open   func(t *testing.T) Database
	traits Traits
}

// thing is a row of a table that no concept knows.
type thing struct {
	kind   string
	number int64
	label  string
	size   int64
	note   []byte
	due    time.Time
}

var things = store.NewTable("suite_things", func(t *thing, c *store.Columns) {
	store.Text(c, "kind", &t.kind)
	store.Int(c, "number", &t.number)
	c.Key()
	store.Text(c, "label", &t.label)
	c.Changes()
	store.Int(c, "size", &t.size)
	c.Bytes("note", &t.note)
	c.Time("due_at", &t.due)
}, store.Index{Name: "due", By: []string{"due_at"}}, store.Index{Name: "sizes", By: []string{"kind", "size"}})

type count struct {
	name string
	n    int64
}

var counts = store.NewTable("suite_counts", func(t *count, c *store.Columns) {
	store.Text(c, "name", &t.name)
	c.Key()
	c.Sums()
	store.Int(c, "n", &t.n)
})

// at is a time in seconds, with a digit at every place of a microsecond.
func at(seconds float64) time.Time {
	start := time.Date(2026, 3, 29, 0, 59, 57, 123456000, time.UTC)
	return start.Add(time.Duration(math.Round(seconds*1e6)) * time.Microsecond)
}

// op is a decision that refuses nothing.
func op(decide func(tx *store.Tx)) store.Op {
	return store.Op{Now: at(1), Decide: func(tx *store.Tx) error { decide(tx); return nil }}
}

// puts writes rows.
func puts(all ...*thing) store.Op {
	return op(func(tx *store.Tx) {
		for _, t := range all {
			things.Put(tx, t)
		}
	})
}

// get is a row in a decision, and grow makes it one larger.
func get(tx *store.Tx, kind string, number int64) *thing {
	return things.Get(tx, store.S(kind), store.N(number))
}

func grow(tx *store.Tx, kind string) {
	t := get(tx, kind, 0)
	t.size++
	things.Put(tx, t)
}

// ask calls f again, a bounded number of times, while the driver refuses it because a lock is held.
func ask[T any](w *world, f func(ctx context.Context) (T, error)) (T, error) {
	for try := 0; ; try++ {
		got, err := f(w.Context())
		held := err != nil && retryproof.OutcomeOf(err) == retryproof.NotDone && retryproof.CodeOf(err) == retryproof.CodeConflict
		if !held || try >= 500 {
			return got, err
		}
		if err := clock.System().Sleep(w.Context(), min(5*time.Millisecond, time.Duration(try+1)*100*time.Microsecond)); err != nil {
			return got, err
		}
	}
}

// must is ask for calls that cannot fail.
func must[T any](w *world, f func(ctx context.Context) (T, error)) T {
	w.Helper()
	got, err := ask(w, f)
	if err != nil {
		w.Fatalf("got error %v (%v, %q), want none", err, retryproof.OutcomeOf(err), retryproof.CodeOf(err))
	}
	return got
}

// update runs an operation; does wants it done.
func (w *world) update(db store.DB, o store.Op) error {
	_, err := ask(w, func(ctx context.Context) (bool, error) { return true, db.Update(ctx, o) })
	return err
}

func (w *world) does(o store.Op) {
	w.Helper()
	if err := w.update(w.DB, o); err != nil {
		w.Fatalf("got error %v, want none", err)
	}
}

// together runs f(0) … f(n-1) at once, in turn on each instance of the database, and returns what they
// gave.
func together[T any](w *world, n int, f func(ctx context.Context, i int, db Database) (T, error)) []T {
	w.Helper()
	out, errs, gate, all := make([]T, n), make([]error, n), make(chan struct{}), w.instances()
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			<-gate
			out[i], errs[i] = ask(w, func(ctx context.Context) (T, error) { return f(ctx, i, all[i%len(all)]) })
		})
	}
	close(gate)
	wg.Wait()
	for i, err := range errs {
		if err != nil {
			w.Fatalf("call %d of %d at once: got error %v (%v, %q), want none", i, n, err, retryproof.OutcomeOf(err), retryproof.CodeOf(err))
		}
	}
	return out
}

// instances are this case's database, seen by one process or by two.
func (w *world) instances() []Database {
	if w.Second == nil {
		return []Database{w.Database}
	}
	return []Database{w.Database, w.Second(w.T)}
}

// check compares two values that can be compared.
func check[T comparable](w *world, what string, got, want T) {
	w.Helper()
	if got != want {
		w.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// invalid wants a refusal that wrote nothing and that no try can help.
func (w *world) invalid(what string, err error) {
	w.Helper()
	check(w, what+": the code", retryproof.CodeOf(err), retryproof.CodeInvalid)
	check(w, what+": the outcome", retryproof.OutcomeOf(err), retryproof.NotDone)
}

func countTrue(all []bool) (n int) {
	for _, one := range all {
		if one {
			n++
		}
	}
	return n
}

// key is that of the first thing of a kind.
func key(kind string) store.Key { return things.At(store.S(kind), store.N(0)) }

func (w *world) read(db store.DB, keys ...store.Key) []store.Row {
	w.Helper()
	return must(w, func(ctx context.Context) ([]store.Row, error) { return db.Read(ctx, keys...) })
}

func (w *world) thing(kind string, number int64) *thing {
	w.Helper()
	return things.Decode("", w.read(w.DB, things.At(store.S(kind), store.N(number)))[0])
}

func (w *world) sum(name string) int64 {
	w.Helper()
	c := counts.Decode("", w.read(w.DB, counts.At(store.S(name)))[0])
	if c == nil {
		return 0
	}
	return c.n
}

func describe(t *thing) string {
	if t == nil {
		return "nothing"
	}
	return fmt.Sprintf("%q %d %q %d %v %q %s", t.kind, t.number, t.label, t.size, t.note == nil, t.note, t.due.UTC())
}

// order names the rows of a list.
func (w *world) order(db store.DB, l store.List) string {
	w.Helper()
	var out []string
	for _, t := range must(w, func(ctx context.Context) ([]*thing, error) { return things.Rows(ctx, db, l) }) {
		out = append(out, fmt.Sprintf("%s%d", t.kind, t.number))
	}
	return strings.Join(out, " ")
}
