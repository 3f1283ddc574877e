package ledger

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Feed reads the changes that nobody has confirmed, roughly in the order in which they were written. What
// is committed late is behind its place already: it comes after the next Confirm. One reader at a time; a
// second one gets the same changes. Changes that nobody confirms are kept for 30 days.
type Feed struct {
	db    store.DB
	after []store.Value
	read  []*Change
}

// NewFeed reads the changes of a database from the first that is there.
func NewFeed(db store.DB) *Feed { return &Feed{db: db} }

// Read gives the next changes, none when all were given.
func (f *Feed) Read(ctx context.Context, limit int) ([]*Change, error) {
	list, err := changes.Rows(ctx, f.db, store.List{After: f.after, Limit: limit})
	if err != nil || len(list) == 0 {
		return nil, err
	}
	f.after = list[len(list)-1].key()
	f.read = append(f.read, list...)
	return list, nil
}

// ChangesTable is the table that a Feed reads.
const ChangesTable = "ledger_changes"

// Take reads a row of ChangesTable that came another way, such as through the database's log, with its columns as
// texts. Confirm removes it with what Read has given.
func (f *Feed) Take(row map[string]string) (*Change, error) {
	c := &Change{Posting: Posting{Account: row["account"], Currency: row["currency"], Ref: row["ref"]}}
	var at int64
	if _, err := fmt.Sscan(row["seq"]+" "+row["amount"]+" "+row["at"], &c.seq, &c.Amount, &at); err != nil {
		return nil, fmt.Errorf("ledger: the row is no change: %w", err)
	}
	c.At = time.UnixMicro(at).UTC()
	f.read = append(f.read, c)
	return c, nil
}

func (c *Change) key() []store.Value {
	return []store.Value{store.N(c.seq), store.S(c.Ref), store.S(c.Account)}
}

// Confirm removes what was read, and begins anew with what is left. After an error some of it may be there:
// it is removed by the next Confirm.
func (f *Feed) Confirm(ctx context.Context) error {
	if len(f.read) == 0 {
		f.Restart()
		return nil
	}
	err := store.InParts(f.read, func(part []*Change) error {
		return f.db.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
			for _, c := range part {
				changes.Drop(tx, c.key()...)
			}
			return nil
		}})
	})
	if err == nil {
		f.Restart()
	}
	return err
}

// Restart begins anew with all that is not confirmed.
func (f *Feed) Restart() { f.after, f.read = nil, nil }

// Waiting reports the oldest change that is not confirmed: when it was written. Zero for none.
func (f *Feed) Waiting(ctx context.Context) (time.Time, error) {
	list, err := changes.Rows(ctx, f.db, store.List{Limit: 1})
	if err != nil || len(list) == 0 {
		return time.Time{}, err
	}
	return time.UnixMicro(list[0].seq).UTC(), nil
}

// MerchantsBetween reads the postings of merchants with from ≤ At < to, in the order of their times.
func MerchantsBetween(ctx context.Context, db store.DB, from, to time.Time, f func(Posting, time.Time)) error {
	return postings.Each(ctx, db, store.List{Index: "merchants", After: []store.Value{store.N(from.UnixMicro() - 1)}}, func(l *line) bool {
		if !l.merchantAt.Before(to) {
			return false
		}
		f(l.Posting, l.merchantAt)
		return true
	})
}
