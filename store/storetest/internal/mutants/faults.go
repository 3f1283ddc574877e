package mutants

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// fault is a deliberate bug in a driver.
type fault struct {
	name        string
	description string
	killedBy    string // name of the conformance test that must fail for this bug
	mutate      func(d *driver)
}

var faults = slices.Concat(writeFaults, valueFaults, readFaults, listFaults, withinFaults)

var writeFaults = []fault{
	{"unchecked", "a commit does not check that the rows it read are still unchanged", "Update_PreventsWriteSkew",
		func(d *driver) { d.same = func(_, _ store.Row) bool { return true } }},
	{"upsert", "an insert overwrites an existing row", "GetFresh_FindsExistingRow",
		upsert},
	{"partial-commit", "when one write of an update fails, its earlier writes are kept", "Add_RejectsOverflow",
		func(d *driver) {
			d.commit = func(_ context.Context, d *driver, next state, err error) error { d.now = next; return err }
		}},
	{"swallowed", "a write to a row that changed after it was read is silently dropped", "Update_NoLostUpdates",
		func(d *driver) {
			d.same = func(_, _ store.Row) bool { return true }
			d.write = func(next state, w store.Write) error {
				if t := w.Key.Table; t.Versioned() && next[w.Key] != nil && next[w.Key][len(t.Columns)-1].Int != w.OldVersion() {
					return nil
				}
				return write(next, w)
			}
		}},
	{"sum-set", "Add overwrites a counter instead of incrementing it", "Add_NoLostUpdates",
		mutateWrites(func(_ state, w *store.Write) { w.Add = false })},
	{"sum-wraps", "a counter that overflows 64 bits wraps around", "Add_RejectsOverflow",
		mutateWrites(func(next state, w *store.Write) {
			if old := next[w.Key]; w.Add && old != nil {
				w.Add, w.Row = false, slices.Clone(w.Row)
				for i := w.Key.Table.Key; i < len(w.Row); i++ {
					w.Row[i].Int += old[i].Int
				}
			}
		})},
	{"resurrected-sum", "a deleted and recreated counter keeps its old value", "Delete_RemovesRow",
		func(d *driver) {
			gone := state{}
			mutateWrites(func(next state, w *store.Write) {
				if old := next[w.Key]; w.Row == nil && old != nil {
					gone[w.Key] = old
				} else if was := gone[w.Key]; w.Add && old == nil && was != nil {
					next[w.Key] = was
				}
			})(d)
		}},
	{"false-not-done", "a successful commit is reported as having written nothing if its context was canceled",
		"Update_NotDoneWritesNothing",
		func(d *driver) {
			d.commit = func(ctx context.Context, d *driver, next state, err error) error {
				if err := commit(ctx, d, next, err); err != nil || ctx.Err() == nil {
					return err
				}
				return store.Unavailable(ctx.Err())
			}
		}},
	{"ignores-cancel", "a canceled context is ignored", "Update_CanceledWritesNothing",
		func(d *driver) {
			d.ended = func(_ context.Context, d *driver) error { return ended(context.Background(), d) }
		}},
	{"row-limit", "inserts are silently dropped once the database has 1,000 rows", "Update_ManyRows",
		func(d *driver) {
			d.write = func(next state, w store.Write) error {
				if w.Insert && len(next) >= 1000 {
					return nil
				}
				return write(next, w)
			}
		}},
	{"shared-error", "the error of one update also fails the next update", "Update_FailuresAreIsolated",
		func(d *driver) {
			var last error
			d.commit = func(ctx context.Context, d *driver, next state, err error) error {
				if last != nil && err == nil {
					err = last
				}
				last = err
				return commit(ctx, d, next, err)
			}
		}},
}

// upsert makes a driver's inserts overwrite existing rows.
var upsert = mutateWrites(func(_ state, w *store.Write) { w.Insert = false })

