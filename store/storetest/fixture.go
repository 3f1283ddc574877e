package storetest

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// fixture holds the testing.T and the database of one running conformance test.
type fixture struct {
	*testing.T
	Database
	open   func(t *testing.T) Database
	traits Traits
}

// thing is a test row with every kind of column.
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
	c.ShardKey(new(string))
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

// at returns a fixed time plus seconds. Its microsecond digits are nonzero to expose rounding.
func at(seconds float64) time.Time {
	start := time.Date(2026, 3, 29, 0, 59, 57, 123456000, time.UTC)
	return start.Add(time.Duration(math.Round(seconds*1e6)) * time.Microsecond)
}

// op returns a store.Op whose Decide function calls decide and never fails.
func op(decide func(tx *store.Tx)) store.Op {
	return store.Op{Now: at(1), Decide: func(tx *store.Tx) error { decide(tx); return nil }}
}

// putAll returns an update that writes the rows.
func putAll(all ...*thing) store.Op {
	return op(func(tx *store.Tx) {
		for _, t := range all {
			things.Put(tx, t)
		}
	})
}

func get(tx *store.Tx, kind string, number int64) *thing {
	return things.Get(tx, store.S(kind), store.N(number))
}

func grow(tx *store.Tx, kind string) {
	t := get(tx, kind, 0)
	t.size++
	things.Put(tx, t)
}

// growOp returns an update that increments the size of a row.
func growOp(kind string) store.Op { return op(func(tx *store.Tx) { grow(tx, kind) }) }

// addOp returns an update that adds n to a counter.
func addOp(name string, n int64) store.Op {
	return op(func(tx *store.Tx) { counts.Add(tx, &count{name, n}) })
}

// retryConflicts calls f until it does not report a conflict, up to 500 retries.
func retryConflicts[T any](fx *fixture, f func(ctx context.Context) (T, error)) (T, error) {
	for try := 0; ; try++ {
		got, err := f(fx.Context())
		conflict := retrytype.OutcomeOf(err) == retrytype.NotDone && retrytype.CodeOf(err) == retrytype.CodeConflict
		if !conflict || try >= 500 {
			return got, err
		}

		delay := min(5*time.Millisecond, time.Duration(try+1)*100*time.Microsecond)
		if err := clock.System().Sleep(fx.Context(), delay); err != nil {
			return got, err
		}
	}
}

// must calls f, retrying conflicts, and returns its result. It fails the test on any other error.
func must[T any](fx *fixture, f func(ctx context.Context) (T, error)) T {
	fx.Helper()
	got, err := retryConflicts(fx, f)
	if err != nil {
		fx.Fatalf("got error %v (%v, %q), want none", err, retrytype.OutcomeOf(err), retrytype.CodeOf(err))
	}
	return got
}

// update runs o and retries conflicts.
func (fx *fixture) update(o store.Op) error {
	_, err := retryConflicts(fx, func(ctx context.Context) (bool, error) { return true, fx.Update(ctx, o) })
	return err
}

func (fx *fixture) mustUpdate(o store.Op) {
	fx.Helper()
	if err := fx.update(o); err != nil {
		fx.Fatalf("got error %v, want none", err)
	}
}

func (fx *fixture) put(all ...*thing) {
	fx.Helper()
	fx.mustUpdate(putAll(all...))
}

// concurrently calls f from n goroutines and returns the results. The calls alternate between two
// instances of the database if the driver supports that. Conflicts are retried.
func concurrently[T any](fx *fixture, n int, f func(ctx context.Context, i int, db Database) (T, error)) []T {
	fx.Helper()
	out, errs, gate, all := make([]T, n), make([]error, n), make(chan struct{}), fx.instances()
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			<-gate
			out[i], errs[i] = retryConflicts(fx, func(ctx context.Context) (T, error) { return f(ctx, i, all[i%len(all)]) })
		})
	}
	close(gate)
	wg.Wait()
	for i, err := range errs {
		if err != nil {
			fx.Fatalf("concurrent call %d of %d: %v (%v, %q)", i, n, err, retrytype.OutcomeOf(err), retrytype.CodeOf(err))
		}
	}
	return out
}

// instances returns the database and, if supported, a second instance of it.
func (fx *fixture) instances() []Database {
	if fx.Second == nil {
		return []Database{fx.Database}
	}
	return []Database{fx.Database, fx.Second(fx.T)}
}

func check[T comparable](fx *fixture, what string, got, want T) {
	fx.Helper()
	if got != want {
		fx.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// wantInvalid fails the test unless err has the code CodeInvalid and the outcome NotDone.
func (fx *fixture) wantInvalid(what string, err error) {
	fx.Helper()
	check(fx, what+": code", retrytype.CodeOf(err), retrytype.CodeInvalid)
	check(fx, what+": outcome", retrytype.OutcomeOf(err), retrytype.NotDone)
}

func countTrue(all []bool) (n int) {
	for _, one := range all {
		if one {
			n++
		}
	}
	return n
}

// key returns the primary key of the test row (a [thing]) with the given kind and the number 0.
func key(kind string) store.Key { return things.At(store.S(kind), store.N(0)) }

func (fx *fixture) read(db store.DB, keys ...store.Key) []store.Row {
	fx.Helper()
	return must(fx, func(ctx context.Context) ([]store.Row, error) { return db.Read(ctx, keys...) })
}

func (fx *fixture) thing(kind string, number int64) *thing {
	fx.Helper()
	return things.Decode("", fx.read(fx.DB, things.At(store.S(kind), store.N(number)))[0])
}

func (fx *fixture) size(kind string) int64 { return fx.thing(kind, 0).size }

// wantRow checks that the stored row with want's key equals want.
func (fx *fixture) wantRow(what string, want *thing) {
	fx.Helper()
	check(fx, what, describe(fx.thing(want.kind, want.number)), describe(want))
}

func (fx *fixture) wantAbsent(what, kind string) {
	fx.Helper()
	check(fx, what, describe(fx.thing(kind, 0)), "absent")
}

func (fx *fixture) sum(name string) int64 {
	fx.Helper()
	c := counts.Decode("", fx.read(fx.DB, counts.At(store.S(name)))[0])
	if c == nil {
		return 0
	}
	return c.n
}

func describe(t *thing) string {
	if t == nil {
		return "absent"
	}
	return fmt.Sprintf("%q %d %q %d %v %q %s", t.kind, t.number, t.label, t.size, t.note == nil, t.note, t.due.UTC())
}

// order runs the range query l on the test table and returns the keys of the rows in order. Each
// key is a string followed by a number, so two rows might give "a1 b0".
func (fx *fixture) order(db store.DB, l store.List) string {
	fx.Helper()
	var out []string
	for _, t := range must(fx, func(ctx context.Context) ([]*thing, error) { return things.Rows(ctx, db, l) }) {
		out = append(out, fmt.Sprintf("%s%d", t.kind, t.number))
	}
	return strings.Join(out, " ")
}

// keys is like order, for the first rows by primary key.
func (fx *fixture) keys(db store.DB) string { return fx.order(db, store.List{Limit: 9}) }
