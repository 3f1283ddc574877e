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

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// fault is one mistake of a driver.
type fault struct {
	name string
	// fault says what is wrong.
	fault string
	// killer is the case of the suite that must see it.
	killer string
	plant  func(d *driver)
}

var faults = slices.Concat(writeFaults, valueFaults, readFaults, listFaults, withinFaults)

var writeFaults = []fault{
	{"unchecked", "a write does not look whether the rows that were read are unchanged", "ReadRowsAreAsTheyWereReadWhenItCommits",
		func(d *driver) { d.same = func(_, _ store.Row) bool { return true } }},
	{"upsert", "an insert replaces the row that is there", "RowExpectedAbsentIsFoundWhenItIsThere",
		changed(func(next state, w *store.Write) { w.Insert = false })},
	{"half", "the writes before one that fails are kept", "SumThatOverflowsIsRefused",
		func(d *driver) {
			d.commit = func(_ context.Context, d *driver, next state, err error) error { d.now = next; return err }
		}},
	{"swallowed", "a write that came too late is dropped in silence", "UpdatesAtOnceLoseNothing",
		func(d *driver) {
			d.same = func(_, _ store.Row) bool { return true }
			d.write = func(next state, w store.Write) error {
				if t := w.Key.Table; t.Versioned() && next[w.Key] != nil && next[w.Key][len(t.Columns)-1].Int != w.OldVersion() {
					return nil
				}
				return write(next, w)
			}
		}},
	{"sum-set", "a sum is set to the number that is added", "SumsAtOnceLoseNothing",
		changed(func(_ state, w *store.Write) { w.Add = false })},
	{"sum-wraps", "a sum that does not fit wraps around", "SumThatOverflowsIsRefused",
		changed(func(next state, w *store.Write) {
			if old := next[w.Key]; w.Add && old != nil {
				w.Add, w.Row = false, slices.Clone(w.Row)
				for i := w.Key.Table.Key; i < len(w.Row); i++ {
					w.Row[i].Int += old[i].Int
				}
			}
		})},
	{"undead", "a deleted row that is written again has what it had before", "DeletedRowIsGone",
		func(d *driver) {
			gone := state{}
			d.write = func(next state, w store.Write) error {
				if old := next[w.Key]; w.Row == nil && old != nil {
					gone[w.Key] = old
				} else if was := gone[w.Key]; w.Add && old == nil && was != nil {
					next[w.Key] = was
				}
				return write(next, w)
			}
		}},
	{"liar", "a COMMIT that landed is reported as not done, because its caller went away", "ErrorThatSaysNotDoneWroteNothing",
		func(d *driver) {
			d.commit = func(ctx context.Context, d *driver, next state, err error) error {
				if err := commit(ctx, d, next, err); err != nil || ctx.Err() == nil {
					return err
				}
				return store.Unavailable(ctx.Err())
			}
		}},
	{"deaf", "a caller whose context has ended is served", "EndedContextWritesNothing",
		func(d *driver) {
			d.ended = func(_ context.Context, d *driver) error { return ended(context.Background(), d) }
		}},
	{"small", "a decision's rows beyond the first thousand are dropped", "ManyRowsGoInOneDecision",
		func(d *driver) {
			d.write = func(next state, w store.Write) error {
				if w.Insert && len(next) >= 1000 {
					return nil
				}
				return write(next, w)
			}
		}},
	{"contagious", "the error of one operation is given to the next one too", "OneRefusalSpoilsNobody",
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

// changed is a driver that changes what it is to write.
func changed(f func(next state, w *store.Write)) func(*driver) {
	return func(d *driver) {
		d.write = func(next state, w store.Write) error { f(next, &w); return write(next, w) }
	}
}

var valueFaults = []fault{
	{"short-texts", "a text is cut to what its column holds", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value { v.Text = v.Text[:min(len(v.Text), 65535)]; return v })},
	{"large-texts", "a large value is cut to a million bytes", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value { v.Text = v.Text[:min(len(v.Text), 1e6)]; return v })},
	{"short-names", "a name in a key is cut to 255 bytes", "EveryTableKeepsRowsOfEverySize",
		changed(func(_ state, w *store.Write) {
			if w.Row = slices.Clone(w.Row); w.Row != nil {
				w.Row[0].Text = w.Row[0].Text[:min(len(w.Row[0].Text), 255)]
			}
		})},
	{"null-empty", "NULL is kept as an empty value", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value {
			if v.Kind == store.Null {
				v.Kind = store.Blob
			}
			return v
		})},
	{"empty-null", "an empty value is kept as NULL", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value {
			if v.Kind == store.Blob && v.Text == "" {
				v.Kind = store.Null
			}
			return v
		})},
	{"floats", "a number goes through a float", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value { v.Int = int64(float64(v.Int/2)) * 2; return v })},
	{"utf8-bytes", "bytes are kept as a text", "WhatIsWrittenIsReadBackExactly",
		kept(func(v store.Value) store.Value { v.Text = strings.ToValidUTF8(v.Text, "\ufffd"); return v })},
	{"case-blind", "two keys that differ in case are one", "KeysAreComparedByTheirBytes", folded(strings.ToLower)},
	{"padded", "two keys that differ in spaces at the end are one", "KeysAreComparedByTheirBytes",
		folded(func(s string) string { return strings.TrimRight(s, " ") })},
}

