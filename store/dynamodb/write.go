package dynamodb

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// DynamoDB limits the actions per transaction (maxActions), the bytes per item (maxItem) and the
// bytes per transaction (maxBytes). See ServiceQuotas.html and Constraints.html at
// docs.aws.amazon.com/amazondynamodb/latest/developerguide.
const (
	maxActions = 100
	maxItem    = 400 << 10
	maxBytes   = 4 << 20
	// maxPartitions is the upper limit of Config.Partitions. A counter has one item per partition, and
	// a transaction that writes all of them must have room left for other rows.
	maxPartitions = 32
)

// expression collects the placeholders for attribute names and values in a DynamoDB expression.
// Names need placeholders because many column names are reserved words.
type expression struct {
	names  map[string]string
	values item
}

// name registers and returns the placeholder for an attribute name, such as "#state".
func (e *expression) name(column string) string {
	if e.names == nil {
		e.names = map[string]string{}
	}
	e.names["#"+column] = column
	return "#" + column
}

// value registers v and returns its placeholder, such as ":0".
func (e *expression) value(v types.AttributeValue) string {
	if e.values == nil {
		e.values = item{}
	}
	name := fmt.Sprint(":", len(e.values))
	e.values[name] = v
	return name
}

// unchanged returns the condition that an item still equals old, which is nil if it was absent.
func (e *expression) unchanged(t *store.Schema, old item) string {
	if len(old) == 0 {
		return "attribute_not_exists(" + e.name(partitionKey) + ")"
	}
	// Compare the version, which is the last column, or else every column outside the key.
	checked := t.Columns[t.Key:]
	if t.Versioned() {
		checked = t.Columns[len(t.Columns)-1:]
	}
	all := []string{"attribute_exists(" + e.name(partitionKey) + ")"}
	for _, c := range checked {
		if v := old[c.Name]; v != nil {
			all = append(all, e.name(c.Name)+" = "+e.value(v))
		} else {
			all = append(all, "attribute_not_exists("+e.name(c.Name)+")")
		}
	}
	return strings.Join(all, " AND ")
}

// transaction collects the actions of one TransactWriteItems.
type transaction struct {
	d *database
	// seen holds the items that were read and still need a condition in this transaction to verify
	// that they are unchanged.
	seen map[itemKey]item
	// tables maps the key of each item that was read to the schema of its store table.
	tables  map[itemKey]*store.Schema
	actions []types.TransactWriteItem
	// sums holds the indexes in actions of the updates that increment a shard of a counter. A failed
	// condition at one of these indexes can mean that the shard would overflow.
	sums []int
	// required is the number of actions, at the end of actions, that come from [Tx.Add].
	required int
	bytes    int
	err      error
}

// addSize checks an item against DynamoDB's size limits and adds its size to the transaction's
// total.
func (tx *transaction) addSize(p itemKey, columns item) {
	size := len(p.partition) + len(p.sort) + len(partitionKey) + len(sortKey)
	for name, v := range columns { // order: sizes commute
		size += len(name) + sizeOf(v)
	}
	if len(p.sort) > maxSort {
		tx.reject(store.Invalid("dynamodb: a sort key in partition " + p.partition + " is too long; " +
			"the encoded limit is 1,023 bytes"))
	}
	if size > maxItem {
		tx.reject(store.TooLarge(fmt.Sprintf("dynamodb: item in partition %s has %d bytes; the limit is %d", p.partition, size, maxItem)))
	}
	tx.bytes += size
}

// put adds a Put action, which creates or replaces the whole item p.
func (tx *transaction) put(p itemKey, columns item, condition *string, e expression) {
	tx.addSize(p, columns)
	maps.Copy(columns, p.key())
	tx.actions = append(tx.actions, types.TransactWriteItem{Put: &types.Put{
		TableName:                 &tx.d.config.Table,
		Item:                      columns,
		ConditionExpression:       condition,
		ExpressionAttributeNames:  e.names,
		ExpressionAttributeValues: e.values,
	}})
}

