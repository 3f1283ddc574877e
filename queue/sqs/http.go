package sqs

import (
	"errors"
	"net"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// httpClient returns an HTTP client that closes all its idle connections when a request times out.
// Otherwise each dead connection in the pool would cost another timeout. If base is not the SDK's
// own client type, it is returned unchanged.
func httpClient(base aws.HTTPClient) (client aws.HTTPClient, closeIdle func()) {
	if base == nil {
		base = awshttp.NewBuildableClient()
	}
	buildable, ok := base.(*awshttp.BuildableClient)
	if !ok {
		return base, func() {}
	}

	transport := buildable.GetTransport()
	return smithyhttp.ClientDoFunc(httppool.DropIdleOnTimeout(transport).RoundTrip), transport.CloseIdleConnections
}

// noRetry disables the AWS SDK's retries for a send. If a retry were rejected, its error would hide
// that the first attempt may have stored the message.
func noRetry(o *sqs.Options) { o.Retryer = aws.NopRetryer{} }

// requestError converts the error of an AWS request that was not retried to one with the outcome
// NotDone or Unknown. Only a 4xx response or a failed dial proves that the request had no effect.
func requestError(err error) error {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.HTTPStatusCode()/100 == 4 {
		return broker.Unavailable("AWS rejected the request", err)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return broker.Unavailable("cannot connect to AWS", err)
	}
	return broker.Unknown("AWS did not confirm the request", err)
}