// kept is a driver that keeps each value behind the key as f makes it.
func kept(f func(store.Value) store.Value) func(*driver) {
	return changed(func(_ state, w *store.Write) {
		w.Row = slices.Clone(w.Row)
		for i := w.Key.Table.Key; i < len(w.Row); i++ {
			w.Row[i] = f(w.Row[i])
		}
	})
}

// folded is a driver that finds rows by what f makes of their keys.
func folded(f func(string) string) func(*driver) {
	fold := func(k store.Key) store.Key {
		for i := range k.At {
			k.At[i].Text = f(k.At[i].Text)
		}
		return k
	}
	return func(d *driver) {
		changed(func(_ state, w *store.Write) { w.Key, w.Insert = fold(w.Key), false })(d)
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
	{"stale", "a row that was read once is read from a cache", "DeletedRowIsGone",
		func(d *driver) {
			cache := state{}
			d.get = func(d *driver, keys []store.Key) []store.Row {
				rows := get(d, keys)
				d.mu.Lock()
				defer d.mu.Unlock()
				for i, k := range keys {
					if cache[k] == nil {
						cache[k] = rows[i]
					}
					rows[i] = cache[k]
				}
				return rows
			}
		}},
	{"memory", "a decision gets what its process has read before, whoever has changed it since", "RowThatAnotherProcessChangedIsReadAnew",
		func(d *driver) {
			var lock sync.Mutex
			seen := state{}
			d.recall = func(k store.Key, row store.Row) store.Row {
				lock.Lock()
				defer lock.Unlock()
				if seen[k] == nil {
					seen[k] = row
				}
				return seen[k]
			}
		}},
	{"forgetful", "a restart begins with nothing", "RestartAndSecondProcessSeeEveryRow",
		func(d *driver) { d.again = func(*data) *data { return &data{now: state{}} } }},
	{"two-moments", "two rows are read one after the other", "ReadGivesRowsOfOneMoment",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) (out []store.Row) {
				for _, k := range keys {
					out = append(out, get(d, []store.Key{k})...)
					trip()
				}
				return out
			}
		}},
	{"renamed", "a database has another id each time", "DatabaseKeepsAnIDOfItsOwn",
		func(d *driver) {
			var asked atomic.Int64
			d.id = func(*store.Instance) retryproof.InstallationID {
				return core.NewInstallationID(fmt.Sprint(asked.Add(1)))
			}
		}},
	{"namesakes", "all databases have one id", "DatabaseKeepsAnIDOfItsOwn",
		func(d *driver) {
			d.id = func(*store.Instance) retryproof.InstallationID {
				return core.NewInstallationID("the same for all, for ever")
			}
		}},
	{"sorted-read", "rows are given in the order of the table", "ReadAnswersInTheOrderOfTheKeys",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) []store.Row {
				return get(d, slices.SortedFunc(slices.Values(keys), store.CompareKeys))
			}
		}},
}

var listFaults = []fault{
	{"list-by-insertion", "a list is in the order in which rows came", "ListFollowsItsIndex",
		func(d *driver) {
			came := map[store.Key]int{}
			d.write = func(next state, w store.Write) error {
				if came[w.Key] == 0 {
					came[w.Key] = len(came) + 1
				}
				return write(next, w)
			}
			d.list = func(s state, l store.List) []store.Row {
				return slices.SortedFunc(slices.Values(list(s, l)), func(a, b store.Row) int { return came[l.Table.Of(a)] - came[l.Table.Of(b)] })
			}
		}},
	{"list-without-case", "a list is in the order of a dictionary", "ListFollowsItsIndex",
		func(d *driver) {
			d.list = listBy(func(a, b store.Value) int {
				a.Text, b.Text = strings.ToLower(a.Text), strings.ToLower(b.Text)
				return store.Compare(a, b)
			}, false)
		}},
	{"list-after", "a list begins again at its start", "ListFollowsItsIndex", asked(func(l *store.List) { l.After = nil })},
	{"list-prefix", "a list does not end with its prefix", "ListFollowsItsIndex", asked(func(l *store.List) { l.Prefix = nil })},
	{"list-limit", "a list has one row more than it may", "ListFollowsItsIndex", asked(func(l *store.List) { l.Limit++ })},
	{"list-null", "an index has the rows that have no value there", "ListFollowsItsIndex",
		func(d *driver) { d.list = listBy(store.Compare, true) }},
}

