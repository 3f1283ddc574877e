// Package retryconnect makes the unary methods of a connect-go v2 server idempotent over the Connect, gRPC
// and gRPC-Web protocols. Clients send an Idempotency-Key header, and a duplicate receives the stored
// response with "Idempotency-Replayed: true". For connect-go v1, import contrib/connect.
//
// Use [Tx] for methods that only write to the database, and [Do] in methods that call an external
// service. Pass panic recovery and authentication to connect.NewServer before the Tx interceptor.
//
// Like the API for driver authors, this package may change in a minor release.
package retryconnect

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connectproto"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/contrib/internal/rpc"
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
func Tx[T any](client *retryproof.Client[T], config Config) (connect.ServerInterceptor, error) {
	return newInterceptor((*retryproof.Client[any])(client), config)
}

func newInterceptor(client *retryproof.Client[any], config Config) (connect.ServerInterceptor, error) {
	server, err := rpc.NewServer(client, rpc.Config(config))
	if err != nil {
		return nil, fmt.Errorf("retryconnect: %w", err)
	}
	return func(next connect.ServerFunc) connect.ServerFunc { return interceptor{server, next}.serve }, nil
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
	call, _ := connect.CallInfoForServerContext(ctx)
	out, err = op.Do(ctx, scope, in, retryproof.WithInfo(&info), requestOf(call).Wait())
	for name, values := range rpc.ResultHeader(info, err) {
		call.ResponseHeader().SetValues(name, values)
	}
	return out, Error(err)
}

var errNoCall = retrytype.Reject(retrytype.CodePermanent, "retryconnect: the context is not from an RPC of "+
	"connect-go v2; pass the handler's context, or import contrib/connect for v1", nil)

// Scope returns the idempotency key of the current RPC together with caller, which must be the
// authenticated user or tenant ID. It leaves the endpoint to the operation, so that
// [retryproof.Runner.Void] in one method finds the request that [Do] ran in another. Any error is an
// RPC error that can be returned to the client unchanged.
func Scope(ctx context.Context, caller string) (retrytype.Scope, error) {
	call, ok := connect.CallInfoForServerContext(ctx)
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
	converted := connect.NewError(connect.Code(status.GetCode()), status.GetMessage())
	for _, packed := range status.GetDetails() {
		if detail, err := connectproto.NewErrorDetail(packed); err == nil { // cannot fail for an Any
			converted = converted.WithDetail(detail)
		}
	}
	return converted
}

func requestOf(call *connect.CallInfo) rpc.Request {
	return rpc.Request{Method: call.Spec.Procedure, Header: call.RequestHeader().Values}
}
