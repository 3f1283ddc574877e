// Package ledger is a double-entry journal. An entry moves an amount between two accounts and is
// stored as one row, so it cannot be unbalanced. [Post] writes it in the transaction of the change
// that it records.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package ledger

// Posting is one side of a journal entry: Amount is added to Account.
type Posting struct {
	// Account is the account's name, for example "merchant:m1".
	Account string
	// Currency is ISO 4217, upper case.
	Currency string
	// Amount is in minor units, negative or positive, never 0.
	Amount int64
	// Ref identifies the entry, usually by an event ID or a payment ID. Each ref has exactly one
	// immutable entry, so a change cannot be posted twice; see [Post].
	Ref string
}
