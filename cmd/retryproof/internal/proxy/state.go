package proxy

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/store"
)

// mark is a timestamp stored in the database so that all proxy instances share it, such as the time
// until which the upstream may be working on a request. It only moves forward.
type mark struct {
	service, kind, subject string
	at                     time.Time
}

// The kinds of timestamps ([mark]) that the proxy instances share through the database.
const (
	// markBusyUntil is the kind of timestamp until which the upstream may be running a request.
	markBusyUntil = "busy_until"

	// markLookupPassed is the kind of timestamp that records when a route's lookup (the upstream
	// query for a request's outcome) last passed a test. One is stored for each form of the
	// upstream's "no record" response.
	markLookupPassed = "lookup_passed"

	// markLookupFailed is the kind of timestamp that records when a route's lookup (the upstream
	// query for a request's outcome) last returned a wrong result in a test.
	markLookupFailed = "lookup_failed"
)

var marks = store.NewTable("proxy_marks", func(m *mark, c *store.Columns) {
	store.Text(c, "service", &m.service)
	store.Text(c, "kind", &m.kind)
	store.Text(c, "subject", &m.subject)
	c.Key()
	c.Changes()
	c.Time("marked_at", &m.at)
})

// Tables returns the tables that the proxy needs besides the library's.
func Tables() []*store.Schema { return []*store.Schema{marks.Schema} }

// state reads and writes the timestamps ([mark]) that the proxy instances of one upstream share
// through the database.
type state struct {
	db      store.DB
	service string

	mu sync.Mutex

	// unstored holds the timestamps that advance has not yet written to the database. Until then, only
	// this process honors them. They cannot pile up in a database outage, because no request on a
	// deduplicated route is forwarded during one.
	unstored map[markID]time.Time

	pruned string // the subject after which prune goes on
}

type markID struct{ kind, subject string }

func newState(db store.DB, service string) *state {
	return &state{db: db, service: service, unstored: map[markID]time.Time{}}
}

// addTasks has client store and prune the timestamps in the background.
func (s *state) addTasks(client *retryproof.Client[*store.Tx]) error {
	if err := extend.AddTask(client, extend.Task{Name: "marks:store", RunOnce: s.flush}); err != nil {
		return err
	}
	return extend.AddTask(client, extend.Task{
		Name:     "marks:prune",
		RunOnce:  s.prune,
		Interval: time.Minute,
		Drain:    true,
	})
}

const stateTimeout = 5 * time.Second

// get returns a timestamp that the proxy instances share through the database, or the zero time if there
// is none. kind selects its meaning, such as markBusyUntil, and subject identifies the request or
// upstream lookup query that it is about.
//
// This process may hold a local value in memory that [state.advance] has not yet written to the
// database. get returns the later of the local and the stored value. If the database cannot be read, it
// returns the local value with the error.
func (s *state) get(ctx context.Context, kind, subject string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()

	// Read the local value before the database. A concurrent call of advance may write that value to the
	// database and then delete it from s.unstored. If that happened between two reads in the opposite
	// order, both would miss the value.
	local := s.local(kind, subject)
	m, err := marks.Find(ctx, s.db, store.S(s.service), store.S(kind), store.S(subject))
	if m == nil || local.After(m.at) {
		return local, err
	}
	return m.at, nil
}

// local returns the timestamp that this process has yet to store, or the zero time.
func (s *state) local(kind, subject string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unstored[markID{kind, subject}]
}

// advance moves the shared timestamp identified by kind and subject forward to at; it keeps a later
// one. It ignores the cancellation of ctx, because it is also called just after a request has timed
// out. After an error, [state.flush] tries again.
func (s *state) advance(ctx context.Context, kind, subject string, at time.Time) error {
	// Keep the timestamp in memory until the database has it, so that this process honors it anyway.
	id := markID{kind, subject}
	s.mu.Lock()
	if at.After(s.unstored[id]) {
		s.unstored[id] = at
	}
	s.mu.Unlock()

	// It is no error if the database has a later timestamp, so the boolean result is not needed.
	if _, err := s.advanceFrom(ctx, kind, subject, at, at); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	// Keep the entry if a concurrent call has replaced it with a later timestamp.
	if s.unstored[id].Equal(at) {
		delete(s.unstored, id)
	}
	return nil
}

// flush stores the timestamps whose write has failed.
func (s *state) flush(ctx context.Context) (int, error) {
	s.mu.Lock()
	unstored := maps.Clone(s.unstored)
	s.mu.Unlock()

	for id, at := range unstored { // order: the rows are independent
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if err := s.advance(ctx, id.kind, id.subject, at); err != nil {
			return 0, err
		}
	}
	return len(unstored), nil
}

// advanceFrom is a compare-and-set on the shared timestamp identified by kind and subject. If the
// timestamp is later than limit, it changes nothing and reports false. Otherwise it stores
// at and reports true.
func (s *state) advanceFrom(ctx context.Context, kind, subject string, limit, at time.Time) (bool, error) {
	if s.local(kind, subject).After(limit) {
		return false, nil
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stateTimeout)
	defer cancel()

	key := []store.Value{store.S(s.service), store.S(kind), store.S(subject)}
	return store.UpdateResult(ctx, s.db, time.Now(), func(tx *store.Tx) (bool, error) {
		if old := marks.Get(tx, key...); old != nil && old.at.After(limit) {
			return false, nil
		}
		marks.Put(tx, &mark{service: s.service, kind: kind, subject: subject, at: at})
		return true, nil
	}, marks.At(key...))
}

const (
	// busyRetention is how long a markBusyUntil is kept after its time. By then it holds back no
	// attempt, even one with a slow lookup or a skewed clock.
	busyRetention = 24 * time.Hour

	pruneBatch = 1000
)

// prune reads the next page of markBusyUntil rows, and deletes those that are older than busyRetention.
// Each call continues where the previous one stopped. It does not use store.Prune, which would also
// delete the results of lookup tests, because they are in the same table.
func (s *state) prune(ctx context.Context) (int, error) {
	service, kind := store.S(s.service), store.S(markBusyUntil)
	s.mu.Lock()
	after := s.pruned
	s.mu.Unlock()

	page, err := marks.Rows(ctx, s.db, store.List{
		Prefix: []store.Value{service, kind},
		After:  []store.Value{service, kind, store.S(after)},
		Limit:  pruneBatch,
	})
	if err != nil {
		return 0, err
	}

	s.mu.Lock()
	s.pruned = "" // after the last page, start again from the first
	if len(page) == pruneBatch {
		s.pruned = page[len(page)-1].subject
	}
	s.mu.Unlock()

	now := time.Now()
	expired := func(m *mark) bool { return m != nil && now.Sub(m.at) > busyRetention }
	var keys []store.Key
	for _, m := range page {
		if expired(m) {
			keys = append(keys, marks.At(service, kind, store.S(m.subject)))
		}
	}

	deleted, err := store.Sweep(ctx, s.db, now, keys, func(tx *store.Tx, key store.Key) bool {
		// Check the row again, because resending its request may have advanced it since the page was
		// read.
		if !expired(marks.Get(tx, key.Values()...)) {
			return false
		}
		marks.Delete(tx, key.Values()...)
		return true
	})
	return len(deleted), err
}