// update adds an Update action for the item p. e holds the placeholders of update and condition.
func (tx *transaction) update(p itemKey, update string, condition *string, e expression) {
	tx.actions = append(tx.actions, types.TransactWriteItem{Update: &types.Update{
		TableName:                 &tx.d.config.Table,
		Key:                       p.key(),
		UpdateExpression:          &update,
		ConditionExpression:       condition,
		ExpressionAttributeNames:  e.names,
		ExpressionAttributeValues: e.values,
	}})
}

// change adds an Update action for the mutable columns of row. Unlike a Put, it preserves columns
// added by a newer application version.
func (tx *transaction) change(p itemKey, t *store.Schema, row store.Row, condition *string, e expression) {
	now := columns(t, row)
	tx.addSize(p, now)
	var set, remove []string
	for _, c := range t.Columns[t.Fixed:] {
		if v := now[c.Name]; v != nil {
			set = append(set, e.name(c.Name)+" = "+e.value(v))
		} else {
			remove = append(remove, e.name(c.Name))
		}
	}

	// Set or remove the TTL according to the row's new contents. Otherwise a row that replaces an
	// expired row would inherit its TTL.
	if ttl := now[ttlAttribute]; ttl != nil {
		set = append(set, e.name(ttlAttribute)+" = "+e.value(ttl))
	} else {
		remove = append(remove, e.name(ttlAttribute))
	}

	change := "SET " + strings.Join(set, ", ") // Never empty, because it includes the version.
	if len(remove) > 0 {
		change += " REMOVE " + strings.Join(remove, ", ")
	}
	tx.update(p, change, condition, e)
}

func sizeOf(v types.AttributeValue) int {
	switch v := v.(type) {
	case *types.AttributeValueMemberS:
		return len(v.Value)
	case *types.AttributeValueMemberB:
		return len(v.Value)
	}
	return 21 // maximum size of a number
}

// remove adds a Delete action for the item p. A nil condition makes it unconditional.
func (tx *transaction) remove(p itemKey, condition *string, e expression) {
	tx.actions = append(tx.actions, types.TransactWriteItem{Delete: &types.Delete{
		TableName:                 &tx.d.config.Table,
		Key:                       p.key(),
		ConditionExpression:       condition,
		ExpressionAttributeNames:  e.names,
		ExpressionAttributeValues: e.values,
	}})
}

func (tx *transaction) reject(err error) { tx.err = cmp.Or(tx.err, err) }

// write adds the DynamoDB actions that apply w to a row and to its index entries.
//
// tx.seen holds the items that were read and still need a condition. An item is removed from it
// here, because DynamoDB allows only one action per item.
func (tx *transaction) write(w store.Write) {
	t, at := w.Key.Table, tx.d.itemKeys(w.Key)
	if t.Sums { // Counter rows are deleted unconditionally.
		for _, p := range at {
			tx.remove(p, nil, expression{})
			delete(tx.seen, p)
		}
		return
	}
	if w.Row != nil && w.Old != nil && !t.Versioned() {
		return // The row is immutable.
	}

	// Any other row is a single item, at[0]. Require it to be as it was read, or absent for an
	// insert. Only the delete of an unread row has no condition.
	old, known := tx.seen[at[0]]
	if !known && w.Old != nil {
		old = columns(t, w.Old)
	}
	e, condition := expression{}, (*string)(nil)
	if known || w.Old != nil || w.Insert {
		condition = aws.String(e.unchanged(t, old))
	}
	switch {
	case w.Row == nil:
		tx.remove(at[0], condition, e)
	case w.Insert:
		tx.put(at[0], columns(t, w.Row), condition, e)
	default:
		tx.change(at[0], t, w.Row, condition, e)
	}
	delete(tx.seen, at[0])

	// Index entries are separate items. Delete the obsolete ones, and write the new or changed
	// ones.
	before, after := tx.d.entries(t, w.Old), tx.d.entries(t, w.Row)
	for _, p := range before {
		if !slices.Contains(after, p) {
			tx.remove(p, nil, expression{})
		}
	}
	for _, p := range after {
		if !slices.Contains(before, p) || ttlChanges(w) {
			tx.put(p, entryOf(t, w.Row), nil, expression{})
		}
	}
}

