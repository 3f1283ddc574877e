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
	markBusyUntil    = "busy_until"    // until when the upstream may be working on a request
	markLookupPassed = "lookup_passed" // when a lookup last passed verification, per kind of empty response
	markLookupFailed = "lookup_failed" // when a route's lookup last failed verification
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

// get returns the shared timestamp of the given kind, such as markBusyUntil, for subject (a request
// or lookup). It returns the zero time if there is none.
func (s state) get(ctx context.Context, kind, subject string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()

	m, err := marks.Find(ctx, s.db, store.S(s.service), store.S(kind), store.S(subject))
	if m == nil {
		return time.Time{}, err
	}
	return m.at, nil
}

// advance sets the stored timestamp for kind and subject to at, unless it is already later. It
// ignores the cancellation of ctx, because it is also called just after a request has timed out.
func (s state) advance(ctx context.Context, kind, subject string, at time.Time) error {
	_, err := s.advanceFrom(ctx, kind, subject, at, at)
	return err
}

// advanceFrom atomically sets the stored timestamp for kind and subject to at, and reports true. If
// the timestamp is later than limit, it changes nothing and reports false.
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
