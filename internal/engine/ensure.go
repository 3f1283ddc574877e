package engine

// This file holds the reads and writes of a request that starts an operation and waits for its end.

import (
	"context"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Submit runs start, a transaction that calls [Records.Schedule] for the operation id. It retries and
// reports errors as [Engine.Do] does for its first write.
func (e *Engine) Submit(ctx context.Context, id retrytype.ID, start func(context.Context) error) error {
	err := e.retry(ctx, id, start)
	switch {
	case err == nil:
		return nil
	case retrytype.OutcomeOf(err) == retrytype.Unknown:
		return perhapsRecorded(err)
	case retrytype.CodeOf(err) == retrytype.CodeOtherRegion:
		return err
	case retrytype.CodeOf(err) == retrytype.CodeStateChanged:
		return hookFailed(err) // some stores check the conditions of Prepare only at commit
	}
	return unavailable(err)
}

// IsLarge reports whether an input is worth leaving out of a poll, although the poll then needs a separate query.
func IsLarge(input []byte) bool { return len(input) > 16<<10 }

// ForPolls returns the view of db in which to poll records. If their inputs are large, its reads omit them.
func ForPolls(db store.DB, large bool) store.DB {
	if !large {
		return db
	}
	return listingReads{WithoutInputs(db)}
}

// listingReads reads each row with a list, because only a list can omit a column.
type listingReads struct{ store.DB }

func (l listingReads) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	rows := make([]store.Row, len(keys))
	for i, key := range keys {
		listed, err := l.List(ctx, store.List{Table: key.Table, Prefix: key.Values(), Limit: 1})
		if err != nil {
			return nil, err
		}
		if len(listed) > 0 {
			rows[i] = listed[0]
		}
	}
	return rows, nil
}

// ReadRecords reads the records with the given IDs together. One that is missing, or whose key was freed, is nil.
func ReadRecords(ctx context.Context, db store.DB, ids []retrytype.ID) ([]*Record, error) {
	keys := make([]store.Key, len(ids))
	for i, id := range ids {
		keys[i] = RecordKey(id)
	}
	rows, err := db.Read(ctx, keys...)
	if err != nil {
		return nil, err
	}

	records := make([]*Record, len(ids))
	for i, row := range rows {
		records[i] = recordTable.Decode(db.ID(), row).out().unlessReleased()
	}
	return records, nil
}
