// Package locator prevents a duplicate request from recreating an item that has since been moved
// or deleted.
//
// An "insert if absent" condition stops working once the row moves or is removed. A locator is a
// separate record with a stable name that points to the item's current place. Deleting the item
// turns the locator into a tombstone.
//
// Guarantees:
//   - Put creates at most one item per name, even if that item was later moved or deleted.
//   - Move and Delete are idempotent compare-and-set operations.
//   - Tombstones never expire.
//
// Limitations: a delayed duplicate of a Move applies again if the item has returned to its old
// place, unless [Move.Revision] is set.
//
// Crash points: before the commit nothing has changed. After it, a retry returns the current
// record and changes nothing.
//
// Like the API for driver authors, this package may change in a minor release.
package locator

import (
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// MaxValueBytes is the maximum size of [Put.Value]. It is small because the value is stored for as
// long as the item exists.
const MaxValueBytes = 8 << 10

// Name identifies an item permanently, for example kind "mail", owner "u1", ID "m9". Derive the ID
// from the item's source, such as a message ID, so that duplicates use the same name.
type Name struct {
	Kind  string
	Owner string
	ID    string
}

// State records whether an item is present or was deleted.
type State string

const (
	// Present is the [State] of an item that exists at Record.Place.
	Present State = "PRESENT"
	// Tombstone is the final [State] of an item that was deleted.
	Tombstone State = "TOMBSTONE"
)

// Record is a locator: the permanent record of where an item currently is, or that it was deleted.
type Record struct {
	Name
	State State
	// Place is the item's current location. It is empty in a tombstone.
	Place string
	// Revision starts at 1 and increases with every change.
	Revision int64
	// Fingerprint is a hash of the item's content, which distinguishes a duplicate Put from another
	// item with the same name. It is kept after the item is deleted.
	Fingerprint retrytype.Fingerprint
	// Value is the content, or the reference to it, that was stored by Put. It is nil if Put.Value
	// was empty or the item was deleted.
	Value     []byte
	CreatedAt time.Time
	ChangedAt time.Time
}

// Put is a request to create the record that tracks an item, such as an email, unless its name was
// used before.
type Put struct {
	Name
	// Place is the initial location, such as "Inbox".
	Place string
	// Fingerprint identifies the item's content. Defaults to the fingerprint of Value.
	Fingerprint retrytype.Fingerprint
	// Value is the content or a reference to it, at most MaxValueBytes.
	Value []byte
	Now   time.Time
}

// Move is a request to change an item's place.
type Move struct {
	Name
	// From is where the item is expected to be, such as "Inbox", and To is its destination. They
	// must differ.
	From, To string
	// Revision, if nonzero, must match the item's Record.Revision. This stops a delayed duplicate
	// of this Move from applying again after the item has returned to From.
	Revision int64
	Now      time.Time
}

// Delete is a request to delete an item. Its record remains as a tombstone, so that a duplicate Put
// cannot recreate it.
type Delete struct {
	Name
	Now time.Time
}

// List selects a page of the items at one location, such as one user's "Inbox".
type List struct {
	Kind, Owner, Place string
	// After is the ID of the last item on the previous page, or empty for the first page.
	After string
	// Limit is the maximum number of items to return. Zero returns none.
	Limit int
}

// Status is the outcome of a Put, Move or Delete. Only Created, Moved and Deleted mean that the
// item's record changed.
type Status string

const (
	// Created is the [Status] of a Put that created the item.
	Created Status = "created"
	// Exists is the [Status] of a Put that changed nothing, because an item with the same name and
	// fingerprint exists. Record.Place is its current location.
	Exists Status = "exists"
	// Moved is the [Status] of a Move that moved the item.
	Moved Status = "moved"
	// AlreadyMoved is the [Status] of a Move that found the item at its destination.
	AlreadyMoved Status = "already_moved"
	// Conflict is the [Status] of a Move that did nothing, because the item was not at Move.From or
	// its revision did not match Move.Revision.
	Conflict Status = "conflict"
	// Deleted is the [Status] of a Delete that deleted the item.
	Deleted Status = "deleted"
	// Gone is the [Status] of a Put, Move or Delete that did nothing, because the item had already
	// been deleted.
	Gone Status = "gone"
	// NotFound is the [Status] of a Move or Delete of an item that was never created.
	NotFound Status = "not_found"
	// Mismatch is the [Status] of a Put that found an item with the same name and a different
	// fingerprint.
	Mismatch Status = "mismatch"
)

// Result is the outcome of a Put, Move or Delete, with the item's resulting record.
type Result struct {
	Status Status
	// Record is the item's record after the request, or nil if Status is NotFound.
	Record *Record
}
