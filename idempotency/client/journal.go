package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
)

// entryState is the state of an intent in a [Journal].
type entryState string

const (
	// entryOpen means that there is no final response yet. Retries use the same key.
	entryOpen entryState = "open"

	// entryDone means that the request succeeded. The key is kept, so an application that crashed
	// before recording the success gets a replay when it sends the intent again.
	entryDone entryState = "done"

	// entryReleased means that the request had no effect. The next use of the intent gets a new key.
	entryReleased entryState = "released"
)

// Entry is the journal record of one intent.
//
// Packages fmt, slog and encoding/json print only a digest of the key, so a custom [Journal] must
// store the result of [Entry.MarshalBinary].
type Entry struct {
	// Intent is the name given to [WithIntent], or "key:" and a digest if there was none.
	Intent string

	// Key is the idempotency key of every send.
	Key retryproof.Key

	// Method and URL help to identify and resume the request. URL omits the user info and query,
	// which may contain secrets.
	Method string
	URL    string

	// CreatedAt is when the key was generated. UpdatedAt is the time of the last change.
	CreatedAt time.Time
	UpdatedAt time.Time

	state       entryState
	fingerprint retryproof.Fingerprint // of the method, URL and body
	attempt     int                    // numbers the keys of the intent, from 1
	revision    int                    // numbers the changes of this attempt, from 1

	// inDoubt counts the calls that are in flight or have an unknown outcome. At zero, the request
	// may be corrected under the same key, and a rejection releases the key.
	inDoubt int
}

// Pending reports whether the intent has no final response yet.
func (e Entry) Pending() bool { return e.state == entryOpen }

// fields maps the names in the encoding to the fields of e.
func (e *Entry) fields() map[string]any {
	return map[string]any{
		"intent":      &e.Intent,
		"key":         &e.Key,
		"method":      &e.Method,
		"url":         &e.URL,
		"created_at":  &e.CreatedAt,
		"updated_at":  &e.UpdatedAt,
		"state":       &e.state,
		"fingerprint": &e.fingerprint,
		"attempt":     &e.attempt,
		"revision":    &e.revision,
		"in_doubt":    &e.inDoubt,
	}
}

// MarshalBinary encodes the whole entry, including its key.
func (e Entry) MarshalBinary() ([]byte, error) { return json.Marshal(e.fields()) }

// errCorruptEntry does not quote the data, which may contain a key.
var errCorruptEntry = errors.New("client: the journal entry is corrupt")

// UnmarshalBinary decodes and validates the result of [Entry.MarshalBinary].
func (e *Entry) UnmarshalBinary(data []byte) error {
	var members map[string]json.RawMessage
	if json.Unmarshal(data, &members) != nil {
		return errCorruptEntry
	}

	for name, field := range e.fields() { // order: every failure returns the same error
		if json.Unmarshal(members[name], field) != nil {
			return errCorruptEntry
		}
	}
	if !e.valid() {
		return errCorruptEntry
	}
	return nil
}

// Format prints the entry like %+v for every verb, so that no verb reveals the key.
func (e Entry) Format(s fmt.State, _ rune) {
	type plainEntry Entry // without this method
	_, _ = fmt.Fprintf(s, "%+v", plainEntry(e))
}

// MarshalJSON encodes the entry for logs, with a digest in place of the key.
func (e Entry) MarshalJSON() ([]byte, error) {
	e.Key = retryproof.Key(e.Key.String())
	return e.MarshalBinary()
}

// UnmarshalJSON always fails, because [Entry.MarshalJSON] omits the key.
func (e *Entry) UnmarshalJSON([]byte) error {
	return &retryproof.Error{
		Outcome: retryproof.NotDone,
		Code:    retryproof.CodeInvalid,
		Message: "client: an Entry cannot be restored from JSON, which omits the key",
		Hint:    "use MarshalBinary and UnmarshalBinary",
	}
}

