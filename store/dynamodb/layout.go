package dynamodb

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// Everything is in one DynamoDB table, so that a backup is of one moment. A row is an item whose
// attributes are its columns. It is in one of Partitions partitions, by a hash of its key, and there
// at its key as bytes, which are in the order of the keys. Each index has an item for the row in a
// partition of its own, at the row's place in that order; both are written in one transaction, so that
// a list along an index is as exact as one along the key, which a global secondary index is not.
const (
	partitionKey = "pk" // "payments#3", or "payments/due#3" for an index
	sortKey      = "sk"
	rowKey       = "row_at" // in an item of an index: the sort key of the row
)

type item = map[string]types.AttributeValue

// place is where an item is.
type place struct{ partition, sort string }

func (p place) key() item {
	return item{partitionKey: &types.AttributeValueMemberS{Value: p.partition}, sortKey: binaryValue(p.sort)}
}

func placeOf(i item) place {
	partition, _ := i[partitionKey].(*types.AttributeValueMemberS)
	return place{partition.Value, bytesOf(i, sortKey)}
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

// partition names one of the partitions of a table, or of an index.
func partition(t *store.Schema, index string, n int) string {
	if index != "" {
		index = "/" + index
	}
	return fmt.Sprintf("%s%s#%d", t.Name, index, n)
}

// home is the partition of a row.
func (d *database) home(at string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(at))
	return int(h.Sum32() % uint32(d.partitions))
}

// places are where a row is; those of a sum are all its parts.
func (d *database) places(k store.Key) []place {
	at := encode(k.Values())
	if !k.Table.Sums {
		return []place{{partition(k.Table, "", d.home(at)), at}}
	}
	out := make([]place, d.partitions)
	for i := range out {
		out[i] = place{partition(k.Table, "", i), at}
	}
	return out
}

// entries are the places of a row in the indexes of its table.
func (d *database) entries(t *store.Schema, row store.Row) (out []place) {
	if row == nil || d.single {
		return nil
	}
	n := d.home(encode(row[:t.Key]))
	for _, ix := range t.Indexes {
		if at, ok := indexed(t, ix.Name, row); ok {
			out = append(out, place{partition(t, ix.Name, n), at})
		}
	}
	return out
}

// indexed is the sort key of a row in an index, if it is in it.
func indexed(t *store.Schema, index string, row store.Row) (string, bool) {
	at := row.Pick(t.Order(index))
	return encode(at), at[0].Kind != store.Null
}

// DynamoDB's sort keys have at most 1,024 bytes, and an index may have four texts of 512. So a text
// is cut, and its digest takes the place of what is missing: two texts stay two, and what begins alike
// stays together, but such texts are in the order of their digests.
const (
	maxSort = 1023 // one more byte ends a range; see List
	longest = 240
	kept    = longest - sha256.Size
)

// A zero byte is escaped, so that the end of a text comes before everything else.
var zero, escaped, end = []byte{0}, []byte{0, 0xff}, []byte{0, 1}

// encode writes values so that the order of the bytes is that of store.Compare.
func encode(values []store.Value) string {
	var out []byte
	for _, v := range values {
		out = append(out, byte(v.Kind))
		switch v.Kind {
		case store.Integer:
			out = binary.BigEndian.AppendUint64(out, uint64(v.Int)^1<<63)
		case store.String, store.Blob:
			text := []byte(v.Text)
			if len(text) >= longest { // a text of this length is always a cut one
				digest := sha256.Sum256(text)
				text = append(text[:kept:kept], digest[:]...)
			}
			out = append(out, bytes.ReplaceAll(text, zero, escaped)...)
			out = append(out, end...)
		}
	}
	return string(out)
}

// columns are the attributes of a row. NULL and empty texts are left out, so that a new column needs
// no change of old rows.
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
	return out
}

// rowOf is the row of an item; nil for none. The parts of a sum are added up.
func rowOf(t *store.Schema, parts ...item) (sum store.Row) {
	for _, part := range parts {
		if len(part) == 0 {
			continue
		}
		row := make(store.Row, len(t.Columns))
		for i, c := range t.Columns {
			switch v := part[c.Name].(type) {
			case *types.AttributeValueMemberN:
				n, _ := strconv.ParseInt(v.Value, 10, 64)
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
		add := store.Write{Key: t.Of(row), Row: row, Add: true}
		sum, _ = add.Apply(sum) // Cannot overflow; see share.
	}
	return sum
}

// share is what part i of n has of a total. The shares of the largest and of the smallest number are
// the limits of the parts: while each keeps to its own, the sum of all fits into 64 bits.
func share(total int64, i, n int) int64 {
	each, rest := total/int64(n), total%int64(n)
	if rest < 0 {
		each, rest = each-1, rest+int64(n)
	}
	if rest+int64(i) >= int64(n) {
		each++
	}
	return each
}
