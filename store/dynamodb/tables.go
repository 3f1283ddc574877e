package dynamodb

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

var keySchema = []types.KeySchemaElement{
	{AttributeName: aws.String(partitionKey), KeyType: types.KeyTypeHash},
	{AttributeName: aws.String(sortKey), KeyType: types.KeyTypeRange},
}

// layoutKey is the key of the metadata item, which records the partition count and the indexes that
// have been fully built.
var layoutKey = itemKey{"retryproof", "layout"}

func indexName(t *store.Schema, ix store.Index) string { return t.Name + "." + ix.Name }

// Tables returns the migration steps for the store's tables and whether each has been applied.
func (s *Store) Tables(ctx context.Context) ([]store.MigrationStep, error) {
	present, err := s.db.exists(ctx)
	if err != nil {
		return nil, err
	}

	var has []string
	lacksTTL := true
	if present {
		if lacksTTL, err = s.db.lacksTTL(ctx); err != nil {
			return nil, err
		}
		if has, err = s.db.layout(ctx); err != nil {
			return nil, err
		}
	}

	out := []store.MigrationStep{
		{Object: "DynamoDB table " + s.db.config.Table, Applied: present},
		{Object: ttlStep, Applied: !lacksTTL},
	}
	for _, t := range s.db.config.Tables {
		for _, ix := range t.Indexes {
			out = append(out, store.MigrationStep{Object: "index " + indexName(t, ix), Applied: slices.Contains(has, indexName(t, ix))})
		}
	}
	return out, nil
}

// checkTables implements Config.Migrate and Config.SkipSchemaCheck.
func (s *Store) checkTables(ctx context.Context) error {
	if s.db.config.Migrate {
		return s.Migrate(ctx)
	}
	if s.db.config.SkipSchemaCheck {
		return nil
	}

	steps, err := s.Tables(ctx)
	if err != nil {
		return err
	}
	// Tables lists the DynamoDB table first and its TTL second. A missing TTL has a specific hint.
	if table, ttl := steps[0], steps[1]; table.Applied && !ttl.Applied {
		return missingTTL(s.db.config.Table)
	}
	url := "dynamodb://" + s.db.client.Options().Region + "/" + s.db.config.Table
	return sqltable.Missing(steps, sqltable.MigrateHint(url))
}

// Migrate creates the table, enables TTL and backfills new indexes. Stop older application versions first: they
// do not maintain the new indexes, so their writes would be missing there.
func (s *Store) Migrate(ctx context.Context) error { return s.db.migrate(ctx) }

// Drop deletes the DynamoDB table and all its data.
func (s *Store) Drop(ctx context.Context) error {
	d := s.db
	if present, err := d.exists(ctx); err != nil || !present {
		return err
	}
	if _, err := d.client.DeleteTable(ctx, &dynamodb.DeleteTableInput{TableName: &d.config.Table}); err != nil {
		return notDone(err)
	}

	waiter := dynamodb.NewTableNotExistsWaiter(d.client)
	return notDone(waiter.Wait(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table}, time.Minute))
}

// exists reports whether the table exists. It fails if the table has a different key schema.
func (d *database) exists(ctx context.Context) (bool, error) {
	table, err := d.describe(ctx)
	return table != nil, err
}

// describe returns the table's description, or nil if there is no table. It waits for a table that
// another process is creating, because DynamoDB rejects reads and writes until then.
func (d *database) describe(ctx context.Context) (*types.TableDescription, error) {
	got, err := d.client.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table})
	var missing *types.ResourceNotFoundException
	if errors.As(err, &missing) {
		return nil, nil
	}
	if err != nil {
		return nil, notDone(err)
	}

	if got.Table.TableStatus == types.TableStatusCreating {
		got, err = d.awaitActive(ctx)
		if err != nil {
			return nil, notDone(err)
		}
	}

	have := got.Table.KeySchema
	if len(have) != 2 || *have[0].AttributeName != partitionKey || *have[1].AttributeName != sortKey {
		return nil, store.Invalid(fmt.Sprintf("dynamodb: table %s must have the keys %s (string) and %s (binary)",
			d.config.Table, partitionKey, sortKey))
	}
	return got.Table, nil
}

func (d *database) awaitActive(ctx context.Context) (*dynamodb.DescribeTableOutput, error) {
	waiter := dynamodb.NewTableExistsWaiter(d.client, func(o *dynamodb.TableExistsWaiterOptions) {
		o.MinDelay = time.Second
	})
	return waiter.WaitForOutput(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table}, time.Minute)
}

