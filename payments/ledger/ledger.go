// Package ledger is a double-entry journal. An entry is a set of postings that sum to zero.
// [Post] writes entries in the transaction of the change that they record.
package ledger

import (
	"fmt"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Posting is one line of a journal entry: Amount is added to Account. The postings of an entry sum
// to zero in each currency.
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

// Check validates postings. It returns NotDone with CodeInvalid if a field is empty or longer than
// retrytype.MaxIDBytes, an amount is zero, an entry has the same account twice, or the postings
// of an entry overflow int64 or do not sum to zero in each currency.
func Check(postings []Posting) error {
	type line struct{ ref, account string }
	type total struct{ ref, currency string }
	seen := make(map[line]bool, len(postings))
	sums := make(map[total]int64, len(postings))

	for i, p := range postings {
		if p.Account == "" || p.Currency == "" || p.Ref == "" || p.Amount == 0 {
			return store.Invalid(fmt.Sprintf("ledger: posting %d: Account, Currency, Ref and Amount are required", i))
		}
		if err := retrytype.CheckIDs("ledger: Account, Currency or Ref", p.Account, p.Currency, p.Ref); err != nil {
			return err
		}

		if seen[line{p.Ref, p.Account}] {
			return store.Invalid(fmt.Sprintf("ledger: posting %d: duplicate account in one entry", i))
		}
		seen[line{p.Ref, p.Account}] = true

		before := sums[total{p.Ref, p.Currency}]
		sum := before + p.Amount
		if (sum > before) != (p.Amount > 0) {
			return store.Invalid("ledger: the sum of the postings overflows int64")
		}
		sums[total{p.Ref, p.Currency}] = sum
	}

	for _, p := range postings {
		if sum := sums[total{p.Ref, p.Currency}]; sum != 0 {
			return store.Invalid(fmt.Sprintf("ledger: unbalanced entry: its %s postings sum to %d", p.Currency, sum))
		}
	}
	return nil
}