// mutateWrites returns a function that makes a driver apply f to each write before storing it.
func mutateWrites(f func(next state, w *store.Write)) func(*driver) {
	return func(d *driver) {
		d.write = func(next state, w store.Write) error { f(next, &w); return write(next, w) }
	}
}

var valueFaults = []fault{
	{"short-texts", "strings are truncated to 64 KiB", "Values_RoundTrip", truncateValues(65535)},
	{"large-texts", "values are truncated to 1 MB", "Values_RoundTrip", truncateValues(1e6)},
	{"short-names", "keys are truncated to 255 bytes", "Tables_HoldExtremeValues",
		mutateWrites(func(_ state, w *store.Write) {
			if w.Row = slices.Clone(w.Row); w.Row != nil {
				w.Row[0].Text = w.Row[0].Text[:min(len(w.Row[0].Text), 255)]
			}
		})},
	{"null-empty", "NULL is stored as an empty value", "Values_RoundTrip",
		mutateValues(func(v *store.Value) {
			if v.Kind == store.Null {
				v.Kind = store.Blob
			}
		})},
	{"empty-null", "an empty value is stored as NULL", "Values_RoundTrip",
		mutateValues(func(v *store.Value) {
			if v.Kind == store.Blob && v.Text == "" {
				v.Kind = store.Null
			}
		})},
	{"floats", "integers are stored as floats", "Values_RoundTrip",
		mutateValues(func(v *store.Value) { v.Int = int64(float64(v.Int/2)) * 2 })},
	{"utf8-bytes", "binary values are corrupted by conversion to valid UTF-8", "Values_RoundTrip",
		mutateValues(func(v *store.Value) { v.Text = strings.ToValidUTF8(v.Text, "\ufffd") })},
	{"case-blind", "keys are case-insensitive", "Keys_CompareBytewise", mutateKeys(strings.ToLower)},
	{"padded", "trailing spaces in keys are ignored", "Keys_CompareBytewise",
		mutateKeys(func(s string) string { return strings.TrimRight(s, " ") })},
}

// mutateValues returns a function that makes a driver apply f to each non-key value before storing
// it.
func mutateValues(f func(*store.Value)) func(*driver) {
	return mutateWrites(func(_ state, w *store.Write) {
		w.Row = slices.Clone(w.Row)
		for i := w.Key.Table.Key; i < len(w.Row); i++ {
			f(&w.Row[i])
		}
	})
}

// truncateValues returns a function that makes a driver store at most n bytes of each non-key value.
func truncateValues(n int) func(*driver) {
	return mutateValues(func(v *store.Value) { v.Text = v.Text[:min(len(v.Text), n)] })
}

// mutateKeys returns a function that gives a driver the bug of a lossy collation: it normalizes key
// strings with f, so that distinct keys share a row. Inserts overwrite that row instead of failing.
func mutateKeys(f func(string) string) func(*driver) {
	fold := func(k store.Key) store.Key {
		for i := range k.At {
			k.At[i].Text = f(k.At[i].Text)
		}
		return k
	}
	return func(d *driver) {
		mutateWrites(func(_ state, w *store.Write) { w.Key, w.Insert = fold(w.Key), false })(d)
		d.get = func(d *driver, keys []store.Key) []store.Row {
			keys = slices.Clone(keys)
			for i, k := range keys {
				keys[i] = fold(k)
			}
			return get(d, keys)
		}
	}
}

