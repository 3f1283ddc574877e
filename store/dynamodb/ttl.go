package dynamodb

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

const (
	// ttlAttribute holds the Unix time in seconds after which DynamoDB may delete an item. With a
	// common name such as "ttl", enabling it could delete the items of other users of the table.
	ttlAttribute = "retryproof_ttl"

	// ttlMargin delays that time, because DynamoDB's clock may be ahead of the application's.
	ttlMargin = time.Hour

	ttlStep = "TTL on attribute " + ttlAttribute
)

// ttlOf returns the value of a row's TTL attribute, or nil if DynamoDB must not delete the row.
func ttlOf(t *store.Schema, row store.Row) types.AttributeValue {
	at, disposable := t.DisposableAt(row)
	if !disposable {
		return nil
	}
	return number(at.Add(ttlMargin).Unix())
}

// ttlChanges reports whether w changes when DynamoDB may delete its row.
func ttlChanges(w store.Write) bool {
	if w.Old == nil || w.Row == nil {
		return false
	}
	// A row that DynamoDB must not delete has the zero time.
	before, _ := w.Key.Table.DisposableAt(w.Old)
	after, _ := w.Key.Table.DisposableAt(w.Row)
	return !before.Equal(after)
}

// hasTTL reports whether TTL is enabled. It fails if the table expires items by another attribute.
func (d *database) hasTTL(ctx context.Context) (bool, error) {
	got, err := d.client.DescribeTimeToLive(ctx, &dynamodb.DescribeTimeToLiveInput{TableName: &d.config.Table})
	if err != nil {
		return false, notDone(err)
	}

	ttl := got.TimeToLiveDescription
	if ttl == nil {
		return false, nil
	}
	if ttl.TimeToLiveStatus != types.TimeToLiveStatusEnabled && ttl.TimeToLiveStatus != types.TimeToLiveStatusEnabling {
		return false, nil
	}

	if name := aws.ToString(ttl.AttributeName); name != ttlAttribute {
		message := fmt.Sprintf("dynamodb: table %s has TTL on the attribute %s, not %s", d.config.Table, name, ttlAttribute)
		return false, sqltable.Misconfigured(message, "a table has only one TTL attribute, so give the store a separate table", nil)
	}
	return true, nil
}

// lacksTTL reports whether TTL is known to be disabled. DynamoDB throttles the query for the TTL
// setting when many replicas start together. lacksTTL then returns false, so that they can still start:
// a missing TTL costs only storage.
func (d *database) lacksTTL(ctx context.Context) (bool, error) {
	enabled, err := d.hasTTL(ctx)
	if errors.Is(err, errBusy) {
		return false, nil
	}
	return !enabled, err
}

// enableTTL enables TTL on the table. Several processes may call it concurrently.
func (d *database) enableTTL(ctx context.Context) error {
	return d.retryBusy(ctx, d.config.Timeout, func(bool) error {
		if enabled, err := d.hasTTL(ctx); err != nil || enabled {
			return err
		}

		_, updateErr := d.client.UpdateTimeToLive(ctx, &dynamodb.UpdateTimeToLiveInput{
			TableName: &d.config.Table,
			TimeToLiveSpecification: &types.TimeToLiveSpecification{
				AttributeName: aws.String(ttlAttribute),
				Enabled:       aws.Bool(true),
			},
		})
		if updateErr == nil {
			return nil
		}

		// DynamoDB rejects the request if another process was first.
		if enabled, err := d.hasTTL(ctx); err != nil || enabled {
			return err
		}
		return notDone(updateErr)
	})
}

func missingTTL(table string) error {
	command := "aws dynamodb update-time-to-live --table-name " + table +
		" --time-to-live-specification Enabled=true,AttributeName=" + ttlAttribute
	return sqltable.Misconfigured("dynamodb: table "+table+" has no TTL, so expired keys would never be deleted",
		`set Config.Migrate or run "`+command+`"`, nil)
}
