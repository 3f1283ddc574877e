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

// httpClient returns a client that drops its idle connections after a timeout. Otherwise each
// silent connection in the pool would cost another timeout. A custom client is used unchanged.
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

// noRetry disables SDK retries, because a retry's rejection would hide that the first attempt may
// have succeeded.
func noRetry(o *sqs.Options) { o.Retryer = aws.NopRetryer{} }

// requestError classifies the error of a single attempt. Only a 4xx response or a failed dial
// proves that nothing was done.
func requestError(err error) error {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && response.HTTPStatusCode()/100 == 4 {
		return broker.Unavailable("AWS rejected the request", err)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return broker.Unavailable("connect to AWS", err)
	}
	return broker.Unknown("AWS did not confirm the request", err)
}
