package dynamodb

import (
	"context"
	"errors"
	"fmt"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// Strong stores idempotency key claims in a global table with multi-Region strong consistency. Use
// it as retryproof.Config.KeyStore with StrongClaims, so that each key has one owner across
// Regions.
//
// Such tables do not support transactions, so an update may access only one row. Range queries and
// counters are not supported, and rows do not expire automatically. A write that conflicts with
// another Region (ReplicatedWriteConflictException) is retried for [Config.ConflictTimeout].
type Strong struct{ store.DB }

// NewStrong opens the existing table config.Table, which must have the string partition key pk and
// the binary sort key sk. Config.Tables, Migrate and Partitions do not apply. It rejects a global
// table that is eventually consistent.
func NewStrong(ctx context.Context, client *dynamodb.Client, config Config) (Strong, error) {
	d, err := newDatabase(client, config)
	if err != nil {
		return Strong{}, err
	}
	// Strong has no metadata item to store a partition count in, so the count is fixed.
	d.partitions, d.singleItem = maxPartitions, true

	table, err := d.describe(ctx)
	if err != nil {
		return Strong{}, err
	}
	if table == nil {
		return Strong{}, store.Invalid("dynamodb: table " + d.config.Table + " does not exist; create it before calling NewStrong")
	}

	// A table without replicas checks every condition in one place, whichever Region calls it.
	global := len(table.Replicas) > 0 || table.GlobalTableVersion != nil
	if global && table.MultiRegionConsistency != types.MultiRegionConsistencyStrong {
		return Strong{}, store.Invalid("dynamodb: global table " + d.config.Table + " is eventually consistent, " +
			"so two Regions could claim one key; create it with MultiRegionConsistency set to STRONG")
	}
	return Strong{d}, nil
}

// List always fails with CodeInvalid, because Strong supports only access by key.
func (Strong) List(context.Context, store.List) ([]store.Row, error) {
	return nil, store.Invalid("dynamodb: the Strong store does not support List; " +
		"use it only as retryproof.Config.KeyStore")
}

var errOneRow = store.Invalid("dynamodb: the Strong store supports only one row per call; " +
	"use it only as retryproof.Config.KeyStore")

// commitOne sends a single action as a conditional PutItem, UpdateItem or DeleteItem call. Those
// have no request token, so after a lost response the caller must read the row to learn the
// outcome.
func (d *database) commitOne(ctx context.Context, actions []types.TransactWriteItem) error {
	if len(actions) != 1 {
		return errOneRow
	}
	w := &attemptTracker{Retryer: d.retryer}
	options := func(o *dynamodb.Options) { o.Retryer = w }
	var err error
	switch a := actions[0]; {
	case a.Put != nil:
		_, err = d.client.PutItem(ctx, &dynamodb.PutItemInput{
			TableName:                 a.Put.TableName,
			Item:                      a.Put.Item,
			ConditionExpression:       a.Put.ConditionExpression,
			ExpressionAttributeNames:  a.Put.ExpressionAttributeNames,
			ExpressionAttributeValues: a.Put.ExpressionAttributeValues,
		}, options)
	case a.Update != nil:
		_, err = d.client.UpdateItem(ctx, &dynamodb.UpdateItemInput{
			TableName:                 a.Update.TableName,
			Key:                       a.Update.Key,
			UpdateExpression:          a.Update.UpdateExpression,
			ConditionExpression:       a.Update.ConditionExpression,
			ExpressionAttributeNames:  a.Update.ExpressionAttributeNames,
			ExpressionAttributeValues: a.Update.ExpressionAttributeValues,
		}, options)
	case a.Delete != nil:
		_, err = d.client.DeleteItem(ctx, &dynamodb.DeleteItemInput{
			TableName:                 a.Delete.TableName,
			Key:                       a.Delete.Key,
			ConditionExpression:       a.Delete.ConditionExpression,
			ExpressionAttributeNames:  a.Delete.ExpressionAttributeNames,
			ExpressionAttributeValues: a.Delete.ExpressionAttributeValues,
		}, options)
	}

	var changed *types.ConditionalCheckFailedException
	switch {
	case err == nil:
		return nil
	case w.unknown(err):
		return store.Unconfirmed(err)
	case errors.As(err, &changed):
		return fmt.Errorf("%w: %w", store.ErrRaced, err)
	}
	return notDone(err)
}