// migrate creates the table if it is missing, enables its TTL, and backfills each index that the
// table's metadata item does not list as built. It then adds that index to the list.
func (d *database) migrate(ctx context.Context) error {
	present, err := d.exists(ctx)
	if err == nil && !present {
		err = d.create(ctx)
	}
	if err != nil {
		return notDone(err)
	}
	if err := d.enableTTL(ctx); err != nil {
		return err
	}

	has, err := d.layout(ctx)
	if err != nil {
		return err
	}
	for _, t := range d.config.Tables {
		for _, ix := range t.Indexes {
			if name := indexName(t, ix); !slices.Contains(has, name) {
				if err := d.fillIndex(ctx, t, ix); err != nil {
					return fmt.Errorf("dynamodb: backfill index %s: %w", name, err)
				}

				_, err := d.client.UpdateItem(ctx, &dynamodb.UpdateItemInput{
					TableName:                 &d.config.Table,
					Key:                       layoutKey.key(),
					UpdateExpression:          aws.String("ADD #i :name"),
					ExpressionAttributeNames:  map[string]string{"#i": "indexes"},
					ExpressionAttributeValues: item{":name": &types.AttributeValueMemberSS{Value: []string{name}}},
				})
				if err != nil {
					return notDone(err)
				}
			}
		}
	}
	return nil
}

// create creates the DynamoDB table and waits until it is active. Several processes may call it
// concurrently.
func (d *database) create(ctx context.Context) error {
	_, err := d.client.CreateTable(ctx, &dynamodb.CreateTableInput{
		TableName:   &d.config.Table,
		BillingMode: types.BillingModePayPerRequest,
		KeySchema:   keySchema,
		AttributeDefinitions: []types.AttributeDefinition{
			{AttributeName: aws.String(partitionKey), AttributeType: types.ScalarAttributeTypeS},
			{AttributeName: aws.String(sortKey), AttributeType: types.ScalarAttributeTypeB},
		},
	})
	var present *types.ResourceInUseException
	if err != nil && !errors.As(err, &present) {
		return err
	}
	_, err = d.awaitActive(ctx)
	return err
}

// layout returns the names of the fully built indexes from the table's metadata item, which it
// creates on first use. It also loads the stored partition count, which overrides the configuration
// because it determines where existing rows are. It fails if the rows have another format.
func (d *database) layout(ctx context.Context) (indexes []string, err error) {
	// One key is requested, so metadata[0] is the item. A wait of 0 disables retries after
	// throttling.
	metadata, err := d.get(ctx, 0, []itemKey{layoutKey})
	if err == nil && len(metadata[0]) == 0 {
		if err = d.initLayout(ctx); err == nil {
			metadata, err = d.get(ctx, 0, []itemKey{layoutKey})
		}
	}
	if err != nil {
		return nil, err
	}
	if n, ok := metadata[0]["partitions"].(*types.AttributeValueMemberN); ok {
		d.partitions, _ = strconv.Atoi(n.Value) // get has verified that it is an integer
	}
	if set, ok := metadata[0]["indexes"].(*types.AttributeValueMemberSS); ok {
		indexes = set.Value
	}
	if d.partitions < 1 {
		return nil, store.Invalid("dynamodb: table " + d.config.Table + " has no partition count in its metadata item (retryproof/layout)")
	}
	return indexes, store.CheckFormat(ctx, d)
}

// initLayout creates the metadata item of an empty table. It records the partition count and marks
// all indexes as built, because there are no rows to backfill.
func (d *database) initLayout(ctx context.Context) error {
	first := layoutKey.key()
	first["partitions"] = number(int64(d.config.Partitions))
	var names []string
	for _, t := range d.config.Tables {
		for _, ix := range t.Indexes {
			names = append(names, indexName(t, ix))
		}
	}
	if len(names) > 0 { // DynamoDB rejects empty sets.
		first["indexes"] = &types.AttributeValueMemberSS{Value: names}
	}

	_, err := d.client.PutItem(ctx, &dynamodb.PutItemInput{
		TableName:           &d.config.Table,
		Item:                first,
		ConditionExpression: aws.String("attribute_not_exists(" + partitionKey + ")"),
	})
	var exists *types.ConditionalCheckFailedException
	if errors.As(err, &exists) {
		return nil
	}
	return notDone(err)
}

// fillIndex writes the entries of the index ix for the existing rows of t, page by page. Each entry
// is written only if its row has not changed since it was read.
func (d *database) fillIndex(ctx context.Context, t *store.Schema, ix store.Index) error {
	// Each row takes two actions: its index entry, and the condition that it is unchanged.
	l := store.List{Table: t, Limit: maxActions / 2}
	for {
		rows, err := d.List(ctx, l)
		if err != nil || len(rows) == 0 {
			return err
		}
		s := d.session(0)
		tx := &transaction{d: d, seen: map[itemKey]item{}, tables: s.tables}
		for _, row := range rows {
			// A row is one item. Only counter rows have more.
			at := d.itemKeys(t.Of(row))[0]
			if entry, present := indexed(t, ix.Name, row); present {
				// Record the row as read, so that tx.check adds the condition for it.
				tx.seen[at], tx.tables[at] = columns(t, row), t
				tx.put(itemKey{partition(t, ix.Name, d.partitionFor(at.sort)), entry}, entryOf(t, row), nil, expression{})
			}
		}
		tx.check()
		if len(tx.actions) > 0 {
			err = d.retryBusy(ctx, s.wait, func(bool) error { return d.commit(ctx, tx) })
		}
		switch {
		case err == nil:
			l.After = rows[len(rows)-1][:t.Key]
		case !errors.Is(err, store.ErrRaced): // After a race, the page is read again.
			return err
		}
	}
}