var readFaults = []fault{
	{"hidden-lineage", "a wrapper would hide the driver's failovers", "Underlying_HasOptionalMethods",
		func(d *driver) { d.underlying = func(*driver) any { return nil } }},
	{"stale", "Read returns stale rows from a cache", "Delete_RemovesRow",
		func(d *driver) {
			cached := staleCache()
			d.get = func(d *driver, keys []store.Key) []store.Row {
				rows := get(d, keys)
				for i, k := range keys {
					rows[i] = cached(k, rows[i])
				}
				return rows
			}
		}},
	{"stale-update", "Update reads stale rows from a cache", "Update_SeesOtherProcesses",
		func(d *driver) { d.readForUpdate = staleCache() }},
	{"volatile", "a restart loses all rows", "Reopen_KeepsRows",
		func(d *driver) { d.reopen = func(*data) *data { return &data{now: state{}} } }},
	{"torn-read", "Read does not use a snapshot", "Read_UsesOneSnapshot",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) (out []store.Row) {
				for _, k := range keys {
					out = append(out, get(d, []store.Key{k})...)
					networkDelay()
				}
				return out
			}
		}},
	{"unstable-id", "the installation ID changes on every call", "ID_StableAndUnique",
		func(d *driver) {
			var calls atomic.Int64
			d.id = func(*store.Instance) retrytype.InstallationID {
				return core.NewInstallationID(fmt.Sprint(calls.Add(1)))
			}
		}},
	{"shared-id", "different databases report the same installation ID", "ID_StableAndUnique",
		func(d *driver) {
			d.id = func(*store.Instance) retrytype.InstallationID {
				return core.NewInstallationID("constant installation identifier")
			}
		}},
	{"sorted-read", "Read returns rows in key order instead of the requested order", "Read_PreservesKeyOrder",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) []store.Row {
				return get(d, slices.SortedFunc(slices.Values(keys), store.CompareKeys))
			}
		}},
}

// staleCache returns a function that returns the first row that it was given for a key.
func staleCache() func(store.Key, store.Row) store.Row {
	var mu sync.Mutex
	seen := state{}
	return func(k store.Key, row store.Row) store.Row {
		mu.Lock()
		defer mu.Unlock()
		if seen[k] == nil {
			seen[k] = row
		}
		return seen[k]
	}
}

var listFaults = []fault{
	{"list-by-insertion", "List returns rows in insertion order instead of index order", "List_IndexOrder",
		func(d *driver) {
			position := map[store.Key]int{}
			mutateWrites(func(_ state, w *store.Write) {
				if position[w.Key] == 0 {
					position[w.Key] = len(position) + 1
				}
			})(d)
			d.list = func(s state, l store.List) []store.Row {
				byInsertion := func(a, b store.Row) int { return position[l.Table.Of(a)] - position[l.Table.Of(b)] }
				return slices.SortedFunc(slices.Values(list(s, l)), byInsertion)
			}
		}},
	{"list-without-case", "List sorts case-insensitively", "List_IndexOrder",
		func(d *driver) {
			d.list = listBy(func(a, b store.Value) int {
				a.Text, b.Text = strings.ToLower(a.Text), strings.ToLower(b.Text)
				return store.Compare(a, b)
			}, false)
		}},
	{"list-after", "List ignores the After cursor", "List_IndexOrder", mutateLists(func(l *store.List) { l.After = nil })},
	{"list-prefix", "List ignores its Prefix filter", "List_IndexOrder",
		mutateLists(func(l *store.List) { l.Prefix = nil })},
	{"list-limit", "List returns more rows than Limit", "List_IndexOrder", mutateLists(func(l *store.List) { l.Limit++ })},
	{"list-null", "an index includes rows whose indexed column is NULL", "List_IndexOrder",
		func(d *driver) { d.list = listBy(store.Compare, true) }},
}

// mutateLists returns a function that makes a driver apply f to each range query before running it.
func mutateLists(f func(*store.List)) func(*driver) {
	return func(d *driver) {
		d.list = func(s state, l store.List) []store.Row { f(&l); return list(s, l) }
	}
}

