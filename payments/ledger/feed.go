package ledger

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/store"
)

// Feed reads the postings to merchant accounts, as [Change] values, in approximate commit order. A
// change stays in the feed until [Feed.Confirm] deletes it or it expires after 30 days. One that
// commits late, behind the read position, is delivered after the next Confirm. Use one Feed at a
// time: a second one receives the same changes.
type Feed struct {
	db    store.DB
	after []store.Value
	read  []*Change
	fence func(*store.Tx) error
}

// NewFeed returns a [Feed] that starts at the oldest merchant posting that [Feed.Confirm] has not
// deleted yet.
func NewFeed(db store.DB) *Feed { return &Feed{db: db} }

// SetFence sets a check that runs in each transaction of [Feed.Confirm], for example that the
// reader still holds its lease. If it returns an error, that transaction deletes nothing from the
// feed.
func (f *Feed) SetFence(fence func(*store.Tx) error) { f.fence = fence }

// Read returns up to limit merchant postings that follow those already read, or none if there are
// no more. They stay in the feed until [Feed.Confirm] is called.
func (f *Feed) Read(ctx context.Context, limit int) ([]*Change, error) {
	list, err := changes.Rows(ctx, f.db, store.List{After: f.after, Limit: limit})
	if err != nil || len(list) == 0 {
		return nil, err
	}
	f.after = list[len(list)-1].key()
	f.read = append(f.read, list...)
	return list, nil
}

func (c *Change) key() []store.Value {
	return []store.Value{store.N(c.seq), store.S(c.Ref), store.S(c.Account)}
}

// Confirm acknowledges the postings read so far by deleting them from the feed, and makes the next
// Read start at the oldest remaining one. After an error some of them may remain; the next Confirm
// deletes those.
func (f *Feed) Confirm(ctx context.Context) error {
	if len(f.read) == 0 {
		f.Restart()
		return nil
	}
	err := store.InParts(f.read, func(part []*Change) error {
		return f.db.Update(ctx, store.Op{Name: "ledger.confirm", Decide: func(tx *store.Tx) error {
			if f.fence != nil {
				if err := f.fence(tx); err != nil {
					return err
				}
			}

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

// Restart moves the read position back to the start, so that Read returns again every posting that
// [Feed.Confirm] has not deleted.
func (f *Feed) Restart() { f.after, f.read = nil, nil }

// Waiting returns when the oldest posting that is still in the feed was written, or the zero time
// if the feed is empty.
func (f *Feed) Waiting(ctx context.Context) (time.Time, error) {
	list, err := changes.Rows(ctx, f.db, store.List{Limit: 1})
	if err != nil || len(list) == 0 {
		return time.Time{}, err
	}
	return time.UnixMicro(list[0].seq).UTC(), nil
}

// MerchantsBetween calls f for each merchant posting dated in [from, to), in time order.
func MerchantsBetween(ctx context.Context, db store.DB, from, to time.Time, f func(Posting, time.Time)) error {
	list := store.List{Index: "merchants", After: []store.Value{store.N(from.UnixMicro() - 1)}}
	return postings.Each(ctx, db, list, func(l *line) bool {
		if !l.merchantAt.Before(to) {
			return false
		}
		f(l.Posting, l.merchantAt)
		return true
	})
}

// FirstMerchantPosting returns the earliest date of a merchant posting that is not before from, or
// the zero time if there is none.
func FirstMerchantPosting(ctx context.Context, db store.DB, from time.Time) (time.Time, error) {
	list := store.List{Index: "merchants", After: []store.Value{store.N(from.UnixMicro() - 1)}, Limit: 1}
	lines, err := postings.Rows(ctx, db, list)
	if len(lines) == 0 {
		return time.Time{}, err
	}
	return lines[0].merchantAt, nil
}
