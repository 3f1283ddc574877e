package proxy

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// mark is a time that all instances must agree on. Marks only move forward.
type mark struct {
	service, kind, subject string
	at                     time.Time
}

// The kinds of marks.
const (
	markBusyUntil    = "busy_until"    // of a request: until then, the upstream may be working on it
	markLookupPassed = "lookup_passed" // of a lookup and an absence: it last passed verification
	markLookupFailed = "lookup_failed" // of a lookup: it last failed verification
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

// state reads and writes the marks of one upstream.
type state struct {
	db      store.DB
	service string
}

const stateTimeout = 5 * time.Second

// get returns the zero time if there is no mark.
func (s state) get(ctx context.Context, kind, subject string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()

	m, err := marks.Find(ctx, s.db, store.S(s.service), store.S(kind), store.S(subject))
	if m == nil {
		return time.Time{}, err
	}
	return m.at, nil
}

// advance moves a mark to at. It is not canceled with ctx, whose lease may have just ended.
func (s state) advance(ctx context.Context, kind, subject string, at time.Time) error {
	_, err := s.advanceFrom(ctx, kind, subject, at, at)
	return err
}

// advanceFrom moves a mark to at and reports true, unless the mark is later than limit.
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
