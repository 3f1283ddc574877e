package idempotency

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

// EntryState says what is known of an intent.
type EntryState string

const (
	// EntryOpen: no definite answer yet. The key is kept and used again.
	EntryOpen EntryState = "open"
	// EntryDone: it succeeded. The key is still used when the same intent is sent
	// again, so that an application that crashed before it noted the success is
	// told of it instead of doing it twice.
	EntryDone EntryState = "done"
	// EntryLetGo: the key's last word is that nothing was done. The next use of
	// the intent makes a new key.
	EntryLetGo EntryState = "let-go"
)

// Entry is one intent in a journal. No form of it for people or logs shows the key:
// not fmt's, not slog's, not its JSON. Who writes a Journal stores the fields.
type Entry struct {
	// Intent is the application's name of it; for a key that belongs to one call
	// it is "key:" and a digest.
	Intent string `json:"intent"`
	// Attempt counts the keys that the intent has had, from 1.
	Attempt int `json:"attempt"`
	// Key is what every send carries.
	Key retryproof.Key `json:"key"`
	// Fingerprint is the meaning of the request.
	Fingerprint retryproof.Fingerprint `json:"fingerprint"`
	// Method and URL say where it was sent, for people and for resuming; the URL
	// is without query and user, which may hold secrets.
	Method string     `json:"method"`
	URL    string     `json:"url"`
	State  EntryState `json:"state"`
	// Doubtful counts the calls that have sent it, or are about to, and have not
	// been told that they ran nothing. At 0 the request may still be corrected under
	// the same key, and a refusal lets the key go.
	Doubtful int `json:"doubtful"`
	// Revision counts the changes of this entry, from 1; Save compares it.
	Revision int `json:"revision"`
	// CreatedAt is when the key was made, UpdatedAt the last change.
	CreatedAt time.Time `json:"created_at"`
	UpdatedAt time.Time `json:"updated_at"`
}

// plainEntry is an entry without its methods. Its JSON has the key itself, as a FileJournal needs it.
type plainEntry Entry

// Format prints as %+v for every verb, so that none prints the key.
func (e Entry) Format(s fmt.State, _ rune) {
	_, _ = fmt.Fprintf(s, "%+v", plainEntry(e))
}

// MarshalJSON writes the entry for logs: the key is replaced by what Key.String
// returns. An entry that must be kept is kept by its fields.
func (e Entry) MarshalJSON() ([]byte, error) {
	e.Key = retryproof.Key(e.Key.String())
	return json.Marshal(plainEntry(e))
}

// UnmarshalJSON refuses, since the JSON of an entry does not hold its key.
func (e *Entry) UnmarshalJSON([]byte) error {
	return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInvalid,
		Message: "the JSON of an entry is for logs and does not hold the key", Hint: "keep the entry by its fields"}
}

// valid refuses an entry that no journal was given: damaged, or written by somebody
// else. Its key would be sent as a header.
func (e Entry) valid() bool {
	_, err := retryproof.ParseKey(string(e.Key))
	known := e.State == EntryOpen || e.State == EntryDone || e.State == EntryLetGo
	return err == nil && known && e.Attempt >= 1 && e.Revision >= 1 && e.Doubtful >= 0
}

// Journal remembers the keys of intents, durably before their first send. Implementations are
// safe for concurrent use by everybody who shares the journal: two calls of one intent may end
// in any order, and the one that knows less must not overwrite the one that knows more.
type Journal interface {
	// Open returns the entry of e.Intent when it was not let go. Otherwise it stores
	// e, with the next attempt number and revision 1, and returns it and true once
	// it is durable. Of several openers at one time one gets true, and all get the
	// same key.
	Open(ctx context.Context, e Entry) (entry Entry, made bool, err error)
	// Save is a compare-and-set. It replaces the entry of e.Intent, durably, when
	// that has the key, attempt and revision of e, and the stored entry gets the next
	// revision. It changes nothing when they differ, when there is no such entry, and
	// when the entry is done and e is not. It returns the entry that stands then, the
	// zero Entry for none, and whether it is e.
	Save(ctx context.Context, e Entry) (stands Entry, saved bool, err error)
	// Pending lists the entries that are open, by CreatedAt and Intent.
	Pending(ctx context.Context) ([]Entry, error)
	// Prune removes what was finished (done or let go) before the given time, and
	// returns how many intents that was. An intent that is forgotten is new: its
	// next use makes a new key. Choose a time past which the application cannot
	// ask again.
	Prune(ctx context.Context, before time.Time) (int, error)
}