// valid detects a corrupt or forged entry, whose key would otherwise be sent as a header.
func (e Entry) valid() bool {
	_, err := retryproof.ParseKey(string(e.Key))
	known := e.state == entryOpen || e.state == entryDone || e.state == entryReleased
	return err == nil && known && e.attempt >= 1 && e.revision >= 1 && e.inDoubt >= 0
}

// Journal stores the key of each intent before its first send.
//
// Implementations must be safe for concurrent use by all goroutines and processes that share them.
type Journal interface {
	// Update atomically replaces the entry of an intent with the result of change, and returns once
	// that is durable, even if it is unchanged. The zero Entry stands for no entry, both as the
	// argument and as the result. Update may call change more than once.
	Update(ctx context.Context, intent string, change func(Entry) Entry) error

	// Pending lists the pending entries, ordered by CreatedAt and then Intent.
	Pending(ctx context.Context) ([]Entry, error)

	// Prune deletes entries that are not pending and were last updated before the given time. It
	// returns their number. A pruned intent gets a new key on its next use, so prune only intents that the
	// application can no longer retry.
	Prune(ctx context.Context, before time.Time) (int, error)
}

// NewMemoryJournal returns a Journal whose entries are lost when the process exits.
func NewMemoryJournal() Journal { return &memoryJournal{entries: map[string]Entry{}} }

type memoryJournal struct {
	mu      sync.Mutex
	entries map[string]Entry // the latest entry of each intent
}

// Update implements Journal.
func (m *memoryJournal) Update(_ context.Context, intent string, change func(Entry) Entry) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if e := change(m.entries[intent]); e == (Entry{}) {
		delete(m.entries, intent)
	} else {
		m.entries[intent] = e
	}
	return nil
}

// openEntry returns the entry of e.Intent. If there is none or its key was released, it stores e as
// the next attempt. Concurrent callers all get the same key, and only one creates it.
func openEntry(ctx context.Context, j Journal, e Entry) (current Entry, created bool, err error) {
	err = j.Update(ctx, e.Intent, func(stored Entry) Entry {
		current, created = stored, stored.attempt == 0 || stored.state == entryReleased
		if created {
			current = e
			current.attempt, current.revision = stored.attempt+1, 1
		}
		return current
	})
	return current, created && err == nil, err
}

// saveEntry is a compare-and-set, because calls for one intent can finish in any order. It stores e
// only if the entry has not changed since e was read, and never undoes a success.
func saveEntry(ctx context.Context, j Journal, e Entry) (current Entry, saved bool, err error) {
	err = j.Update(ctx, e.Intent, func(stored Entry) Entry {
		unchanged := stored.Key == e.Key && stored.attempt == e.attempt && stored.revision == e.revision
		current, saved = stored, unchanged && (stored.state != entryDone || e.state == entryDone)
		if !saved {
			return stored
		}

		current = e
		current.revision++
		if disposable(current) {
			return Entry{}
		}
		return current
	})
	return current, saved && err == nil, err
}

// disposable reports whether e can be deleted immediately. The name of an anonymous intent is derived
// from its key, so it cannot be used again with a different key.
func disposable(e Entry) bool { return !e.Pending() && isAnonymous(e.Intent) }

// Pending implements Journal.
func (m *memoryJournal) Pending(context.Context) ([]Entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return pending(slices.Collect(maps.Values(m.entries))), nil // order: pending sorts
}

// pending filters and sorts entries for Journal.Pending.
func pending(all []Entry) []Entry {
	open := slices.DeleteFunc(all, func(e Entry) bool { return !e.Pending() })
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
	return !e.Pending() && e.UpdatedAt.Before(before)
}

// anonymousPrefix starts the generated name of a request that was sent without an intent.
const anonymousPrefix = "key:"

// anonymousIntent derives an intent name from a key.
func anonymousIntent(key retryproof.Key) string {
	return anonymousPrefix + string(retryproof.Derive("call", string(key)))
}

func isAnonymous(intent string) bool { return strings.HasPrefix(intent, anonymousPrefix) }
