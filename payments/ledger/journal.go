package ledger

import (
	"cmp"
	"context"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/store"
)

// line is a posting as it is kept. Lines are numbered from 0 in the order of their accounts, and
// an entry is written whole, so that line 0 tells whether a ref has one.
type line struct {
	Posting
	n  int
	at time.Time
	// merchantAt is at for a merchant's line, and puts it into the index of a day's lines.
	merchantAt time.Time
}

var postings = store.NewTable("postings", func(l *line, c *store.Columns) {
	store.Text(c, "ref", &l.Ref)
	store.Int(c, "line", &l.n)
	c.Key()
	store.Text(c, "account", &l.Account)
	store.Text(c, "currency", &l.Currency)
	store.Int(c, "amount", &l.Amount)
	c.Time("created_at", &l.at)
	c.Time("merchant_at", &l.merchantAt)
}, store.Index{Name: "merchants", By: []string{"merchant_at"}})

// balances are kept for merchants only: a system account is part of every entry, and its row
// would make all settlements wait for each other.
var balances = store.NewTable("balances", func(p *Posting, c *store.Columns) {
	store.Text(c, "account", &p.Account)
	store.Text(c, "currency", &p.Currency)
	c.Key()
	c.Sums()
	store.Int(c, "amount", &p.Amount)
})

func keepsBalance(account string) bool { return strings.HasPrefix(account, "merchant:") }

// Change is a posting of a merchant, for whoever computes something from all of them.
type Change struct {
	Posting
	// At is when it happened, as Post was told.
	At time.Time

	seq int64
}

// changes are those that no reader has confirmed. They wait in a table of their own, and a reader begins
// with what is there: a position in the journal could pass by what is committed late.
var changes = store.NewTable(ChangesTable, func(c *Change, to *store.Columns) {
	store.Int(to, "seq", &c.seq)
	store.Text(to, "ref", &c.Ref)
	store.Text(to, "account", &c.Account)
	to.Key()
	store.Text(to, "currency", &c.Currency)
	store.Int(to, "amount", &c.Amount)
	to.Time("at", &c.At)
}).Expires(store.Expiry{After: 30 * 24 * time.Hour})

// Tables are those of the journal.
func Tables() []*store.Schema {
	return []*store.Schema{postings.Schema, balances.Schema, changes.Schema}
}

// Post writes entries in a decision, dated at. One that is there exactly is left; one whose ref has another
// entry is refused, NotDone with CodeInvalid. Check them first.
func Post(tx *store.Tx, list []Posting, at time.Time) error {
	sorted := slices.SortedFunc(slices.Values(list), func(a, b Posting) int {
		return cmp.Or(cmp.Compare(a.Ref, b.Ref), cmp.Compare(a.Account, b.Account))
	})
	for len(sorted) > 0 {
		n := 1
		for n < len(sorted) && sorted[n].Ref == sorted[0].Ref {
			n++
		}
		if err := postEntry(tx, sorted[:n], at); err != nil {
			return err
		}
		sorted = sorted[n:]
	}
	return nil
}

func postEntry(tx *store.Tx, entry []Posting, at time.Time) error {
	ref := store.S(entry[0].Ref)
	if postings.GetFresh(tx, ref, store.N(0)) == nil {
		for n, p := range entry {
			l := line{Posting: p, n: n, at: at}
			if keepsBalance(p.Account) {
				l.merchantAt = at
				balances.Add(tx, &p)
				changes.Insert(tx, &Change{p, at, tx.Stamp()})
			}
			postings.Insert(tx, &l)
		}
		return nil
	}
	for n, p := range entry {
		if there := postings.Get(tx, ref, store.N(n)); there == nil || there.Posting != p {
			return errOtherEntry
		}
	}
	if postings.Get(tx, ref, store.N(len(entry))) != nil {
		return errOtherEntry
	}
	return nil
}

var errOtherEntry = store.Invalid("the ref of the postings has another entry already")

// Balance is the sum of an account's postings. Those of accounts without a kept balance are all
// read: that is for operators and tests. A sum that does not fit into 64 bits is refused.
func Balance(ctx context.Context, db store.DB, account, currency string) (int64, error) {
	if keepsBalance(account) {
		kept, err := balances.Find(ctx, db, store.S(account), store.S(currency))
		if err != nil || kept == nil {
			return 0, err
		}
		return kept.Amount, nil
	}
	sum := new(big.Int)
	err := Each(ctx, db, func(p Posting) {
		if p.Account == account && p.Currency == currency {
			sum.Add(sum, big.NewInt(p.Amount))
		}
	})
	if err == nil && !sum.IsInt64() {
		err = store.Invalid("the sum of the account's postings does not fit into 64 bits")
	}
	return sum.Int64(), err
}

// Each reads the whole journal, ordered by ref and account.
func Each(ctx context.Context, db store.DB, f func(Posting)) error {
	return postings.Each(ctx, db, store.List{}, func(l *line) bool { f(l.Posting); return true })
}

// EachBalance reads all kept balances.
func EachBalance(ctx context.Context, db store.DB, f func(Posting)) error {
	return balances.Each(ctx, db, store.List{}, func(p *Posting) bool { f(*p); return true })
}
