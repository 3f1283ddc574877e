package proxy

import (
	"context"
	"time"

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
}

const stateTimeout = 5 * time.Second

// get returns a timestamp that the proxy instances share through the database, or the zero time if
// there is none. kind selects its meaning, such as markBusyUntil, and subject identifies the
// request or upstream lookup query that it is about.
func (s state) get(ctx context.Context, kind, subject string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()

	m, err := marks.Find(ctx, s.db, store.S(s.service), store.S(kind), store.S(subject))
	if m == nil {
		return time.Time{}, err
	}
	return m.at, nil
}

// advance moves the shared timestamp identified by kind and subject forward to at; it keeps a later
// one. It ignores the cancellation of ctx, because it is also called just after a request has timed
// out.
func (s state) advance(ctx context.Context, kind, subject string, at time.Time) error {
	_, err := s.advanceFrom(ctx, kind, subject, at, at)
	return err
}

// advanceFrom is a compare-and-set on the shared timestamp identified by kind and subject. If the
// stored timestamp is later than limit, it changes nothing and reports false. Otherwise it stores
// at and reports true.
func (s state) advanceFrom(ctx context.Context, kind, subject string, limit, at time.Time) (bool, error) {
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
