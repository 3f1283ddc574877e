package dynamodb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// tokenLifetime is how long DynamoDB deduplicates requests by ClientRequestToken:
// docs.aws.amazon.com/amazondynamodb/latest/APIReference/API_TransactWriteItems.html.
const tokenLifetime = 10 * time.Minute

// errBusy and errFull report a request that wrote nothing and that the driver retries: errBusy
// after a conflict or throttling, and errFull when one shard of a counter would exceed its limit.
var (
	errBusy = errors.New("dynamodb: transaction conflict or throttling")
	errFull = errors.New("dynamodb: one shard of a sharded counter would overflow; " +
		"the count must be redistributed across the shards")
)

// newRetryer returns an AWS SDK retryer with short backoffs. Retrying a transaction is safe because
// every attempt has the same ClientRequestToken, by which DynamoDB deduplicates.
func newRetryer() aws.Retryer {
	return retry.NewStandard(func(o *retry.StandardOptions) {
		o.MaxAttempts, o.RateLimiter = 6, ratelimit.None
		o.BaseDelay, o.MaxBackoff = 20*time.Millisecond, 2*time.Second
	})
}

// attemptTracker wraps the SDK's retryer to record whether any attempt of a request may have been
// applied without a response. From then on only success is conclusive: a rejected retry proves
// nothing about an attempt that is still in flight.
type attemptTracker struct {
	aws.Retryer
	maybeApplied bool
}

// IsErrorRetryable implements aws.Retryer. The SDK calls it after a failed attempt, so it also records
// whether that attempt may have been applied.
func (w *attemptTracker) IsErrorRetryable(err error) bool {
	w.maybeApplied = w.unknown(err)
	return w.Retryer.IsErrorRetryable(err)
}

// unknown reports whether the request may have been applied, by an earlier attempt or by the one
// that failed with err. The caller passes err because the SDK does not always show the error of its
// last attempt to the retryer.
func (w *attemptTracker) unknown(err error) bool { return w.maybeApplied || !rejected(err) }

// rejected reports whether err proves that nothing was applied: the request was never sent or got a
// 4xx response. A request that got a 5xx response may have been applied.
func rejected(err error) bool {
	if _, ok := errors.AsType[smithy.InvalidParamsError](err); ok {
		return true
	}
	if _, ok := errors.AsType[*types.TransactionInProgressException](err); ok {
		return false
	}

	var response *smithyhttp.ResponseError
	if errors.As(err, &response) && response.HTTPStatusCode() >= 400 {
		return response.HTTPStatusCode() < 500
	}
	var dial *net.OpError
	return errors.As(err, &dial) && dial.Op == "dial"
}

// commit sends tx as one TransactWriteItems call. A [Strong] store uses commitOne instead.
func (d *database) commit(ctx context.Context, tx *transaction) error {
	if d.singleItem {
		return d.commitOne(ctx, tx.actions)
	}
	w := &attemptTracker{Retryer: d.retryer}
	token := entropy.Token(d.config.Rand)
	input := &dynamodb.TransactWriteItemsInput{TransactItems: tx.actions, ClientRequestToken: &token}
	_, err := d.client.TransactWriteItems(ctx, input, func(o *dynamodb.Options) { o.Retryer = w })
	switch {
	case err == nil:
		return nil
	case w.unknown(err):
		return store.Unconfirmed(err)
	}

	var canceled *types.TransactionCanceledException
	if !errors.As(err, &canceled) {
		return notDone(err)
	}
	return tx.explain(canceled.CancellationReasons, err)
}

// explain converts err, DynamoDB's cancellation of the transaction, to a store error. reasons has
// one element for each action. In order of precedence, the result is:
//
// store.ErrRaced if an item has changed since it was read, or CodeInvalid if one is invalid;
// errFull if a counter's shard would overflow; CodeStateChanged if only conditions that the
// application passed to [Tx.Add] failed; and otherwise errBusy, which the caller retries.
func (tx *transaction) explain(reasons []types.CancellationReason, err error) error {
	var full, busy bool
	var failed *ConditionError
	// The actions of Tx.Add come last.
	firstRequired := len(tx.actions) - tx.required

	for i, reason := range reasons {
		switch aws.ToString(reason.Code) {
		case "", "None":
		case "ConditionalCheckFailed":
			switch {
			case slices.Contains(tx.sums, i): // the increment of a counter
				full = true
			case i < firstRequired:
				return fmt.Errorf("%w: %w", store.ErrRaced, err)
			case failed == nil:
				failed = &ConditionError{Index: i - firstRequired, Item: reason.Item}
			}
		case "ValidationError", "ItemCollectionSizeLimitExceeded":
			message := "dynamodb: an item in the transaction is invalid: " + aws.ToString(reason.Message)
			return retrytype.Reject(retrytype.CodeInvalid, message, err)
		default:
			busy = true
		}
	}

	if full {
		return errFull
	}

	// Report the application's failed condition only if no action met a conflict (busy). The
	// conflicting transaction may be a duplicate of this request. The caller must then retry, so that
	// it replays the duplicate's result instead of failing.
	if failed != nil && !busy {
		return retrytype.Reject(retrytype.CodeStateChanged, "a condition of the transaction does not hold", failed)
	}
	return fmt.Errorf("%w: %w", errBusy, err)
}

