package bboltstore

import (
	"bytes"
	"encoding/binary"

	"go.etcd.io/bbolt"

	"github.com/retryproof/retryproof/store"
)

// bucket returns the bucket name for an index, or for the table's rows if index is empty.
func bucket(t *store.Schema, index string) []byte { return []byte(t.Name + "/" + index) }

// entry is a bucket entry. It maps a primary key to a row, or an index key to a primary key.
type entry struct{ bucket, key, value []byte }

// entriesOf returns the bbolt key-value pairs that store a row: one for the row itself, and one for
// each index that includes it.
func entriesOf(t *store.Schema, row store.Row) []entry {
	if row == nil {
		return nil
	}
	key := encode(row[:t.Key])
	out := []entry{{bucket(t, ""), key, encode(row)}}
	for _, index := range t.Indexes {
		order := t.Order(index.Name)
		if row[order[0]].Kind == store.Null {
			continue
		}
		out = append(out, entry{bucket(t, index.Name), encode(row.Pick(order)), key})
	}
	return out
}

// prepare creates a table's buckets and backfills new indexes.
func prepare(tx *bbolt.Tx, t *store.Schema) error {
	rows, err := tx.CreateBucketIfNotExists(bucket(t, ""))
	if err != nil {
		return err
	}
	for _, index := range t.Indexes {
		name := bucket(t, index.Name)
		if tx.Bucket(name) != nil {
			continue
		}
		entries, err := tx.CreateBucket(name)
		if err != nil {
			return err
		}
		err = rows.ForEach(func(_, row []byte) error {
			for _, p := range entriesOf(t, decode(row)) {
				if bytes.Equal(p.bucket, name) {
					return entries.Put(p.key, p.value)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// zero, escaped and end are the byte sequences of the sortable string encoding. Each zero byte is
// replaced with escaped, and end terminates the string, so it sorts before any longer string that
// starts with it.
var zero, escaped, end = []byte{0}, []byte{0, 0xff}, []byte{0, 1}

// encode serializes values so that bytewise order matches store.Compare.
func encode(values []store.Value) []byte {
	var out []byte
	for _, v := range values {
		out = append(out, byte(v.Kind))
		switch v.Kind {
		case store.Integer:
			out = binary.BigEndian.AppendUint64(out, uint64(v.Int)^1<<63) // negative numbers first
		case store.String, store.Blob:
			out = append(out, bytes.ReplaceAll([]byte(v.Text), zero, escaped)...)
			out = append(out, end...)
		}
	}
	return out
}

// decode is the inverse of encode and returns nil for empty input. It copies the data, because
// bbolt's memory is valid only during the transaction.
func decode(b []byte) store.Row {
	var row store.Row
	for len(b) > 0 {
		v := store.Value{Kind: store.Kind(b[0])}
		b = b[1:]
		switch v.Kind {
		case store.Integer:
			v.Int = int64(binary.BigEndian.Uint64(b) ^ 1<<63)
			b = b[8:]
		case store.String, store.Blob:
			n := bytes.Index(b, end)
			v.Text = string(bytes.ReplaceAll(b[:n], escaped, zero))
			b = b[n+len(end):]
		}
		row = append(row, v)
	}
	return row
}