var withinFaults = []fault{
	{"hidden-writes", "a transaction does not see what it has written", "Transact_IsolatesWrites",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) []store.Row {
				if d.outer != nil {
					d = d.outer.d
				}
				return get(d, keys)
			}
		}},
	{"dirty", "uncommitted writes are visible", "Transact_IsolatesWrites",
		func(d *driver) {
			var open *driver
			d.open = func(tx *driver) { open = tx }
			d.get = func(d *driver, keys []store.Key) []store.Row {
				if open != nil && !open.closed {
					d = open
				}
				return get(d, keys)
			}
		}},
	{"kept-sums", "a rollback keeps counter increments", "Transact_IsolatesWrites",
		func(d *driver) {
			d.rollback = func(d, tx *driver) {
				sums := slices.DeleteFunc(tx.outer.writes, func(w store.Write) bool { return !w.Add })
				_ = d.begin().Write(context.Background(), sums)
			}
		}},
	{"panic-commits", "a transaction that panics is committed", "Transact_PanicRollsBack",
		mutateTransactions(func(inner *driver, next state, _ error) {
			d := inner.outer.d
			d.mu.Lock()
			defer d.mu.Unlock()
			maps.Copy(d.now, next)
		})},
	{"duplicate-aborts", "a duplicate key aborts the transaction", "Transact_SurvivesDuplicateKey",
		mutateTransactions(func(inner *driver, _ state, err error) { inner.closed = inner.closed || errors.Is(err, store.ErrRaced) })},
	{"partial-update", "a failed Update inside a transaction leaves partial writes", "Transact_FailedUpdateIsAtomic",
		mutateTransactions(func(inner *driver, next state, err error) {
			for k, row := range next {
				if err != nil && !slices.Equal(row, inner.now[k]) {
					inner.outer.writes = append(inner.outer.writes, store.Write{Key: k, Row: row})
				}
			}
		})},
	{"waiting", "calling the DB instead of the transaction while inside one deadlocks", "Transact_ReentryDoesNotDeadlock",
		func(d *driver) {
			var inner *driver
			d.open = func(tx *driver) { inner = tx }
			d.ended = func(ctx context.Context, d *driver) error {
				if inner != nil && !inner.closed && d.outer == nil {
					<-ctx.Done()
				}
				return ended(ctx, d)
			}
		}},
	{"high-water", "List skips a newly committed row that sorts before rows it has already returned",
		"List_IncludesLateCommit",
		func(d *driver) {
			seen := map[store.Key]bool{}
			d.list = func(s state, l store.List) []store.Row {
				rows := list(s, l)
				last := 0
				for i, r := range rows {
					if seen[l.Table.Of(r)] {
						last = i
					}
				}
				for _, r := range rows[last:] {
					seen[l.Table.Of(r)] = true
				}
				return slices.DeleteFunc(rows, func(r store.Row) bool { return !seen[l.Table.Of(r)] })
			}
		}},
	{"late-write", "writes to an already committed transaction are lost without an error", "Transact_LateCallFails",
		func(d *driver) {
			d.ended = func(ctx context.Context, _ *driver) error { return ended(ctx, &driver{}) }
		}},
	{"unfenced", "a transaction commits although rows that it read have changed", "Transact_NoLostUpdates",
		mutateTransactions(func(inner *driver, _ state, _ error) { clear(inner.outer.readSet) })},
	{"deferred-upsert", "an insert buffered until commit (Op.Deferred) overwrites an existing row",
		"Deferred_DuplicateNeverCommits",
		upsert},
	{"deferred-hidden", "writes buffered until commit (Op.Deferred) are invisible to their own transaction",
		"Deferred_VisibleToLaterCalls",
		mutateTransactions(func(_ *driver, next state, _ error) { clear(next) })},
}

// mutateTransactions returns a function that makes a driver call f in each update of an application
// transaction, just before the update takes effect. inner is the transaction's driver, next holds the
// rows with the update's writes applied, and err is the error of a failed write, if any.
func mutateTransactions(f func(inner *driver, next state, err error)) func(*driver) {
	return func(d *driver) {
		d.open = func(tx *driver) {
			tx.commit = func(ctx context.Context, inner *driver, next state, err error) error {
				f(inner, next, err)
				return commit(ctx, inner, next, err)
			}
		}
	}
}
