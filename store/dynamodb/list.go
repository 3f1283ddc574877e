package dynamodb

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// rangeEnd is the upper bound of a prefix range. It exceeds the first byte of every encoded value.
const rangeEnd = "\xff"

// List implements [store.DB]: it queries all partitions of the table or index concurrently and
// merges the results in key order.
func (d *database) List(ctx context.Context, l store.List) ([]store.Row, error) {
	c := d.cursor(l)
	var rows []store.Row
	for len(rows) < l.Limit {
		// Each element is one item, or all the items (shards) of one counter row.
		var page [][]item
		for len(rows)+len(page) < l.Limit {
			next, err := c.next(ctx)
			if err != nil {
				return nil, err
			}
			if next == nil {
				break
			}
			page = append(page, next)
		}
		if len(page) == 0 {
			break
		}
		// Outdated index entries yield no row, so another page may be needed to reach the limit.
		found, err := d.rows(ctx, l, page)
		if err != nil {
			return nil, err
		}
		rows = append(rows, found...)
	}
	return rows, nil
}

// rows decodes a page of query results into rows. If the page holds index entries, it fetches their
// rows and omits those that have since been deleted or have moved within the index.
//
// Each element of page holds the items of one row. Only a counter row has several, so an index
// entry is always element 0.
func (d *database) rows(ctx context.Context, l store.List, page [][]item) (out []store.Row, _ error) {
	if l.Index == "" {
		for _, parts := range page {
			out = append(out, rowOf(l.Table, parts...))
		}
		return out, nil
	}
	itemKeys := make([]itemKey, len(page))
	for i, entry := range page {
		at := bytesOf(entry[0], rowKey)
		itemKeys[i] = itemKey{partition(l.Table, "", d.partitionFor(at)), at}
	}
	found, err := d.getMany(ctx, itemKeys)
	if err != nil {
		return nil, err
	}
	for i, p := range itemKeys {
		row := rowOf(l.Table, found[p])
		if row == nil {
			continue
		}
		if at, present := indexed(l.Table, l.Index, row); present && at == keyOf(page[i][0]).sort {
			out = append(out, row)
		}
	}
	return out, nil
}

// cursor iterates over a table or an index in key order by merging the query results of its
// partitions.
type cursor struct {
	d        *database
	from, to string
	page     int32
	parts    []*part

	// projection and names select the attributes to fetch. They are nil for all.
	projection *string
	names      map[string]string
}

// omit leaves one column of t out of the items. That saves their transfer, but DynamoDB bills the whole item.
func (c *cursor) omit(t *store.Schema, omitted string) {
	attributes := []string{partitionKey, sortKey}
	c.names = map[string]string{}
	for i, column := range t.Columns {
		if column.Name != omitted {
			alias := "#" + strconv.Itoa(i) // a column's name may be a reserved word
			c.names[alias] = column.Name
			attributes = append(attributes, alias)
		}
	}
	c.projection = new(strings.Join(attributes, ","))
}

// part tracks a paginated query of one DynamoDB partition: the items fetched but not yet consumed,
// and where the next page starts.
type part struct {
	name  string
	items []item
	after item
	done  bool
}

// cursor returns an iterator over the items that l selects in all partitions. Appending rangeEnd to
// an encoded key gives a bound that sorts after every key with that prefix.
func (d *database) cursor(l store.List) *cursor {
	c := &cursor{d: d, from: encode(l.Prefix), to: encode(l.Prefix) + rangeEnd}
	if l.After != nil {
		c.from = encode(l.After) + rangeEnd
	}
	if l.Omit != "" && l.Index == "" {
		c.omit(l.Table, l.Omit)
	}

	// Rows are usually spread evenly. A partition with more takes additional pages.
	c.page = int32(min(2*l.Limit/d.partitions+2, 1000))
	isOneItem := l.Index == "" && len(l.Prefix) == l.Table.Key && !l.Table.Sums
	for n := range d.partitions {
		if isOneItem && n != d.partitionFor(encode(l.Prefix)) {
			continue
		}
		c.parts = append(c.parts, &part{name: partition(l.Table, l.Index, n), done: c.from >= c.to})
	}
	return c
}

// next returns the next item in key order, or all shards of the next counter row. It returns nil at
// the end.
func (c *cursor) next(ctx context.Context) (out []item, _ error) {
	if err := c.fill(ctx); err != nil {
		return nil, err
	}
	first := ""
	for _, p := range c.parts {
		if len(p.items) == 0 {
			continue
		}
		if at := bytesOf(p.items[0], sortKey); first == "" || at < first {
			first = at
		}
	}
	for _, p := range c.parts {
		if len(p.items) > 0 && bytesOf(p.items[0], sortKey) == first {
			out = append(out, p.items[0])
			p.items = p.items[1:]
		}
	}
	return out, nil
}

// fill fetches another page for each partition whose buffer is empty.
func (c *cursor) fill(ctx context.Context) error {
	var wg sync.WaitGroup
	errs := make([]error, len(c.parts))
	for i, p := range c.parts {
		if len(p.items) == 0 && !p.done {
			wg.Go(func() { errs[i] = c.read(ctx, p) })
		}
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// read queries the partition p until a page has items or the partition is exhausted.
func (c *cursor) read(ctx context.Context, p *part) error {
	for len(p.items) == 0 && !p.done {
		from := cmp.Or(c.from, "\x00") // DynamoDB rejects an empty key.
		err := c.d.retryBusy(ctx, c.d.config.ConflictTimeout, func(bool) error {
			got, err := c.d.client.Query(ctx, &dynamodb.QueryInput{
				TableName:                &c.d.config.Table,
				ConsistentRead:           aws.Bool(true),
				Limit:                    &c.page,
				ExclusiveStartKey:        p.after,
				KeyConditionExpression:   aws.String(partitionKey + " = :p AND " + sortKey + " BETWEEN :from AND :to"),
				ProjectionExpression:     c.projection,
				ExpressionAttributeNames: c.names,
				ExpressionAttributeValues: item{
					":p":    &types.AttributeValueMemberS{Value: p.name},
					":from": binaryValue(from),
					":to":   binaryValue(c.to),
				},
			})
			if err == nil {
				p.items, p.after, p.done = got.Items, got.LastEvaluatedKey, len(got.LastEvaluatedKey) == 0
				err = checkIntegers(got.Items)
			}
			return notDone(err)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