// MemoryJournal keeps intents while the process lives: for tests, and for callers
// whose intents end with the process. The zero value is ready.
type MemoryJournal struct {
	mu      sync.Mutex
	entries map[string]Entry // newest per intent
}

var _ Journal = (*MemoryJournal)(nil)

// Open implements Journal.
func (m *MemoryJournal) Open(_ context.Context, e Entry) (Entry, bool, error) {
	return m.change(e.Intent, e.opened)
}

// Save implements Journal.
func (m *MemoryJournal) Save(_ context.Context, e Entry) (Entry, bool, error) {
	return m.change(e.Intent, e.saved)
}

func (m *MemoryJournal) change(intent string, next func(Entry) (Entry, bool)) (Entry, bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries == nil {
		m.entries = map[string]Entry{}
	}
	e, changed := next(m.entries[intent])
	if changed && leaves(e) {
		delete(m.entries, intent)
	} else if changed {
		m.entries[intent] = e
	}
	return e, changed, nil
}

// opened is what Journal.Open of e makes of the entry that is there, the zero Entry for none.
func (e Entry) opened(have Entry) (stands Entry, changed bool) {
	if have.Attempt > 0 && have.State != EntryLetGo {
		return have, false
	}
	e.Attempt, e.Revision = have.Attempt+1, 1
	return e, true
}

// saved is the same for Journal.Save.
func (e Entry) saved(have Entry) (stands Entry, changed bool) {
	same := have.Attempt > 0 && have.Key == e.Key && have.Attempt == e.Attempt && have.Revision == e.Revision
	if !same || have.State == EntryDone && e.State != EntryDone {
		return have, false
	}
	e.Revision++
	return e, true
}

// leaves reports a finished entry that need not be remembered: its name holds the
// key, so it cannot come back with another one.
func leaves(e Entry) bool { return e.State != EntryOpen && callEntry(e.Intent) }

// Pending implements Journal.
func (m *MemoryJournal) Pending(context.Context) ([]Entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return pending(slices.Collect(maps.Values(m.entries))), nil // order: pending sorts
}

// pending keeps the entries that Journal.Pending lists, in its order.
func pending(all []Entry) []Entry {
	open := slices.DeleteFunc(all, func(e Entry) bool { return e.State != EntryOpen })
	slices.SortFunc(open, func(a, b Entry) int { return cmp.Or(a.CreatedAt.Compare(b.CreatedAt), cmp.Compare(a.Intent, b.Intent)) })
	return open
}

// Prune implements Journal.
func (m *MemoryJournal) Prune(_ context.Context, before time.Time) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := len(m.entries)
	maps.DeleteFunc(m.entries, func(_ string, e Entry) bool { return forgettable(e, before) })
	return n - len(m.entries), nil
}

func forgettable(e Entry, before time.Time) bool {
	return e.State != EntryOpen && e.UpdatedAt.Before(before)
}

// callPrefix begins the intent names that the transport makes itself.
const callPrefix = "key:"

// callIntent names the intent of a single call after its key.
func callIntent(key retryproof.Key) string {
	return callPrefix + string(retryproof.Derive("call", string(key)))
}

func callEntry(intent string) bool { return strings.HasPrefix(intent, callPrefix) }
