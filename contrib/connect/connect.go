// Package retryconnect makes the unary methods of a connect-go v1 server idempotent over the Connect, gRPC
// and gRPC-Web protocols. Clients send an Idempotency-Key header, and a duplicate receives the stored
// response with "Idempotency-Replayed: true". For connect-go v2, import contrib/connect2.
//
// Use [Tx] for methods that only write to the database, and [Do] in methods that call an external
// service. Install panic recovery and authentication before the Tx interceptor. On a replay,
// earlier interceptors receive a proto.Message that wraps the generated response type.
//
// Like the API for driver authors, this package may change in a minor release.
package retryconnect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/contrib/internal/rpc"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Config configures [Tx]. Caller and Methods are required.
type Config struct {
	// Caller returns the user or tenant ID that authentication has verified and stored in ctx. Do not
	// return the token: the ID is stored, and a retry with a refreshed token would run again. An empty
	// ID or an error results in UNAUTHENTICATED, unless the error has a [retrytype.Code].
	Caller func(ctx context.Context) (string, error)

	// Methods lists full method names, such as "/shop.v1.Orders/Place". "/shop.v1.Orders/" selects
	// all unary methods of the service whose idempotency_level is not NO_SIDE_EFFECTS. For different
	// settings per method, install several interceptors with disjoint lists.
	Methods []string

	// Isolation is the transaction's isolation level, such as [retryproof.Serializable]. Defaults
	// to the connection's level.
	Isolation store.Isolation

	// OptionalKey accepts calls without a key and runs each of them, with no deduplication.
	OptionalKey bool

	// ReplayHeaders lists the response headers that are stored and replayed. Other headers and all
	// trailers are sent only with the first response.
	ReplayHeaders []string
}

// Tx returns an interceptor that runs each of config.Methods in a transaction, once per idempotency
// key; see [retryproof.Once]. Other methods pass through. It returns an error if a name matches no
// unary method that is linked into the program, or if the database lacks store.FeatureKeys.
//
// The method gets the transaction from its context with [retryproof.Client.Tx]. Queries made with
// that context on the store's Pool() also run in the transaction. An error rolls back, frees the
// key and reaches the client unchanged. The method runs again after a serialization failure, so it
// must not call external services. A stream with a key is rejected with UNIMPLEMENTED.
func Tx[T any](client *retryproof.Client[T], config Config) (connect.Interceptor, error) {
	return newInterceptor((*retryproof.Client[any])(client), config)
}

func newInterceptor(client *retryproof.Client[any], config Config) (connect.Interceptor, error) {
	server, err := rpc.NewServer(client, rpc.Config(config))
	if err != nil {
		return nil, fmt.Errorf("retryconnect: %w", err)
	}
	return interceptor{server}, nil
}

// Do runs op, a call to an external service, once per idempotency key. It takes the key from the
// current RPC, and converts op's error to an RPC error with [Error]. With the header "Prefer:
// wait=N", a duplicate waits for the running call. A replay gets the header "Idempotency-Replayed:
// true". The calling method must not be listed in Config.Methods, because those run in a
// transaction.
func Do[T, In, Reply, Out any](
	ctx context.Context, op *retryproof.Runner[T, In, Reply, Out], caller string, in In,
) (out Out, err error) {
	scope, err := Scope(ctx, caller)
	if err != nil {
		return out, err
	}

	var info retryproof.Info
	call, _ := connect.CallInfoForHandlerContext(ctx)
	out, err = op.Do(ctx, scope, in, retryproof.WithInfo(&info), requestOf(call).Wait())
	maps.Copy(call.ResponseHeader(), rpc.ResultHeader(info, err))
	return out, Error(err)
}

var errNoCall = retrytype.Reject(retrytype.CodePermanent, "retryconnect: the context is not from an RPC of "+
	"connect-go v1; pass the handler's context, or import contrib/connect2 for v2", nil)

// Scope returns the idempotency key of the current RPC together with caller, which must be the
// authenticated user or tenant ID. It leaves the endpoint to the operation, so that
// [retryproof.Runner.Void] in one method finds the request that [Do] ran in another. Any error is an
// RPC error that can be returned to the client unchanged.
func Scope(ctx context.Context, caller string) (retrytype.Scope, error) {
	call, ok := connect.CallInfoForHandlerContext(ctx)
	if !ok {
		return retrytype.Scope{}, Error(errNoCall)
	}

	scope, err := requestOf(call).Scope(caller)
	return scope, Error(err)
}