// asked is a driver that lists something else than it was asked for.
func asked(f func(*store.List)) func(*driver) {
	return func(d *driver) {
		d.list = func(s state, l store.List) []store.Row { f(&l); return list(s, l) }
	}
}

var withinFaults = []fault{
	{"blind", "a transaction does not see what it has written", "TransactionSeesItsOwnRowsAndNobodyElseDoes",
		func(d *driver) {
			d.get = func(d *driver, keys []store.Key) []store.Row {
				if d.outer != nil {
					d = d.outer.d
				}
				return get(d, keys)
			}
		}},
	{"dirty", "others see what a transaction has not committed", "TransactionSeesItsOwnRowsAndNobodyElseDoes",
		func(d *driver) {
			var open *driver
			d.open = func(_, tx *driver) store.DB { open = tx; return tx }
			d.get = func(d *driver, keys []store.Key) []store.Row {
				if open != nil && !open.over {
					d = open
				}
				return get(d, keys)
			}
		}},
	{"kept-sums", "a rollback keeps what was added to sums", "TransactionSeesItsOwnRowsAndNobodyElseDoes",
		func(d *driver) {
			d.rollback = func(d, tx *driver) {
				sums := slices.DeleteFunc(tx.outer.writes, func(w store.Write) bool { return !w.Add })
				_ = d.begin().Write(context.Background(), sums)
			}
		}},
	{"panicky", "a transaction that panics is committed", "TransactionThatPanicsLeavesNothing",
		func(d *driver) {
			d.open = func(d, tx *driver) store.DB {
				tx.commit = func(ctx context.Context, inner *driver, next state, err error) error {
					d.mu.Lock()
					defer d.mu.Unlock()
					maps.Copy(d.now, next)
					return commit(ctx, inner, next, err)
				}
				return tx
			}
		}},
	{"poisoned", "a transaction is over when an insert meets a row", "DuplicateLeavesTheTransactionUsable",
		inside(func(inner *driver, _ state, err error) { inner.over = inner.over || errors.Is(err, store.ErrRaced) })},
	{"half-refused", "what a refused write has written before stays in its transaction", "RefusedWriteLeavesNothingInATransactionThatGoesOn",
		inside(func(inner *driver, next state, err error) {
			for k, row := range next {
				if err != nil && !slices.Equal(row, inner.now[k]) {
					inner.outer.writes = append(inner.outer.writes, store.Write{Key: k, Row: row})
				}
			}
		})},
	{"waiting", "a call from inside a transaction waits for its end", "CallFromInsideATransactionStopsNobody",
		func(d *driver) {
			var inner *driver
			d.open = func(_, tx *driver) store.DB { inner = tx; return tx }
			d.ended = func(ctx context.Context, d *driver) error {
				if inner != nil && !inner.over && d.outer == nil {
					<-ctx.Done()
				}
				return ended(ctx, d)
			}
		}},
	{"high-water", "a list leaves out what is committed behind a row that was listed", "RowThatIsCommittedLateIsListed",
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
	{"endless", "a transaction takes writes after its end and loses them", "CallAfterTheEndOfATransactionIsAnError",
		func(d *driver) {
			d.ended = func(ctx context.Context, _ *driver) error { return ended(ctx, &driver{}) }
		}},
	{"unfenced", "a transaction commits although what it read has changed", "TransactionsAtOnceLoseNothing",
		inside(func(inner *driver, _ state, _ error) { clear(inner.outer.rests) })},
}

// inside is a driver whose transactions of the program's own do something else beside each commit.
func inside(f func(inner *driver, next state, err error)) func(*driver) {
	return func(d *driver) {
		d.open = func(_, tx *driver) store.DB {
			tx.commit = func(ctx context.Context, inner *driver, next state, err error) error {
				f(inner, next, err)
				return commit(ctx, inner, next, err)
			}
			return tx
		}
	}
}
