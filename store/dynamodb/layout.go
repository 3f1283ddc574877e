package dynamodb

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// All data is in one DynamoDB table, so a backup covers a single point in time. A row is an item
// with one attribute per column. Its partition key comes from a hash of its primary key, and its
// sort key is an order-preserving encoding of the primary key.
//
// Each index entry is a separate item, written in the same transaction as the row. Unlike a global
// secondary index, this is strongly consistent.
const (
	// partitionKey names the DynamoDB partition key attribute. Its values hold a table name, an
	// optional index name and a partition number, as in "payments#3" or "payments/due#3".
	partitionKey = "pk"

	sortKey = "sk"

	// rowKey names the attribute in which a secondary index entry stores the sort key of the row that
	// it points to.
	rowKey = "row_at"
)

type item = map[string]types.AttributeValue

// itemKey is the DynamoDB key of an item.
type itemKey struct{ partition, sort string }

func (p itemKey) key() item {
	return item{partitionKey: &types.AttributeValueMemberS{Value: p.partition}, sortKey: binaryValue(p.sort)}
}

func keyOf(i item) itemKey {
	partition, _ := i[partitionKey].(*types.AttributeValueMemberS)
	return itemKey{partition.Value, bytesOf(i, sortKey)}
}

func bytesOf(i item, name string) string {
	b, _ := i[name].(*types.AttributeValueMemberB)
	return string(b.Value)
}

func binaryValue(b string) *types.AttributeValueMemberB {
	return &types.AttributeValueMemberB{Value: []byte(b)}
}

func number(n int64) *types.AttributeValueMemberN {
	return &types.AttributeValueMemberN{Value: strconv.FormatInt(n, 10)}
}

// partition returns the DynamoDB partition key for partition number n of t or of one of its
// indexes, such as "payments#3" or "payments/due#3".
func partition(t *store.Schema, index string, n int) string {
	if index != "" {
		index = "/" + index
	}
	return fmt.Sprintf("%s%s#%d", t.Name, index, n)
}

// partitionFor hashes the sort key at to the number of the partition that stores the item.
func (d *database) partitionFor(at string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(at))
	return int(h.Sum32() % uint32(d.partitions))
}

// itemKeys returns the DynamoDB key of the row k. A counter row is split into one item (shard) per
// partition, so it has one key per shard.
func (d *database) itemKeys(k store.Key) []itemKey {
	at := encode(k.Values())
	if !k.Table.Sums {
		return []itemKey{{partition(k.Table, "", d.partitionFor(at)), at}}
	}
	out := make([]itemKey, d.partitions)
	for i := range out {
		out[i] = itemKey{partition(k.Table, "", i), at}
	}
	return out
}

// entries returns the keys of a row's index entries.
func (d *database) entries(t *store.Schema, row store.Row) (out []itemKey) {
	if row == nil || d.singleItem {
		return nil
	}

	n := d.partitionFor(encode(row[:t.Key]))
	for _, ix := range t.Indexes {
		if at, ok := indexed(t, ix.Name, row); ok {
			out = append(out, itemKey{partition(t, ix.Name, n), at})
		}
	}
	return out
}

// entryOf returns the attributes of the item that represents row in a secondary index: the row's
// sort key, and its TTL if it has one. Without the TTL, the entry would remain after DynamoDB has
// deleted the row.
func entryOf(t *store.Schema, row store.Row) item {
	entry := item{rowKey: binaryValue(encode(row[:t.Key]))}
	if ttl := ttlOf(t, row); ttl != nil {
		entry[ttlAttribute] = ttl
	}
	return entry
}

// indexed returns a row's sort key in an index, and whether the index includes the row. An index omits
// a row whose first indexed column is NULL. The index of expiry times also omits a row that has a TTL,
// because DynamoDB deletes that row and store.Prune need not find it.
func indexed(t *store.Schema, index string, row store.Row) (string, bool) {
	if t.Expiry != nil && index == t.Expiry.Index && ttlOf(t, row) != nil {
		return "", false
	}
	at := row.Pick(t.Order(index))
	return encode(at), at[0].Kind != store.Null
}

// DynamoDB limits sort keys to 1,024 bytes, but an index key may consist of four 512-byte strings.
// A string of maxString bytes or more is therefore replaced by its first keptPrefix bytes and a
// SHA-256 digest of the whole string. Distinct strings stay distinct, but those that share these
// first bytes sort by digest.
const (
	// maxSort is the maximum length of a sort key in bytes. It is one below DynamoDB's limit, because
	// List appends a byte to a key to form the bound of a range.
	maxSort = 1023

	maxString  = 240
	keptPrefix = maxString - sha256.Size
)