// Error converts an error of package retryproof to an RPC error. The reason of its
// google.rpc.ErrorInfo is the [retrytype.Code]. Errors that call for a retry with the same key are
// UNAVAILABLE and have a google.rpc.RetryInfo. It returns nil and RPC errors unchanged.
func Error(err error) error {
	// Pass an RPC error through only if it has no retryproof code. An error with such a code may wrap a
	// provider's RPC error as the cause of an unknown outcome, and that must not reach the client.
	if err == nil || errors.As(err, new(*connect.Error)) && retrytype.CodeOf(err) == "" {
		return err
	}

	status := rpc.Status(err)
	code := connect.Code(status.GetCode())
	converted := connect.NewError(code, errors.New(status.GetMessage()))
	for _, packed := range status.GetDetails() {
		if detail, err := connect.NewErrorDetail(packed); err == nil { // cannot fail for an Any
			converted.AddDetail(detail)
		}
	}
	return converted
}

func requestOf(call connect.CallInfo) rpc.Request {
	return rpc.Request{Method: call.Spec().Procedure, Header: call.RequestHeader().Values}
}

type interceptor struct{ server *rpc.Server }

// WrapUnary implements connect.Interceptor. It runs each method in Config.Methods in a transaction,
// once per idempotency key, and replays the stored response to duplicates.
func (i interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, in connect.AnyRequest) (connect.AnyResponse, error) {
		if in.Spec().IsClient || !i.server.Handles(in.Spec().Procedure) {
			return next(ctx, in)
		}
		call, ok := connect.CallInfoForHandlerContext(ctx)
		if !ok {
			return nil, Error(errNoCall)
		}

		// The method may run several times, or not at all for a replay. out is the result of its last
		// run, and divert keeps each run's headers and trailers apart until the transaction has
		// ended.
		var out connect.AnyResponse
		response, err := i.server.Serve(ctx, requestOf(call), in.Any(), func(ctx context.Context) rpc.Response {
			run := rpc.Response{Header: http.Header{}, Trailer: http.Header{}}
			defer divert(call.ResponseHeader(), run.Header)()
			defer divert(call.ResponseTrailer(), run.Trailer)()

			if out, run.Err = next(ctx, in); run.Err == nil {
				run.Message = out.Any()
				move(out.Header(), run.Header)
			}
			run.Details = detailsOf(run.Err)
			return run
		})
		if err != nil {
			return nil, Error(err)
		}

		rpc.AddAll(call.ResponseHeader(), response.Header)
		rpc.AddAll(call.ResponseTrailer(), response.Trailer)
		if response.Replayed {
			message, _ := response.Message.(proto.Message)
			return connect.NewResponse(&replayed{message}), nil
		}
		return out, response.Err
	}
}

func detailsOf(err error) (details []any) {
	if e, ok := errors.AsType[*connect.Error](err); ok {
		for _, detail := range e.Details() {
			value, _ := detail.Value() // nil for a type that is not linked
			details = append(details, value)
		}
	}
	return details
}

// replayed wraps the stored response message of a duplicate call, because connect.NewResponse needs
// a type known at compile time.
type replayed struct{ proto.Message }

// divert captures the response headers or trailers that one run of an RPC method sets, so that a
// run that rolls back leaves none behind. It empties the map from. The function that it returns
// moves the method's additions into the map to, and restores the earlier contents of from.
func divert(from, to http.Header) func() {
	earlier := http.Header{}
	move(from, earlier)

	return func() {
		move(from, to)
		move(earlier, from)
	}
}

func move(from, to http.Header) {
	rpc.AddAll(to, from)
	clear(from)
}

// WrapStreamingClient implements connect.Interceptor. It leaves client streams unchanged.
func (interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor. It rejects a stream that has an idempotency
// key with UNIMPLEMENTED, because streams cannot be deduplicated.
func (interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, stream connect.StreamingHandlerConn) error {
		if len(stream.RequestHeader().Values(idempotency.HeaderKey)) > 0 {
			return connect.NewError(connect.CodeUnimplemented, errors.New(rpc.NoStreams))
		}
		return next(ctx, stream)
	}
}
