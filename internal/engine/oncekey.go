package engine

import (
	"cmp"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// OnceKey is the record of a retryproof.Once call. It is kept small, since there is one per
// request. It changes only if an operator erases its result, or the key is reused after it expires.
type OnceKey struct {
	ID          retrytype.ID
	Service     string
	Caller      string
	Fingerprint retrytype.Fingerprint
	State       retrytype.State

	// ExpiresAt is when the idempotency key may be used again. It is zero, meaning never, in the
	// states VOID and UNKNOWN, because a request with such a key must not run.
	ExpiresAt time.Time

	Redacted []byte // replaces Result when an operator erases the API caller's data; may be nil
	Result   []byte
}

// OnceKeys is the table that holds one [OnceKey] per idempotency key used with retryproof.Once.
var OnceKeys = store.NewTable("idempotency_keys", func(r *OnceKey, c *store.Columns) {
	store.Text(c, "id", &r.ID)
	c.Key()
	c.ShardKey(new(string))
	c.ChangesRarely()
	c.Time("expires_at", &r.ExpiresAt)
	store.Text(c, "service", &r.Service)
	store.Text(c, "caller", &r.Caller)
	store.Text(c, "fingerprint", &r.Fingerprint)
	c.Bytes("redacted_result", &r.Redacted)

	// Nearly every key has succeeded, so that state is stored as an empty string.
	blocked := r.State
	if blocked == Succeeded {
		blocked = ""
	}
	store.Text(c, "blocked_as", &blocked)
	if r.State == "" {
		r.State = cmp.Or(blocked, Succeeded)
	}

	c.Bytes("result", &r.Result)
}, store.Index{Name: "expiry", By: []string{"expires_at"}}).Expires(store.Expiry{Index: "expiry"})

// Expired reports whether the record has expired, so that its idempotency key counts as unused.
func (r *OnceKey) Expired(now time.Time) bool {
	return !r.ExpiresAt.IsZero() && clock.Expired(r.ExpiresAt, now)
}

// ShortID is retrytype.Derive with 26 digits (130 bits). IDs are stored in the row and in every index.
func ShortID(kind string, parts ...string) retrytype.ID {
	return retrytype.Derive(kind, parts...)[:len(kind)+len("_")+26]
}

// OnceID returns the primary key of the [OnceKey] record for a retryproof.Once call. It is a hash
// of the service name and the request's endpoint, caller and idempotency key.
func OnceID(service string, s retrytype.Scope) retrytype.ID {
	return ShortID("key", core.WithoutRegion(service), s.Endpoint, s.Caller, string(s.Key))
}
