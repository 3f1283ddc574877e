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

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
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
	mu      sync.Mutex
	commits int
	answer  error // what a COMMIT says
}

func (s *slow) says(answer error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answer = answer
}

func (s *slow) Update(ctx context.Context, op store.Op) error {
	err := s.DB.Update(ctx, op)
	_ = clock.System().Sleep(context.Background(), time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.commits++
	return errors.Join(err, s.answer)
}

// room is a group over a slow database, and the callers who have asked it, one after the other.
type room struct {
	*testing.T
	group    store.DB
	db       *slow
	start    time.Time
	verdicts []*string
}

func in(t *testing.T, config store.GroupConfig, f func(r *room)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		db := &slow{DB: memory.New()}
		f(&room{T: t, group: store.GroupCommit(db, config), db: db, start: time.Now()})
	})
}

// ask sends an operation that counts a visit, and then ends as end does.
func (r *room) ask(ctx context.Context, name string, end func() error) {
	verdict := new(string)
	r.verdicts = append(r.verdicts, verdict)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				*verdict = fmt.Sprintf("%v: panic %v", time.Since(r.start), p)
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
		*verdict = fmt.Sprintf("%v: visit %d", time.Since(r.start), n)
		if err != nil {
			*verdict = fmt.Sprintf("%v: %s", time.Since(r.start), retryproof.OutcomeOf(err))
		}
	}()
	synctest.Wait()
}

func (r *room) want(commits int, verdicts ...string) {
	r.Helper()
	_ = clock.System().Sleep(r.Context(), time.Minute)
	synctest.Wait()
	got := make([]string, len(r.verdicts))
	for i, v := range r.verdicts {
		got[i] = *v
	}
	if !slices.Equal(got, verdicts) || r.db.commits != commits {
		r.Errorf("got %d commits and the verdicts\n%s\nwant %d and\n%s", r.db.commits, strings.Join(got, "\n"), commits, strings.Join(verdicts, "\n"))
	}
}

func fine() error { return nil }

func TestLoneOperationGoesAtOnceAndOthersShareTheNextCommit(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{}, func(r *room) {
		for _, name := range []string{"alone", "a", "b", "c"} {
			r.ask(r.Context(), name, fine)
		}
		r.want(2, "1s: visit 1", "2s: visit 1", "2s: visit 1", "2s: visit 1")
	})
}

func TestHotRowIsServedInTheOrderOfItsCallers(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{Max: 2}, func(r *room) {
		for range 5 {
			r.ask(r.Context(), "hot", fine)
		}
		r.want(3, "1s: visit 1", "2s: visit 2", "2s: visit 3", "3s: visit 4", "3s: visit 5")
	})
}

func TestRefusalAndPanicReachTheirOwnCallerOnly(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{}, func(r *room) {
		r.ask(r.Context(), "hot", fine)
		r.ask(r.Context(), "hot", func() error { return store.Invalid("no") })
		r.ask(r.Context(), "hot", func() error { panic("mine") })
		r.ask(r.Context(), "hot", fine)
		r.want(2, "1s: visit 1", "2s: not done", "2s: panic mine", "2s: visit 2")
	})
}

func TestCallerWhoseTimeIsOverIsAnsweredThen(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{}, func(r *room) {
		soon, cancel := context.WithTimeout(r.Context(), 300*time.Millisecond)
		defer cancel()
		r.ask(soon, "sent", fine)    // it may land, and it does
		r.ask(soon, "waiting", fine) // it never goes
		r.ask(r.Context(), "sent", fine)
		r.want(2, "300ms: unknown", "300ms: not done", "2s: visit 2")
		r.ask(soon, "late", fine)
		if got, want := *r.verdicts[3], "1m0s: not done"; got != want {
			t.Errorf("a caller whose context has ended: got %s, want %s", got, want)
		}
	})
}

func TestLostCommitIsUnknownForAll(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{}, func(r *room) {
		r.ask(r.Context(), "a", fine)
		r.db.says(store.Unconfirmed(nil))
		r.ask(r.Context(), "b", fine)
		r.ask(r.Context(), "c", func() error { return store.Invalid("no") })
		r.want(2, "1s: unknown", "2s: unknown", "2s: unknown")
	})
}

func TestGroupThatWroteNothingGoesOneByOne(t *testing.T) {
	t.Parallel()
	in(t, store.GroupConfig{}, func(r *room) {
		r.ask(r.Context(), "a", fine)
		r.db.says(store.Conflict(nil))
		r.ask(r.Context(), "b", fine)
		r.ask(r.Context(), "c", fine)
		r.want(5, "2s: not done", "3s: not done", "3s: not done")
	})
}

// Who removes a row and who comes for the same row are served as they would be one after the other.
func TestRemovedRowLeavesNothingToOthersOfItsCommit(t *testing.T) {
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
		"deleted and made anew": {func(tx *store.Tx) { fixed.Delete(tx, store.S("a")) }, put(2), visit{"a", 2}},
		"dropped and made anew": {drop, put(2), visit{"a", 2}},
		"read and dropped": {func(tx *store.Tx) {
			if v := fixed.Get(tx, store.S("a")); v != nil {
				fixed.Put(tx, &visit{"copy", v.n})
			}
		}, drop, visit{"copy", 1}},
	} {
		in(t, store.GroupConfig{}, func(r *room) {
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
