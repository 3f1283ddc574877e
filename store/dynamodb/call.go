package dynamodb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/store"
)

// tokenKnown is how long a repeat with the same ClientRequestToken changes nothing:
// docs.aws.amazon.com/amazondynamodb/latest/APIReference/API_TransactWriteItems.html.
const tokenKnown = 10 * time.Minute

// Why DynamoDB wrote nothing, when trying again may help.
var (
	errBusy = errors.New("dynamodb: another transaction has the item, or the table is throttled")
	// errFull: the part of a sum has no room for more.
	errFull = errors.New("dynamodb: a part of a sum is full")
)

// repeats lets the SDK repeat what had no answer, soon: the same request with the same token is safe.
func repeats() aws.Retryer {
	return retry.NewStandard(func(o *retry.StandardOptions) {
		o.MaxAttempts, o.RateLimiter = 6, ratelimit.None
		o.BaseDelay, o.MaxBackoff = 20*time.Millisecond, 2*time.Second
	})
}

// watched notes whether a try may have been carried out without an answer. From then on only "written"
// is certain: a refusal of the next try does not tell of the one before, which may still be on its way.
type watched struct {
	aws.Retryer
	unanswered bool
}

func (w *watched) IsErrorRetryable(err error) bool {
	w.unanswered = w.unanswered || !refused(err)
	return w.Retryer.IsErrorRetryable(err)
}

// refused reports whether an error says that DynamoDB has done nothing: an answer of 400 to 499, or no
// connection. With a 5xx it may have.
func refused(err error) bool {
	var inProgress *types.TransactionInProgressException
	if errors.As(err, &inProgress) {
		return false
	}
	var answer *smithyhttp.ResponseError
	if errors.As(err, &answer) && answer.HTTPStatusCode() >= 400 {
		return answer.HTTPStatusCode() < 500
	}
	var dial *net.OpError
	return errors.As(err, &dial) && dial.Op == "dial"
}

// commit sends a transaction. sums are the actions that errFull is about.
func (d *database) commit(ctx context.Context, actions []types.TransactWriteItem, sums []int) error {
	if d.single {
		return d.commitOne(ctx, actions)
	}
	w := &watched{Retryer: d.retryer}
	token := entropy.Token(d.config.Rand)
	_, err := d.client.TransactWriteItems(ctx, &dynamodb.TransactWriteItemsInput{TransactItems: actions, ClientRequestToken: &token},
		func(o *dynamodb.Options) { o.Retryer = w })
	switch {
	case err == nil:
		return nil
	case w.unanswered:
		return store.Unconfirmed(err)
	}
	var canceled *types.TransactionCanceledException
	if !errors.As(err, &canceled) {
		return notDone(err)
	}
	full := false
	for i, reason := range canceled.CancellationReasons {
		switch code := aws.ToString(reason.Code); {
		case code == "ConditionalCheckFailed" && slices.Contains(sums, i):
			full = true
		case code == "ConditionalCheckFailed":
			return fmt.Errorf("%w: %w", store.ErrRaced, err)
		case code == "ValidationError" || code == "ItemCollectionSizeLimitExceeded":
			return retryproof.Reject(retryproof.CodeInvalid, "DynamoDB does not take a row: "+aws.ToString(reason.Message), err)
		}
	}
	if full {
		return errFull
	}
	return fmt.Errorf("%w: %w", errBusy, err)
}

// notDone sorts the error of a read, or of a write that DynamoDB has refused.
func notDone(err error) error {
	var known *retryproof.Error
	var canceled *types.TransactionCanceledException
	var api smithy.APIError
	switch {
	case err == nil || errors.As(err, &known):
		return err
	case errors.As(err, &canceled):
		return fmt.Errorf("%w: %w", errBusy, err)
	case errors.As(err, &api):
		switch api.ErrorCode() {
		case "ThrottlingException", "ProvisionedThroughputExceededException", "RequestLimitExceeded", "TransactionConflictException",
			"ReplicatedWriteConflictException":
			return fmt.Errorf("%w: %w", errBusy, err)
		case "ValidationException":
			return retryproof.Reject(retryproof.CodeInvalid, "DynamoDB does not take the request", err)
		}
	}
	return store.Unavailable(err)
}

// patiently calls do again while it says errBusy, for as long as wait.
func (d *database) patiently(ctx context.Context, wait time.Duration, do func(busy bool) error) error {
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

// get reads items as they are at one moment; nil for an absent one.
func (d *database) get(ctx context.Context, wait time.Duration, places []place) (out []item, err error) {
	if d.single && len(places) > 1 {
		return nil, errOneRow
	}
	if len(places) > maxActions {
		return nil, store.TooLarge(fmt.Sprintf("%d items are read at one moment, and DynamoDB gives %d", len(places), maxActions))
	}
	err = d.patiently(ctx, wait, func(bool) error {
		out, err = d.getNow(ctx, places)
		return notDone(err)
	})
	if len(places) > 1 && retryproof.CodeOf(err) == retryproof.CodeInvalid { // nothing else about such a request can be wrong
		err = store.TooLarge("the rows that are read at one moment have more than 4 MB: " + err.Error())
	}
	return out, err
}

func (d *database) getNow(ctx context.Context, places []place) ([]item, error) {
	if len(places) == 1 { // half as dear
		got, err := d.client.GetItem(ctx, &dynamodb.GetItemInput{TableName: &d.config.Table, Key: places[0].key(), ConsistentRead: aws.Bool(true)})
		if err != nil {
			return nil, err
		}
		return []item{got.Item}, nil
	}
	gets := make([]types.TransactGetItem, len(places))
	for i, p := range places {
		gets[i].Get = &types.Get{TableName: &d.config.Table, Key: p.key()}
	}
	got, err := d.client.TransactGetItems(ctx, &dynamodb.TransactGetItemsInput{TransactItems: gets})
	if err != nil {
		return nil, err
	}
	out := make([]item, len(places))
	for i, r := range got.Responses {
		out[i] = r.Item
	}
	return out, nil
}

// getMany reads items, each as it is at some moment, however many. A place may be there twice, where a
// row has moved while it was listed, but DynamoDB takes it once only.
func (d *database) getMany(ctx context.Context, places []place) (map[place]item, error) {
	out := map[place]item{}
	for _, p := range places {
		out[p] = nil
	}
	for part := range slices.Chunk(slices.Collect(maps.Keys(out)), maxActions) {
		keys := make([]item, len(part))
		for i, p := range part {
			keys[i] = p.key()
		}
		err := d.patiently(ctx, d.config.ConflictTimeout, func(bool) error {
			got, err := d.client.BatchGetItem(ctx, &dynamodb.BatchGetItemInput{RequestItems: map[string]types.KeysAndAttributes{
				d.config.Table: {Keys: keys, ConsistentRead: aws.Bool(true)}}})
			if err != nil {
				return notDone(err)
			}
			for _, i := range got.Responses[d.config.Table] {
				out[placeOf(i)] = i
			}
			if keys = got.UnprocessedKeys[d.config.Table].Keys; len(keys) > 0 { // at most 16 MB a call, or throttled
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
