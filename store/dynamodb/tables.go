package dynamodb

import (
	"cmp"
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

// keys are those of the DynamoDB table.
var keys = []types.KeySchemaElement{
	{AttributeName: aws.String(partitionKey), KeyType: types.KeyTypeHash}, {AttributeName: aws.String(sortKey), KeyType: types.KeyTypeRange}}

// Step is something that the database needs.
type Step = sqltable.Step

// layoutAt is the item in which the DynamoDB table says how it is partitioned, and which indexes have all rows.
var layoutAt = place{"retryproof", "layout"}

func indexName(t *store.Schema, ix store.Index) string { return t.Name + "." + ix.Name }

// Tables shows what the database has of what Config.Tables need, and what it lacks.
func (s *Store) Tables(ctx context.Context) ([]Step, error) {
	there, err := s.db.exists(ctx)
	out := []Step{{Object: "DynamoDB table " + s.db.config.Table, Applied: there}}
	var has []string
	if there && err == nil {
		has, err = s.db.layout(ctx)
	}
	for _, t := range s.db.config.Tables {
		for _, ix := range t.Indexes {
			out = append(out, Step{Object: "index " + indexName(t, ix), Applied: slices.Contains(has, indexName(t, ix))})
		}
	}
	return out, err
}

// Migrate makes what the database lacks. While it fills a new index, no program may run that does not know
// it: what such a program writes would be missing there.
func (s *Store) Migrate(ctx context.Context) error { return s.db.migrate(ctx) }

// Drop deletes the DynamoDB table, with all that is in it.
func (s *Store) Drop(ctx context.Context) error {
	d := s.db
	if there, err := d.exists(ctx); err != nil || !there {
		return err
	}
	if _, err := d.client.DeleteTable(ctx, &dynamodb.DeleteTableInput{TableName: &d.config.Table}); err != nil {
		return notDone(err)
	}
	return notDone(dynamodb.NewTableNotExistsWaiter(d.client).Wait(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table}, time.Minute))
}

// checkTables checks what is there, and makes what is missing where it may.
func (s *Store) checkTables(ctx context.Context) error {
	switch {
	case s.db.config.Migrate:
		return s.Migrate(ctx)
	case s.db.config.SkipSchemaCheck:
		return nil
	}
	steps, err := s.Tables(ctx)
	return cmp.Or(err, sqltable.Missing(steps, "set Migrate: true, or make the table and run: retryproof migrate up"))
}

// exists reports whether the DynamoDB table is there, and refuses one with other keys.
func (d *database) exists(ctx context.Context) (bool, error) {
	got, err := d.client.DescribeTable(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table})
	var missing *types.ResourceNotFoundException
	if errors.As(err, &missing) {
		return false, nil
	}
	if err != nil {
		return false, notDone(err)
	}
	have := got.Table.KeySchema
	if len(have) != 2 || *have[0].AttributeName != partitionKey || *have[1].AttributeName != sortKey {
		return false, store.Invalid(fmt.Sprintf("the DynamoDB table %s is somebody else's: its keys are not the string %s and the binary %s", d.config.Table, partitionKey, sortKey))
	}
	return true, nil
}

func (d *database) migrate(ctx context.Context) error {
	there, err := d.exists(ctx)
	if err == nil && !there {
		err = d.create(ctx)
	}
	if err != nil {
		return notDone(err)
	}
	has, err := d.layout(ctx)
	if err != nil {
		return err
	}
	for _, t := range d.config.Tables {
		for _, ix := range t.Indexes {
			if name := indexName(t, ix); !slices.Contains(has, name) {
				if err := d.fillIndex(ctx, t, ix); err != nil {
					return fmt.Errorf("fill the index %s: %w", name, err)
				}
				_, err := d.client.UpdateItem(ctx, &dynamodb.UpdateItemInput{TableName: &d.config.Table, Key: layoutAt.key(), UpdateExpression: aws.String("ADD #i :name"), ExpressionAttributeNames: map[string]string{"#i": "indexes"},
					ExpressionAttributeValues: item{":name": &types.AttributeValueMemberSS{Value: []string{name}}}})
				if err != nil {
					return notDone(err)
				}
			}
		}
	}
	return nil
}

