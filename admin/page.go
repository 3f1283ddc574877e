package admin

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
)

// Filter selects a page of a list. The zero value selects the first 50 items.
type Filter struct {
	// Name, if set, selects only the items of this operation or subscription.
	Name string

	// Contains, if set, selects only the items with this text in a field such as the stored input
	// or the error. Case is ignored. The text must be whole words, or a whole ID, key or caller, so
	// "tenant-1" selects neither "tenant-12" nor "tenant-1-eu". Only [Admin.Search] also finds parts,
	// and finds work by its state or its operation's name.
	Contains string

	// Caller, if set, selects only the items of exactly this caller. That includes the jobs and dead letters
	// that store only a hash of their caller. Work without any caller is selected by its retryproof.ForTenant.
	// Unsent events and unhandled messages are never selected.
	Caller string

	// After is the Page.Next of the previous page, or empty for the first page.
	After string

	// Limit is the maximum number of items per page, at most 500. Defaults to 50.
	Limit int

	parts   bool // Contains also matches a part of a word or an ID
	skipped bool // the search has already left something out
}

// Page is part of a list. One call examines a bounded number of rows and bytes, so a page may be
// short or empty although more follow.
type Page[T any] struct {
	Items []T    `json:"items"`
	Next  string `json:"next,omitempty"` // the After value for the next page; empty on the last page

	// Examined is the number of items that this page and those before it have compared with the filter.
	// For [Admin.Find], it covers only this page.
	Examined int `json:"examined,omitempty"`

	// Skipped reports that part of a queue or a list was not read, and that Next does not lead to it. An empty
	// page then does not show that nothing matches.
	Skipped bool `json:"skipped,omitempty"`
}

const (
	defaultLimit = 50
	maxLimit     = 500
	maxExamined  = 5000
	maxLookups   = 500
)

// cursor is the position of a row in a paginated list. Page.Next and Filter.After hold it in
// encoded form.
type cursor struct {
	Name string    `json:"n,omitempty"`
	At   time.Time `json:"t,omitzero"`
	ID   string    `json:"i"`
	Lane int64     `json:"l,omitempty"`

	Offset int `json:"o,omitempty"` // for a list that has no stable order

	Stage scheduler.State `json:"g,omitempty"` // for a list of work

	// Examined and Skipped carry those fields of [Page] to the next page.
	Examined int  `json:"e,omitempty"`
	Skipped  bool `json:"s,omitempty"`

	// Shown lists the records that the first page of a search has shown ahead of their turn.
	Shown []retrytype.ID `json:"x,omitempty"`

	// Ahead is the last record that [Admin.addAheadOfBacklog] has read.
	Ahead retrytype.ID `json:"a,omitempty"`
}

func cursorAt(at scheduler.Cursor) cursor {
	return cursor{Name: at.Queue, Lane: at.Lane, At: at.Due.UTC(), ID: at.ID}
}

// position converts c to a position in a scheduler's queue, as the inverse of [cursorAt]. If c holds
// no such position, as on the first page, it returns the start.
func (c cursor) position() scheduler.Cursor {
	if c.Lane == 0 || c.At.IsZero() {
		return scheduler.Cursor{}
	}
	return scheduler.Cursor{Queue: c.Name, Lane: c.Lane, Due: c.At, ID: c.ID}
}

func (c cursor) encode() string {
	data, _ := json.Marshal(c) // stored times are always encodable
	return base64.RawURLEncoding.EncodeToString(data)
}

// withStoredName replaces f.Name with the name under which the rows of that operation or subscription
// are stored. The two differ after a rename, and a filter may then use either name.
func (a *Admin) withStoredName(ctx context.Context, kind string, f Filter) (_ Filter, err error) {
	f.Name, err = a.service.StoredName(ctx, kind, f.Name)
	return f, err
}

// pager builds one Page from the rows of a database scan, applying a Filter.
type pager[T any] struct {
	Page[T]
	filter   Filter
	last     cursor // position of the last row examined; initially from Filter.After
	examined int
	bytes    int // of the stored inputs and messages that it has examined
	lookups  int // of single records, for Filter.Caller

	wanted owner // Filter.Caller
	typed  owner // Filter.Contains in its own case, which may be a caller's name too

	stage scheduler.State // that a list of work is reading
	shown []retrytype.ID  // as in [cursor]
	ahead retrytype.ID    // as in [cursor]

	listed map[retrytype.ID]bool // the work on this page
}