// notDone converts the error of a read or a rejected write, after which nothing was written, to a
// store error. For conflicts and throttling it returns errBusy, so that the caller retries.
func notDone(err error) error {
	var known *retrytype.Error
	var canceled *types.TransactionCanceledException
	var api smithy.APIError
	switch {
	case err == nil || errors.As(err, &known):
		return err
	case errors.As(err, &canceled):
		return fmt.Errorf("%w: %w", errBusy, err)
	case errors.As(err, &api):
		switch api.ErrorCode() {
		case "ThrottlingException", "ProvisionedThroughputExceededException", "RequestLimitExceeded",
			"TransactionConflictException", "ReplicatedWriteConflictException":
			return fmt.Errorf("%w: %w", errBusy, err)
		case "ValidationException":
			return retrytype.Reject(retrytype.CodeInvalid, "dynamodb: request rejected as invalid", err)
		case "AccessDeniedException":
			return sqltable.Misconfigured("dynamodb: access denied",
				"allow "+grantFor(err)+" in the role's IAM policy", err)
		case "UnrecognizedClientException":
			return sqltable.Misconfigured("dynamodb: AWS does not know the credentials",
				"check the access key and the Region", err)
		case "ResourceNotFoundException":
			return sqltable.Misconfigured("dynamodb: a table does not exist",
				"check the Region, Config.Table and the tables given to Tx.Add", err)
		}
	}
	return store.Unavailable(err)
}

var iamAction = regexp.MustCompile(`\b(dynamodb|kms):[A-Z]\w+`)

// grantFor returns the IAM action that the AccessDeniedException err names, for use in an error's hint.
// If err names no action, it refers to the documentation instead. The rest of err's message is left
// out, because it identifies the account and clients may see the hint.
func grantFor(err error) string {
	const guide = "https://github.com/retryproof/retryproof/blob/main/docs/library/dynamodb.md"
	return cmp.Or(iamAction.FindString(err.Error()), "the actions in "+guide)
}

// retryBusy calls do, and retries it with jittered backoff for at most wait while it returns
// errBusy (a conflict or throttling). The argument busy is true on retries.
func (d *database) retryBusy(ctx context.Context, wait time.Duration, do func(busy bool) error) error {
	until := d.config.Clock.Now().Add(wait)
	pauses := backoff.Doubling{Min: 4 * time.Millisecond, Max: 250 * time.Millisecond}
	for try := 1; ; try++ {
		err := do(try > 1)
		if !errors.Is(err, errBusy) {
			return err
		}
		pause := time.Duration(entropy.Fraction(d.config.Rand) * float64(pauses.After(try)))
		if d.config.Clock.Now().Add(pause).After(until) || d.config.Clock.Sleep(ctx, pause) != nil {
			return store.Conflict(err)
		}
	}
}

// get reads items from one snapshot. Absent items are nil.
func (d *database) get(ctx context.Context, wait time.Duration, itemKeys []itemKey) (out []item, err error) {
	if d.singleItem && len(itemKeys) > 1 {
		return nil, errOneRow
	}
	if len(itemKeys) > maxActions {
		return nil, store.TooLarge(fmt.Sprintf("dynamodb: read of %d items exceeds the limit of %d", len(itemKeys), maxActions))
	}
	err = d.retryBusy(ctx, wait, func(bool) error {
		out, err = d.getNow(ctx, itemKeys)
		return notDone(err)
	})

	// The response size is the only reason for DynamoDB to reject this request as invalid.
	if len(itemKeys) > 1 && retrytype.CodeOf(err) == retrytype.CodeInvalid {
		err = store.TooLarge("dynamodb: read exceeds the 4 MB transaction limit: " + err.Error())
	}
	if err != nil {
		return nil, err
	}
	return out, checkIntegers(out)
}

// getNow makes one strongly consistent request for the items, and returns the SDK's error
// unchanged. Absent items are nil.
func (d *database) getNow(ctx context.Context, itemKeys []itemKey) ([]item, error) {
	if len(itemKeys) == 1 { // GetItem costs half as much as a transactional read.
		got, err := d.client.GetItem(ctx, &dynamodb.GetItemInput{
			TableName:      &d.config.Table,
			Key:            itemKeys[0].key(),
			ConsistentRead: aws.Bool(true),
		})
		if err != nil {
			return nil, err
		}
		return []item{got.Item}, nil
	}
	gets := make([]types.TransactGetItem, len(itemKeys))
	for i, p := range itemKeys {
		gets[i].Get = &types.Get{TableName: &d.config.Table, Key: p.key()}
	}
	got, err := d.client.TransactGetItems(ctx, &dynamodb.TransactGetItemsInput{TransactItems: gets})
	if err != nil {
		return nil, err
	}
	out := make([]item, len(itemKeys))
	for i, r := range got.Responses {
		out[i] = r.Item
	}
	return out, nil
}

// getMany reads any number of items without a common snapshot. It removes duplicate keys, which
// DynamoDB rejects and which occur when a row moves within an index during a query.
func (d *database) getMany(ctx context.Context, itemKeys []itemKey) (map[itemKey]item, error) {
	out := map[itemKey]item{}
	for _, p := range itemKeys {
		out[p] = nil
	}
	for part := range slices.Chunk(slices.Collect(maps.Keys(out)), maxActions) {
		keys := make([]item, len(part))
		for i, p := range part {
			keys[i] = p.key()
		}
		err := d.retryBusy(ctx, d.config.ConflictTimeout, func(bool) error {
			got, err := d.client.BatchGetItem(ctx, &dynamodb.BatchGetItemInput{
				RequestItems: map[string]types.KeysAndAttributes{
					d.config.Table: {Keys: keys, ConsistentRead: aws.Bool(true)},
				},
			})
			if err == nil {
				err = checkIntegers(got.Responses[d.config.Table])
			}
			if err != nil {
				return notDone(err)
			}

			for _, i := range got.Responses[d.config.Table] {
				out[keyOf(i)] = i
			}
			if keys = got.UnprocessedKeys[d.config.Table].Keys; len(keys) > 0 { // Over 16 MB, or throttled.
				return errBusy
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