// add adds an action that increments a counter row, which is split over several items (shards). It
// picks the shard by hashing the row's key, or at random if busy is true, to avoid contention. If
// the shard would overflow its share of the int64 range, the transaction fails with errFull.
func (tx *transaction) add(w store.Write, busy bool) {
	t, all := w.Key.Table, tx.d.itemKeys(w.Key)
	n := tx.d.partitionFor(all[0].sort) // the chosen shard; all have the same sort key
	if busy {
		n = int(tx.d.config.Rand.Uint64() % uint64(len(all)))
	}
	e, set, sum, conditions := expression{}, []string{}, []string{}, []string{}
	for i, c := range t.Columns {
		v := w.Row[i]
		// Key columns are set, because the shard may not exist yet.
		if i < t.Key {
			if a := columns(t, w.Row)[c.Name]; a != nil {
				set = append(set, e.name(c.Name)+" = "+e.value(a))
			}
			continue
		}
		// Counter columns are incremented, on the condition that the result stays in this shard's
		// range.
		low, high := share(math.MinInt64, n, len(all)), share(math.MaxInt64, n, len(all))
		if v.Int < low || v.Int > high {
			tx.reject(errFull)
			return
		}
		sum = append(sum, e.name(c.Name)+" "+e.value(number(v.Int)))
		relation, limit := "<=", high-v.Int
		if v.Int < 0 {
			relation, limit = ">=", low-v.Int
		}
		conditions = append(conditions, fmt.Sprintf("(attribute_not_exists(%s) OR %[1]s %s %s)",
			e.name(c.Name), relation, e.value(number(limit))))
	}
	// If the shard was read, this action must also verify it: DynamoDB allows one action per item.
	if old, known := tx.seen[all[n]]; known {
		conditions = append(conditions, e.unchanged(t, old))
		delete(tx.seen, all[n])
	}
	expression := "ADD " + strings.Join(sum, ", ")
	if len(set) > 0 {
		expression = "SET " + strings.Join(set, ", ") + " " + expression
	}
	// Remember the action's position, to recognize its failed condition as an overflow.
	tx.sums = append(tx.sums, len(tx.actions))
	tx.update(all[n], expression, aws.String(strings.Join(conditions, " AND ")), e)
}

// rebalance applies the increment w to a counter row and splits the new total evenly over the items
// (shards) that store the counter, all of which must have been read.
func (tx *transaction) rebalance(w store.Write) {
	t, all := w.Key.Table, tx.d.itemKeys(w.Key)
	parts := make([]item, len(all))
	for i, p := range all {
		parts[i] = tx.seen[p]
	}
	total, err := w.Apply(rowOf(t, parts...))
	if err != nil {
		tx.reject(err)
		return
	}
	for i, p := range all {
		part := slices.Clone(total)
		for c := t.Key; c < len(part); c++ {
			part[c] = store.N(share(total[c].Int, i, len(all)))
		}
		e := expression{}
		condition := e.unchanged(t, parts[i])
		tx.put(p, columns(t, part), &condition, e)
		delete(tx.seen, p)
	}
}

// check adds a ConditionCheck for each item that was read but is not written, so that the
// transaction fails if that item has changed.
func (tx *transaction) check() {
	itemKeys := slices.SortedFunc(maps.Keys(tx.seen), func(a, b itemKey) int {
		return strings.Compare(a.partition+a.sort, b.partition+b.sort)
	})

	for _, p := range itemKeys {
		e := expression{}
		condition := e.unchanged(tx.tables[p], tx.seen[p])
		tx.actions = append(tx.actions, types.TransactWriteItem{ConditionCheck: &types.ConditionCheck{
			TableName:                 &tx.d.config.Table,
			Key:                       p.key(),
			ConditionExpression:       &condition,
			ExpressionAttributeNames:  e.names,
			ExpressionAttributeValues: e.values,
		}})
	}
}

// checkLimits returns an error if the transaction exceeds DynamoDB's limits.
func (tx *transaction) checkLimits() error {
	switch {
	case tx.err != nil:
		return tx.err
	case len(tx.actions) > maxActions:
		return store.TooLarge(fmt.Sprintf(
			"dynamodb: transaction has %d items, counting index entries and condition checks; the limit is %d",
			len(tx.actions), maxActions))
	case tx.bytes > maxBytes:
		return store.TooLarge(fmt.Sprintf("dynamodb: transaction has %d bytes; the limit is %d", tx.bytes, maxBytes))
	}
	return nil
}
