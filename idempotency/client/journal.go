package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
)

// EntryState is the state of an intent in a [Journal].
type EntryState string

const (
	// EntryOpen means that there is no final response yet. Retries use the same key.
	EntryOpen EntryState = "open"

	// EntryDone means that the request succeeded. The key is kept, so an application that crashed
	// before recording the success gets a replay when it sends the intent again.
	EntryDone EntryState = "done"

	// EntryReleased means that the request had no effect. The next use of the intent gets a new key.
	EntryReleased EntryState = "released"
)

// Entry is the journal record of one intent.
//
// Packages fmt, slog and encoding/json print only a digest of the key, so a custom [Journal] must
// store the fields individually.
type Entry struct {
	// Intent is the name given to [WithIntent], or "key:" and a digest if there was none.
	Intent string `json:"intent"`

	// Attempt numbers the keys of the intent, starting at 1.
	Attempt int `json:"attempt"`

	// Key is the idempotency key of every send.
	Key retryproof.Key `json:"key"`

	// Fingerprint is a hash of the request's method, URL and body.
	Fingerprint retryproof.Fingerprint `json:"fingerprint"`

	// Method and URL help to identify and resume the request. URL omits the user info and query,
	// which may contain secrets.
	Method string `json:"method"`
	URL    string `json:"url"`

	State EntryState `json:"state"`

	// InDoubt counts the calls that are in flight or have an unknown outcome. At zero, the request
	// may be corrected under the same key, and a rejection releases the key.
	InDoubt int `json:"in_doubt"`

	// Revision starts at 1 and increases with each change. Journal.Save compares it.
	Revision int `json:"revision"`

	// CreatedAt is when the key was generated. UpdatedAt is the time of the last change.
	CreatedAt time.Time `json:"created_at"`
	UpdatedAt time.Time `json:"updated_at"`
}

// plainEntry is an Entry without the redacting methods. Its JSON contains the key.
type plainEntry Entry

// Format prints the entry like %+v for every verb, so that no verb reveals the key.
func (e Entry) Format(s fmt.State, _ rune) {
	_, _ = fmt.Fprintf(s, "%+v", plainEntry(e))
}

// MarshalJSON encodes the entry for logs, with a digest in place of the key.
func (e Entry) MarshalJSON() ([]byte, error) {
	e.Key = retryproof.Key(e.Key.String())
	return json.Marshal(plainEntry(e))
}

// UnmarshalJSON always fails, because [Entry.MarshalJSON] omits the key.
func (e *Entry) UnmarshalJSON([]byte) error {
	return &retryproof.Error{
		Outcome: retryproof.NotDone,
		Code:    retryproof.CodeInvalid,
		Message: "client: an Entry cannot be restored from JSON, which omits the key",
		Hint:    "store its fields individually",
	}
}

// valid detects a corrupt or forged entry, whose key would otherwise be sent as a header.
func (e Entry) valid() bool {
	_, err := retryproof.ParseKey(string(e.Key))
	known := e.State == EntryOpen || e.State == EntryDone || e.State == EntryReleased
	return err == nil && known && e.Attempt >= 1 && e.Revision >= 1 && e.InDoubt >= 0
}

// Journal stores the key of each intent before its first send.
//
// Implementations must be safe for concurrent use by all goroutines and processes that share them.
// Calls for one intent can finish in any order, and a stale update must not replace a newer one.
type Journal interface {
	// Open returns the existing entry for e.Intent, unless there is none or it was released. In
	// that case it durably stores e with the next attempt number and revision 1, and reports true.
	// Concurrent callers all get the same key, and only one gets true.
	Open(ctx context.Context, e Entry) (entry Entry, created bool, err error)

	// Save is a compare-and-set. It durably stores e with the next revision if the stored entry has
	// the same key, attempt and revision. It never changes EntryDone to another state. It returns
	// the current entry (zero if there is none) and whether e was saved.
	Save(ctx context.Context, e Entry) (current Entry, saved bool, err error)

	// Pending lists the open entries, ordered by CreatedAt and then Intent.
	Pending(ctx context.Context) ([]Entry, error)

	// Prune deletes entries that were completed or released before the given time, and returns
	// their number. A pruned intent gets a new key on its next use, so prune only intents that the
	// application can no longer retry.
	Prune(ctx context.Context, before time.Time) (int, error)
}

// NewMemoryJournal returns a Journal whose entries are lost when the process exits.
func NewMemoryJournal() Journal { return new(memoryJournal) }

type memoryJournal struct {
	mu      sync.Mutex
	entries map[string]Entry // the latest entry of each intent
}

// Open implements Journal.
func (m *memoryJournal) Open(_ context.Context, e Entry) (Entry, bool, error) {
	return m.change(e.Intent, e.opened)
}

// Save implements Journal.
func (m *memoryJournal) Save(_ context.Context, e Entry) (Entry, bool, error) {
	return m.change(e.Intent, e.saved)
}

func (m *memoryJournal) change(intent string, next func(Entry) (Entry, bool)) (Entry, bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries == nil {
		m.entries = map[string]Entry{}
	}

	e, changed := next(m.entries[intent])
	if changed && disposable(e) {
		delete(m.entries, intent)
	} else if changed {
		m.entries[intent] = e
	}
	return e, changed, nil
}

// opened applies Journal.Open(e) to the stored entry, which is zero if there is none.
func (e Entry) opened(have Entry) (current Entry, changed bool) {
	if have.Attempt > 0 && have.State != EntryReleased {
		return have, false
	}
	e.Attempt, e.Revision = have.Attempt+1, 1
	return e, true
}

// saved applies Journal.Save(e) to the stored entry.
func (e Entry) saved(have Entry) (current Entry, changed bool) {
	same := have.Attempt > 0 && have.Key == e.Key && have.Attempt == e.Attempt && have.Revision == e.Revision
	if !same || have.State == EntryDone && e.State != EntryDone {
		return have, false
	}
	e.Revision++
	return e, true
}

// disposable reports whether e can be deleted immediately. The name of an anonymous intent is derived
// from its key, so it cannot be used again with a different key.
func disposable(e Entry) bool { return e.State != EntryOpen && isAnonymous(e.Intent) }

// Pending implements Journal.
func (m *memoryJournal) Pending(context.Context) ([]Entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return pending(slices.Collect(maps.Values(m.entries))), nil // order: pending sorts
}

// pending filters and sorts entries for Journal.Pending.
func pending(all []Entry) []Entry {
	open := slices.DeleteFunc(all, func(e Entry) bool { return e.State != EntryOpen })
	slices.SortFunc(open, func(a, b Entry) int {
		return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.Intent, b.Intent))
	})
	return open
}

// Prune implements Journal.
func (m *memoryJournal) Prune(_ context.Context, before time.Time) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := len(m.entries)
	maps.DeleteFunc(m.entries, func(_ string, e Entry) bool { return prunable(e, before) })
	return n - len(m.entries), nil
}

func prunable(e Entry, before time.Time) bool {
	return e.State != EntryOpen && e.UpdatedAt.Before(before)
}

// anonymousPrefix starts the generated name of a request that was sent without an intent.
const anonymousPrefix = "key:"

// anonymousIntent derives an intent name from a key.
func anonymousIntent(key retryproof.Key) string {
	return anonymousPrefix + string(retryproof.Derive("call", string(key)))
}

func isAnonymous(intent string) bool { return strings.HasPrefix(intent, anonymousPrefix) }