// create makes the DynamoDB table. Programs that start at the same time may all try.
func (d *database) create(ctx context.Context) error {
	_, err := d.client.CreateTable(ctx, &dynamodb.CreateTableInput{TableName: &d.config.Table, BillingMode: types.BillingModePayPerRequest, KeySchema: keys,
		AttributeDefinitions: []types.AttributeDefinition{
			{AttributeName: aws.String(partitionKey), AttributeType: types.ScalarAttributeTypeS},
			{AttributeName: aws.String(sortKey), AttributeType: types.ScalarAttributeTypeB}}})
	var there *types.ResourceInUseException
	if err != nil && !errors.As(err, &there) {
		return err
	}
	return dynamodb.NewTableExistsWaiter(d.client, func(o *dynamodb.TableExistsWaiterOptions) { o.MinDelay = time.Second }).
		Wait(ctx, &dynamodb.DescribeTableInput{TableName: &d.config.Table}, time.Minute)
}

// layout reads how rows are laid out. The first program decides: rows are found by it.
func (d *database) layout(ctx context.Context) (indexes []string, err error) {
	says, err := d.get(ctx, 0, []place{layoutAt})
	if err == nil && len(says[0]) == 0 {
		if err = d.layOut(ctx); err == nil {
			says, err = d.get(ctx, 0, []place{layoutAt})
		}
	}
	if err != nil {
		return nil, err
	}
	if n, ok := says[0]["partitions"].(*types.AttributeValueMemberN); ok {
		d.partitions, _ = strconv.Atoi(n.Value)
	}
	if set, ok := says[0]["indexes"].(*types.AttributeValueMemberSS); ok {
		indexes = set.Value
	}
	if d.partitions < 1 {
		return nil, store.Invalid("the DynamoDB table " + d.config.Table + " does not say how it is partitioned")
	}
	return indexes, nil
}

// layOut is for an empty table: all indexes have all rows.
func (d *database) layOut(ctx context.Context) error {
	first := layoutAt.key()
	first["partitions"] = number(int64(d.config.Partitions))
	var names []string
	for _, t := range d.config.Tables {
		for _, ix := range t.Indexes {
			names = append(names, indexName(t, ix))
		}
	}
	if len(names) > 0 { // there are no empty sets
		first["indexes"] = &types.AttributeValueMemberSS{Value: names}
	}
	_, err := d.client.PutItem(ctx, &dynamodb.PutItemInput{TableName: &d.config.Table, Item: first,
		ConditionExpression: aws.String("attribute_not_exists(" + partitionKey + ")")})
	var faster *types.ConditionalCheckFailedException
	if errors.As(err, &faster) {
		return nil
	}
	return notDone(err)
}

// fillIndex enters the rows that are there, page by page, each on the condition that it is unchanged.
func (d *database) fillIndex(ctx context.Context, t *store.Schema, ix store.Index) error {
	l := store.List{Table: t, Limit: maxActions / 2}
	for {
		rows, err := d.List(ctx, l)
		if err != nil || len(rows) == 0 {
			return err
		}
		s := d.session(0)
		tx := &transaction{d: d, seen: map[place]item{}, tables: s.tables}
		for _, row := range rows {
			at := d.places(t.Of(row))[0]
			if entry, there := indexed(t, ix.Name, row); there {
				tx.seen[at], tx.tables[at] = columns(t, row), t
				tx.put(place{partition(t, ix.Name, d.home(at.sort)), entry}, item{rowKey: binaryValue(at.sort)}, nil, expression{})
			}
		}
		tx.check()
		if len(tx.actions) > 0 {
			err = d.patiently(ctx, s.wait, func(bool) error { return d.commit(ctx, tx.actions, nil) })
		}
		switch {
		case err == nil:
			l.After = rows[len(rows)-1][:t.Key]
		case !errors.Is(err, store.ErrRaced): // else the page is read again
			return err
		}
	}
}
