package dynamodb

import (
	"context"
	"errors"
	"fmt"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// Strong keeps single rows in a global table with multi-Region strong consistency, for the keys of
// effect.Strong: in all its Regions a claim has one owner. Such a table has no transactions, so a decision may
// read and write one row only, and there are no lists and no sums. It deletes nothing by itself either.
//
// A write that meets one of another Region is refused by DynamoDB (ReplicatedWriteConflictException) and tried
// again for Config.ConflictTimeout.
type Strong struct{ *database }

// NewStrong uses the DynamoDB table Config.Table, which must be there, with the string pk as its partition key and
// the binary sk as its sort key. Config.Tables, Migrate and Partitions are not used.
func NewStrong(ctx context.Context, client *dynamodb.Client, config Config) (Strong, error) {
	if err := config.validate(); err != nil {
		return Strong{}, err
	}
	d := &database{client: client, retryer: repeats(), config: config.withDefaults(), partitions: maxPartitions, single: true}
	d.Start(d.config.Clock.Now())
	there, err := d.exists(ctx)
	if err == nil && !there {
		err = store.Invalid("there is no DynamoDB table " + d.config.Table)
	}
	return Strong{d}, err
}

// List refuses: rows are in no order that one request could follow.
func (Strong) List(context.Context, store.List) ([]store.Row, error) {
	return nil, store.Invalid("a DynamoDB table with strong consistency in several Regions has no lists of rows: keep this table in a database")
}

var errOneRow = store.Invalid("the decision is about several rows, and DynamoDB takes one at a time where several Regions are to agree")

// commitOne sends what a transaction of one item would do. It has no token: who had no answer asks what is there.
func (d *database) commitOne(ctx context.Context, actions []types.TransactWriteItem) error {
	if len(actions) != 1 {
		return errOneRow
	}
	w := &watched{Retryer: d.retryer}
	options := func(o *dynamodb.Options) { o.Retryer = w }
	var err error
	switch a := actions[0]; {
	case a.Put != nil:
		_, err = d.client.PutItem(ctx, &dynamodb.PutItemInput{TableName: a.Put.TableName, Item: a.Put.Item, ConditionExpression: a.Put.ConditionExpression,
			ExpressionAttributeNames: a.Put.ExpressionAttributeNames, ExpressionAttributeValues: a.Put.ExpressionAttributeValues}, options)
	case a.Update != nil:
		_, err = d.client.UpdateItem(ctx, &dynamodb.UpdateItemInput{TableName: a.Update.TableName, Key: a.Update.Key, UpdateExpression: a.Update.UpdateExpression,
			ConditionExpression: a.Update.ConditionExpression, ExpressionAttributeNames: a.Update.ExpressionAttributeNames,
			ExpressionAttributeValues: a.Update.ExpressionAttributeValues}, options)
	case a.Delete != nil:
		_, err = d.client.DeleteItem(ctx, &dynamodb.DeleteItemInput{TableName: a.Delete.TableName, Key: a.Delete.Key, ConditionExpression: a.Delete.ConditionExpression,
			ExpressionAttributeNames: a.Delete.ExpressionAttributeNames, ExpressionAttributeValues: a.Delete.ExpressionAttributeValues}, options)
	}
	var changed *types.ConditionalCheckFailedException
	switch {
	case err == nil:
		return nil
	case w.unanswered:
		return store.Unconfirmed(err)
	case errors.As(err, &changed):
		return fmt.Errorf("%w: %w", store.ErrRaced, err)
	}
	return notDone(err)
}

var _ store.DB = Strong{}