// newPager returns an empty page for f, which continues at the cursor in f.After. It applies the
// default limit, and lowercases f.Contains because the search ignores case.
func newPager[T any](f Filter) (*pager[T], error) {
	typed := ownerNamed(f.Contains)
	f.Limit, f.Contains = cmp.Or(f.Limit, defaultLimit), strings.ToLower(f.Contains)
	if f.Limit < 1 || f.Limit > maxLimit {
		return nil, invalid("the page size (limit) must be 1 to %d", maxLimit)
	}

	p := &pager[T]{Page: Page[T]{Items: []T{}}, filter: f, wanted: ownerNamed(f.Caller), typed: typed}
	if f.After != "" {
		data, err := base64.RawURLEncoding.DecodeString(f.After)
		if err != nil || json.Unmarshal(data, &p.last) != nil {
			return nil, invalid(`"after" must be the value of "next" from the previous page`)
		}
	}
	p.Examined, p.Skipped = p.last.Examined, p.last.Skipped || f.skipped
	p.shown, p.ahead = p.last.Shown, p.last.Ahead
	return p, nil
}

// another returns an empty first page with the same filter.
func (p *pager[T]) another() *pager[T] {
	return &pager[T]{filter: p.filter, wanted: p.wanted, typed: p.typed}
}

// continueAt makes the next page start after at.
func (p *pager[T]) continueAt(at cursor) {
	at.Examined, at.Skipped = p.Examined, p.Skipped
	at.Shown, at.Ahead, at.Stage = p.shown, p.ahead, p.stage
	p.last = at
	p.Next = at.encode()
}

// skip records that the scan has left out some rows; see Page.Skipped. The cursor for the next page
// carries that flag, so that later pages report the omission too. If the cursor is already set, skip
// therefore encodes it again.
func (p *pager[T]) skip() {
	p.Skipped = true
	if p.Next != "" {
		p.continueAt(p.last)
	}
}

// exhausted reports whether the page has examined enough. The first row is examined whatever its size,
// so that every page advances.
func (p *pager[T]) exhausted() bool {
	return p.examined == maxExamined || p.lookups > maxLookups || p.examined > 0 && p.bytes > engine.ScanBytes
}

// searchable returns the fields of a stored input for [pager.offer], and counts its size.
func (p *pager[T]) searchable(input []byte) []string {
	p.bytes += len(input)
	if p.filter.Contains == "" {
		return nil
	}
	return fieldsOf(input)
}

// offer adds item, the row at position at, to the page if at.Name and c match the filter. It reports false
// when the scan should stop, because the page is full or exhausted.
func (p *pager[T]) offer(item T, at cursor, c candidate) bool {
	if !p.selects(at.Name, c) {
		return p.pass(at)
	}
	if len(p.Items) == p.filter.Limit {
		p.continueAt(p.last) // so the next page begins with this row
		return false
	}
	if !p.pass(at) {
		return false
	}
	p.Items = append(p.Items, item)
	return true
}

// pass moves past the row at position at, without adding it. It reports false if the page is exhausted.
func (p *pager[T]) pass(at cursor) bool {
	if p.exhausted() {
		p.continueAt(p.last)
		return false
	}
	p.last = at
	p.examined++ // on this page
	p.Examined++ // on this and all earlier pages
	return true
}

func (p *pager[T]) selects(name string, c candidate) bool {
	f := p.filter
	if !optional(f.Name, name) || f.Caller != "" && !c.owner.is(p.wanted) {
		return false
	}
	return f.Contains == "" || c.contains(f.Contains, f.parts)
}

// nameOf returns the name of a caller. If only its hash is stored, the name is known if the filter has it.
func (p *pager[T]) nameOf(o owner) (name, hash string) {
	for _, known := range []owner{p.wanted, p.typed} {
		if o.is(known) {
			return known.name, ""
		}
	}
	return o.name, o.shortHash()
}