// zero, escaped and end are the byte sequences that encode a string in a sort key. Each 00 byte in
// the string is escaped as 00 FF, and 00 01 marks its end, so a string sorts before any longer one
// that starts with it.
var zero, escaped, end = []byte{0}, []byte{0, 0xff}, []byte{0, 1}

// encode serializes values so that bytewise order matches store.Compare.
func encode(values []store.Value) string {
	var out []byte
	for _, v := range values {
		out = append(out, byte(v.Kind))
		switch v.Kind {
		case store.Integer:
			// Flipping the sign bit makes negative numbers sort before positive ones.
			out = binary.BigEndian.AppendUint64(out, uint64(v.Int)^1<<63)
		case store.String, store.Blob:
			text := []byte(v.Text)
			// Sort keys are limited in size, so a long string becomes a prefix and a digest.
			if len(text) >= maxString { // Inclusive, so that no literal string equals a shortened one.
				digest := sha256.Sum256(text)
				text = append(text[:keptPrefix:keptPrefix], digest[:]...)
			}
			out = append(out, bytes.ReplaceAll(text, zero, escaped)...)
			out = append(out, end...)
		}
	}
	return string(out)
}

// columns returns a row's attributes. NULLs and empty strings are omitted, so adding a column needs
// no backfill.
func columns(t *store.Schema, row store.Row) item {
	out := item{}
	for i, v := range row {
		switch {
		case v.Kind == store.Integer:
			out[t.Columns[i].Name] = number(v.Int)
		case v.Kind == store.Blob:
			out[t.Columns[i].Name] = binaryValue(v.Text)
		case v.Kind == store.String && v.Text != "":
			out[t.Columns[i].Name] = &types.AttributeValueMemberS{Value: v.Text}
		}
	}
	if ttl := ttlOf(t, row); ttl != nil {
		out[ttlAttribute] = ttl
	}
	return out
}

// checkIntegers rejects items with a number that is not an int64, for example after a manual edit.
// Every read calls it.
func checkIntegers(items []item) error {
	for _, attributes := range items {
		for name, value := range attributes { // order: any invalid value is an error
			n, ok := value.(*types.AttributeValueMemberN)
			if !ok {
				continue
			}
			if _, err := strconv.ParseInt(n.Value, 10, 64); err != nil {
				message := "dynamodb: stored attribute " + name + " is not a 64-bit integer"
				return retrytype.Reject(retrytype.CodePermanent, message, nil)
			}
		}
	}
	return nil
}

// rowOf decodes a row from its item, or a counter row by adding up its shards. It returns nil if
// all parts are absent.
func rowOf(t *store.Schema, parts ...item) (sum store.Row) {
	for _, part := range parts {
		if len(part) == 0 {
			continue
		}
		row := make(store.Row, len(t.Columns))
		for i, c := range t.Columns {
			switch v := part[c.Name].(type) {
			case *types.AttributeValueMemberN:
				n, _ := strconv.ParseInt(v.Value, 10, 64) // See checkIntegers.
				row[i] = store.N(n)
			case *types.AttributeValueMemberS:
				row[i] = store.S(v.Value)
			case *types.AttributeValueMemberB:
				row[i] = store.Value{Kind: store.Blob, Text: string(v.Value)}
			default:
				if c.Kind == store.String {
					row[i] = store.S("")
				}
			}
		}
		// The first item becomes the result as it is. Further shards add their counters to it.
		add := store.Write{Key: t.Of(row), Row: row, Add: true}
		sum, _ = add.Apply(sum) // Cannot overflow; see share.
	}
	return sum
}

// share returns shard i's part when total is split evenly over the n shards of a counter. It also
// gives each shard's bounds, as its part of MinInt64 and MaxInt64, so that adding up the shards
// cannot overflow.
func share(total int64, i, n int) int64 {
	each, rest := total/int64(n), total%int64(n)
	// Round down rather than towards zero, so that the remainder is never negative.
	if rest < 0 {
		each, rest = each-1, rest+int64(n)
	}
	// The last rest shards each take one unit of the remainder.
	if rest+int64(i) >= int64(n) {
		each++
	}
	return each
}
