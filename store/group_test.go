package store_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type visit struct {
	name string
	n    int
}

var visits = store.NewTable("visits", func(v *visit, c *store.Columns) {
	store.Text(c, "name", &v.name)
	c.Key()
	c.Changes()
	store.Int(c, "n", &v.n)
})

// slow is a database whose COMMIT takes a second.
type slow struct {
	store.DB
	mu        sync.Mutex
	commits   int
	commitErr error
}

func (s *slow) failCommits(commitErr error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.commitErr = commitErr
}

func (s *slow) Update(ctx context.Context, op store.Op) error {
	err := s.DB.Update(ctx, op)
	_ = clock.System().Sleep(context.Background(), time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.commits++
	return errors.Join(err, s.commitErr)
}

// groupFixture runs group commit over a slow database and records each caller's result.
type groupFixture struct {
	*testing.T
	group   store.DB
	db      *slow
	start   time.Time
	results []*string
}

func withGroup(t *testing.T, config store.GroupConfig, f func(r *groupFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		db := &slow{DB: memory.New()}
		f(&groupFixture{T: t, group: store.GroupCommit(db, config), db: db, start: time.Now()})
	})
}

// submit starts an update that increments a row and then returns the result of end.
func (r *groupFixture) submit(ctx context.Context, name string, end func() error) {
	result := new(string)
	r.results = append(r.results, result)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				*result = fmt.Sprintf("%v: panic %v", time.Since(r.start), p)
			}
		}()
		n := 0
		err := r.group.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
			v := visits.Get(tx, store.S(name))
			if v == nil {
				v = &visit{name: name}
			}
			v.n++
			n = v.n
			visits.Put(tx, v)
			return end()
		}})
		*result = fmt.Sprintf("%v: visit %d", time.Since(r.start), n)
		if err != nil {
			*result = fmt.Sprintf("%v: %s", time.Since(r.start), retrytype.OutcomeOf(err))
		}
	}()
	synctest.Wait()
}

func (r *groupFixture) want(commits int, results ...string) {
	r.Helper()
	_ = clock.System().Sleep(r.Context(), time.Minute)
	synctest.Wait()
	got := make([]string, len(r.results))
	for i, v := range r.results {
		got[i] = *v
	}
	if !slices.Equal(got, results) || r.db.commits != commits {
		r.Errorf("got %d commits with results\n%s\nwant %d with\n%s",
			r.db.commits, strings.Join(got, "\n"), commits, strings.Join(results, "\n"))
	}
}

func succeed() error { return nil }

func TestGroupCommit_BatchesWaitingUpdates(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
		for _, name := range []string{"alone", "a", "b", "c"} {
			r.submit(r.Context(), name, succeed)
		}
		r.want(2, "1s: visit 1", "2s: visit 1", "2s: visit 1", "2s: visit 1")
	})
}

func TestGroupCommit_PreservesOrder(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{Max: 2}, func(r *groupFixture) {
		for range 5 {
			r.submit(r.Context(), "hot", succeed)
		}
		r.want(3, "1s: visit 1", "2s: visit 2", "2s: visit 3", "3s: visit 4", "3s: visit 5")
	})
}

func TestGroupCommit_IsolatesErrorsAndPanics(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
		r.submit(r.Context(), "hot", succeed)
		r.submit(r.Context(), "hot", func() error { return store.Invalid("no") })
		r.submit(r.Context(), "hot", func() error { panic("mine") })
		r.submit(r.Context(), "hot", succeed)
		r.want(2, "1s: visit 1", "2s: not done", "2s: panic mine", "2s: visit 2")
	})
}

func TestGroupCommit_ReturnsAtDeadline(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
		soon, cancel := context.WithTimeout(r.Context(), 300*time.Millisecond)
		defer cancel()
		r.submit(soon, "sent", succeed)    // commits after its deadline
		r.submit(soon, "waiting", succeed) // is never sent
		r.submit(r.Context(), "sent", succeed)
		r.want(2, "300ms: unknown", "300ms: not done", "2s: visit 2")
		r.submit(soon, "late", succeed)
		if got, want := *r.results[3], "1m0s: not done"; got != want {
			t.Errorf("a caller whose context has ended: got %s, want %s", got, want)
		}
	})
}

func TestGroupCommit_LostCommitIsUnknownForAll(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
		r.submit(r.Context(), "a", succeed)
		r.db.failCommits(store.Unconfirmed(nil))
		r.submit(r.Context(), "b", succeed)
		r.submit(r.Context(), "c", func() error { return store.Invalid("no") })
		r.want(2, "1s: unknown", "2s: unknown", "2s: unknown")
	})
}

func TestGroupCommit_RetriesIndividually(t *testing.T) {
	t.Parallel()
	withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
		r.submit(r.Context(), "a", succeed)
		r.db.failCommits(store.Conflict(nil))
		r.submit(r.Context(), "b", succeed)
		r.submit(r.Context(), "c", succeed)
		r.want(5, "2s: not done", "3s: not done", "3s: not done")
	})
}

// A delete and another update of the same row behave as if they ran in sequence.
func TestGroupCommit_SerializesDeletes(t *testing.T) {
	t.Parallel()
	fixed := store.NewTable("fixed", func(v *visit, c *store.Columns) {
		store.Text(c, "name", &v.name)
		c.Key()
		store.Int(c, "n", &v.n)
	})
	put := func(n int) func(*store.Tx) { return func(tx *store.Tx) { fixed.Put(tx, &visit{"a", n}) } }
	drop := func(tx *store.Tx) { fixed.Drop(tx, store.S("a")) }
	for name, c := range map[string]struct {
		first, second func(*store.Tx)
		want          visit
	}{
		"deleted and recreated": {func(tx *store.Tx) { fixed.Delete(tx, store.S("a")) }, put(2), visit{"a", 2}},
		"dropped and recreated": {drop, put(2), visit{"a", 2}},
		"read and dropped": {func(tx *store.Tx) {
			if v := fixed.Get(tx, store.S("a")); v != nil {
				fixed.Put(tx, &visit{"copy", v.n})
			}
		}, drop, visit{"copy", 1}},
	} {
		withGroup(t, store.GroupConfig{}, func(r *groupFixture) {
			var callers sync.WaitGroup
			for _, decide := range []func(*store.Tx){put(1), c.first, c.second} {
				callers.Go(func() {
					if err := r.group.Update(r.Context(), store.Op{Decide: func(tx *store.Tx) error { decide(tx); return nil }}); err != nil {
						r.Errorf("%s: got %v, want no error", name, err)
					}
				})
				synctest.Wait()
			}
			callers.Wait()
			if got, err := fixed.Find(r.Context(), r.group, store.S(c.want.name)); got == nil || *got != c.want {
				r.Errorf("%s: got %v, %v, want %v", name, got, err, c.want)
			}
		})
	}
}
