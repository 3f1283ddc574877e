package ledger

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// line is a stored entry: a posting, and the account that has the opposite one.
type line struct {
	Posting
	from string
	at   time.Time
	// merchantAt equals at for a merchant account. For other accounts it is zero, which leaves the
	// line out of the index of merchant postings.
	merchantAt time.Time
}

var postings = store.NewTable("postings", func(l *line, c *store.Columns) {
	store.Text(c, "ref", &l.Ref)
	c.Key()
	store.Text(c, "account", &l.Account)
	store.Text(c, "from_account", &l.from)
	store.Text(c, "currency", &l.Currency)
	store.Int(c, "amount", &l.Amount)
	c.Time("created_at", &l.at)
	c.Time("merchant_at", &l.merchantAt)
}, store.Index{Name: "merchants", By: []string{"merchant_at"}})

// balances holds running balances for merchant accounts only. The other accounts, such as the
// processor's, are shared by all payments, so updating a balance row for them would make all
// payments wait for the same row lock.
var balances = store.NewTable("balances", func(p *Posting, c *store.Columns) {
	store.Text(c, "account", &p.Account)
	store.Text(c, "currency", &p.Currency)
	c.Key()
	c.Sums()
	store.Int(c, "amount", &p.Amount)
})

func keepsBalance(account string) bool { return strings.HasPrefix(account, "merchant:") }

// Change is a posting to a merchant account, as delivered by a [Feed].
type Change struct {
	Posting
	// At is the posting's date, as passed to [Post].
	At time.Time

	seq int64
}

// changes holds the postings to merchant accounts that a [Feed] has yet to deliver and confirm. It
// is a separate table because a cursor into the journal would skip transactions that commit out of
// order.
var changes = store.NewTable("ledger_changes", func(c *Change, to *store.Columns) {
	store.Int(to, "seq", &c.seq)
	store.Text(to, "ref", &c.Ref)
	store.Text(to, "account", &c.Account)
	to.Key()
	store.Text(to, "currency", &c.Currency)
	store.Int(to, "amount", &c.Amount)
	to.Time("at", &c.At)
}).Expires(store.Expiry{After: 30 * 24 * time.Hour})

// Tables returns the schemas of the journal's tables.
func Tables() []*store.Schema {
	return []*store.Schema{postings.Schema, balances.Schema, changes.Schema}
}

// Post writes in tx the entry, dated at, that moves p.Amount from the account from to p.Account. Only
// p.Account may be a merchant's account. Repeating an entry has no effect.
//
// It returns an error with outcome NotDone and CodeInvalid if a different entry has the same Ref, if a
// field is missing, or if a field is longer than retrytype.MaxIDBytes.
func Post(tx *store.Tx, from string, p Posting, at time.Time) error {
	if slices.Contains([]string{from, p.Account, p.Currency, p.Ref}, "") || p.Amount == 0 || p.Amount == math.MinInt64 ||
		from == p.Account || keepsBalance(from) {
		return store.Invalid("ledger: an entry needs a ref, an amount, a currency and two accounts, the first not a merchant's")
	}
	if err := retrytype.CheckIDs("ledger: an account, currency or ref", from, p.Account, p.Currency, p.Ref); err != nil {
		return err
	}

	if stored := postings.GetFresh(tx, store.S(p.Ref)); stored != nil {
		if stored.Posting != p || stored.from != from {
			return store.Invalid("ledger: another journal entry has this ref")
		}
		return nil
	}

	l := line{Posting: p, from: from, at: at}

	// Only a merchant's account has a running balance, and only its postings go to the [Feed].
	if keepsBalance(p.Account) {
		l.merchantAt = at
		balances.Add(tx, &p)
		changes.Insert(tx, &Change{Posting: p, At: at, seq: tx.Stamp()})
	}
	postings.Insert(tx, &l)
	return nil
}

// Posted reports whether the journal has an entry whose Ref is ref.
func Posted(ctx context.Context, db store.DB, ref string) (bool, error) {
	first, err := postings.Find(ctx, db, store.S(ref))
	return first != nil, err
}

// Balance returns the balance of a merchant's account in minor units, or 0 if it has no postings.
func Balance(ctx context.Context, db store.DB, account, currency string) (int64, error) {
	balance, err := balances.Find(ctx, db, store.S(account), store.S(currency))
	if balance == nil {
		return 0, err
	}
	return balance.Amount, nil
}

// Each calls f for every journal entry, ordered by ref. f gets the [Posting] that was passed to [Post],
// and not the opposite posting to the account from.
func Each(ctx context.Context, db store.DB, f func(Posting)) error {
	return postings.Each(ctx, db, store.List{}, func(l *line) bool { f(l.Posting); return true })
}

// EachBalance calls f with the running balance of every merchant account and currency.
func EachBalance(ctx context.Context, db store.DB, f func(Posting)) error {
	return balances.Each(ctx, db, store.List{}, func(p *Posting) bool { f(*p); return true })
}
