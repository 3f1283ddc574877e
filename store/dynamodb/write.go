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

// Limits of DynamoDB: docs.aws.amazon.com/amazondynamodb/latest/developerguide/ServiceQuotas.html and
// …/Constraints.html.
const (
	maxActions = 100
	maxItem    = 400 << 10
	maxBytes   = 4 << 20
	// maxPartitions lets one transaction hold all parts of a sum, with room for other rows.
	maxPartitions = 32
)

// expression names attributes and values, as DynamoDB wants them: many columns have the name of a
// reserved word.
type expression struct {
	names  map[string]string
	values item
}

func (e *expression) name(column string) string {
	if e.names == nil {
		e.names = map[string]string{}
	}
	e.names["#"+column] = column
	return "#" + column
}

func (e *expression) value(v types.AttributeValue) string {
	if e.values == nil {
		e.values = item{}
	}
	name := fmt.Sprint(":", len(e.values))
	e.values[name] = v
	return name
}

// unchanged is the condition that an item is still as it was, nil for absent.
func (e *expression) unchanged(t *store.Schema, was item) string {
	if len(was) == 0 {
		return "attribute_not_exists(" + e.name(partitionKey) + ")"
	}
	checked := t.Columns[t.Key:]
	if t.Versioned() {
		checked = t.Columns[len(t.Columns)-1:]
	}
	all := []string{"attribute_exists(" + e.name(partitionKey) + ")"}
	for _, c := range checked {
		if v := was[c.Name]; v != nil {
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
	// seen are the items that a decision has read.
	seen map[place]item
	// tables are those of what was seen.
	tables  map[place]*store.Schema
	actions []types.TransactWriteItem
	// sums are the actions whose condition is the limit of a part of a sum.
	sums  []int
	bytes int
	err   error
}

// weigh checks the size of a row, or of an entry in an index.
func (tx *transaction) weigh(p place, columns item) {
	size := len(p.partition) + len(p.sort) + len(partitionKey) + len(sortKey)
	for name, v := range columns { // order: sizes commute
		size += len(name) + sizeOf(v)
	}
	if len(p.sort) > maxSort {
		tx.refuse(store.Invalid("a key of " + p.partition + " is too long"))
	}
	if size > maxItem {
		tx.refuse(store.TooLarge(fmt.Sprintf("a row of %s has %d bytes, and DynamoDB takes %d", p.partition, size, maxItem)))
	}
	tx.bytes += size
}

// put writes a whole item.
func (tx *transaction) put(p place, columns item, condition *string, e expression) {
	tx.weigh(p, columns)
	maps.Copy(columns, p.key())
	tx.actions = append(tx.actions, types.TransactWriteItem{Put: &types.Put{TableName: &tx.d.config.Table, Item: columns,
		ConditionExpression: condition, ExpressionAttributeNames: e.names, ExpressionAttributeValues: e.values}})
}

// change writes the columns that can change, and leaves those of a newer program, which this one does
// not know.
func (tx *transaction) change(p place, t *store.Schema, row store.Row, condition *string, e expression) {
	now := columns(t, row)
	tx.weigh(p, now)
	var set, remove []string
	for _, c := range t.Columns[t.Fixed:] {
		if v := now[c.Name]; v != nil {
			set = append(set, e.name(c.Name)+" = "+e.value(v))
		} else {
			remove = append(remove, e.name(c.Name))
		}
	}
	change := "SET " + strings.Join(set, ", ") // the version, at least
	if len(remove) > 0 {
		change += " REMOVE " + strings.Join(remove, ", ")
	}
	tx.actions = append(tx.actions, types.TransactWriteItem{Update: &types.Update{TableName: &tx.d.config.Table, Key: p.key(), UpdateExpression: &change,
		ConditionExpression: condition, ExpressionAttributeNames: e.names, ExpressionAttributeValues: e.values}})
}

func sizeOf(v types.AttributeValue) int {
	switch v := v.(type) {
	case *types.AttributeValueMemberS:
		return len(v.Value)
	case *types.AttributeValueMemberB:
		return len(v.Value)
	}
	return 21 // the most that a number takes
}

func (tx *transaction) remove(p place, condition *string, e expression) {
	tx.actions = append(tx.actions, types.TransactWriteItem{Delete: &types.Delete{TableName: &tx.d.config.Table, Key: p.key(),
		ConditionExpression: condition, ExpressionAttributeNames: e.names, ExpressionAttributeValues: e.values}})
}

func (tx *transaction) refuse(err error) { tx.err = cmp.Or(tx.err, err) }

// write adds what a write does to its row and to the indexes.
func (tx *transaction) write(w store.Write) {
	t, at := w.Key.Table, tx.d.places(w.Key)
	if t.Sums { // dropped: nobody decides on it
		for _, p := range at {
			tx.remove(p, nil, expression{})
			delete(tx.seen, p)
		}
		return
	}
	if w.Row != nil && w.Old != nil && !t.Versioned() {
		return // nothing of it can change
	}
	was, known := tx.seen[at[0]]
	if !known && w.Old != nil {
		was = columns(t, w.Old)
	}
	e, condition := expression{}, (*string)(nil)
	if known || w.Old != nil || w.Insert {
		condition = aws.String(e.unchanged(t, was))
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
	before, after := tx.d.entries(t, w.Old), tx.d.entries(t, w.Row)
	for _, p := range before {
		if !slices.Contains(after, p) {
			tx.remove(p, nil, expression{})
		}
	}
	for _, p := range after {
		if !slices.Contains(before, p) {
			tx.put(p, item{rowKey: binaryValue(at[0].sort)}, nil, expression{})
		}
	}
}

// add adds to one part of a sum: that of the row's own partition at first, and any when others do so
// at the same time. Where only all parts together can tell whether the sum fits, errFull says so.
func (tx *transaction) add(w store.Write, busy bool) {
	t, all := w.Key.Table, tx.d.places(w.Key)
	n := tx.d.home(all[0].sort)
	if busy {
		n = int(tx.d.config.Rand.Uint64() % uint64(len(all)))
	}
	e, set, sum, conditions := expression{}, []string{}, []string{}, []string{}
	for i, c := range t.Columns {
		v := w.Row[i]
		if i < t.Key {
			if a := columns(t, w.Row)[c.Name]; a != nil {
				set = append(set, e.name(c.Name)+" = "+e.value(a))
			}
			continue
		}
		low, high := share(math.MinInt64, n, len(all)), share(math.MaxInt64, n, len(all))
		if v.Int < low || v.Int > high {
			tx.refuse(errFull)
			return
		}
		sum = append(sum, e.name(c.Name)+" "+e.value(number(v.Int)))
		relation, limit := "<=", high-v.Int
		if v.Int < 0 {
			relation, limit = ">=", low-v.Int
		}
		conditions = append(conditions, fmt.Sprintf("(attribute_not_exists(%s) OR %[1]s %s %s)", e.name(c.Name), relation, e.value(number(limit))))
	}
	if was, known := tx.seen[all[n]]; known {
		conditions = append(conditions, e.unchanged(t, was))
		delete(tx.seen, all[n])
	}
	expression := "ADD " + strings.Join(sum, ", ")
	if len(set) > 0 {
		expression = "SET " + strings.Join(set, ", ") + " " + expression
	}
	tx.sums = append(tx.sums, len(tx.actions))
	tx.actions = append(tx.actions, types.TransactWriteItem{Update: &types.Update{TableName: &tx.d.config.Table, Key: all[n].key(),
		UpdateExpression: &expression, ConditionExpression: aws.String(strings.Join(conditions, " AND ")),
		ExpressionAttributeNames: e.names, ExpressionAttributeValues: e.values}})
}

// spread adds to a sum whose parts were all seen, and gives each its share of the new total.
func (tx *transaction) spread(w store.Write) {
	t, all := w.Key.Table, tx.d.places(w.Key)
	parts := make([]item, len(all))
	for i, p := range all {
		parts[i] = tx.seen[p]
	}
	total, err := w.Apply(rowOf(t, parts...))
	if err != nil {
		tx.refuse(err)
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

// check adds the conditions of what was read and is not written.
func (tx *transaction) check() {
	places := slices.SortedFunc(maps.Keys(tx.seen), func(a, b place) int { return strings.Compare(a.partition+a.sort, b.partition+b.sort) })
	for _, p := range places {
		e := expression{}
		condition := e.unchanged(tx.tables[p], tx.seen[p])
		tx.actions = append(tx.actions, types.TransactWriteItem{ConditionCheck: &types.ConditionCheck{TableName: &tx.d.config.Table, Key: p.key(),
			ConditionExpression: &condition, ExpressionAttributeNames: e.names, ExpressionAttributeValues: e.values}})
	}
}

// fits refuses what DynamoDB would not take.
func (tx *transaction) fits() error {
	switch {
	case tx.err != nil:
		return tx.err
	case len(tx.actions) > maxActions:
		return store.TooLarge(fmt.Sprintf("the transaction has %d items, index entries and conditions included, and DynamoDB takes %d", len(tx.actions), maxActions))
	case tx.bytes > maxBytes:
		return store.TooLarge(fmt.Sprintf("the transaction has %d bytes, and DynamoDB takes %d", tx.bytes, maxBytes))
	}
	return nil
}
