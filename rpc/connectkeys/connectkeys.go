// Package connectkeys has a Connect interceptor that runs calls once per Idempotency-Key, whichever of its
// three protocols a client speaks; see package rpc for what it promises.
package connectkeys

import (
	"context"
	"errors"
	"maps"

	"connectrpc.com/connect"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/rpc"
)

// Interceptor runs unary calls once per key, and refuses streams that have one. The methods of tx run in a
// transaction, see [rpc.Serve]:
//
//	shopv1connect.NewOrdersHandler(orders, connect.WithInterceptors(connectkeys.Interceptor(keys, "/shop.v1.Orders/Place")))
func Interceptor[T any](keys *idempotency.Keys[T], tx ...string) connect.Interceptor {
	return &interceptor[T]{keys, tx}
}

type interceptor[T any] struct {
	keys *idempotency.Keys[T]
	tx   []string
}

// WrapUnary implements connect.Interceptor.
func (i *interceptor[T]) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, request connect.AnyRequest) (connect.AnyResponse, error) {
		message, ok := request.Any().(proto.Message)
		if request.Spec().IsClient {
			return next(ctx, request)
		}
		if !ok {
			return nil, connect.NewError(connect.CodeUnimplemented, errors.New("without protobuf messages calls cannot be recognised"))
		}
		var response connect.AnyResponse
		var failed error
		reply := rpc.Serve(ctx, i.keys, i.tx, rpc.Call{Method: request.Spec().Procedure, Header: request.Header(), Request: message, Run: func(ctx context.Context) rpc.Reply {
			if response, failed = next(ctx, request); failed != nil {
				return rpc.Reply{Status: statusOf(failed)}
			}
			message, _ := response.Any().(proto.Message)
			return rpc.Reply{Message: message, Header: response.Header()}
		}})
		switch {
		case reply.Own && failed != nil:
			return nil, failed
		case reply.Status.GetCode() != 0:
			return nil, errorOf(reply)
		case !reply.Own:
			response = connect.NewResponse(&kept{reply.Message})
		}
		maps.Copy(response.Header(), reply.Header)
		return response, nil
	}
}

// WrapStreamingClient implements connect.Interceptor.
func (i *interceptor[T]) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor.
func (i *interceptor[T]) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, stream connect.StreamingHandlerConn) error {
		if stream.RequestHeader().Get(idempotency.HeaderKey) != "" {
			return connect.NewError(connect.CodeUnimplemented, errors.New(rpc.NoStreams))
		}
		return next(ctx, stream)
	}
}

// kept is a recorded response. Connect's responses are generic, and only its generated code knows the type.
type kept struct{ proto.Message }

func statusOf(err error) *spb.Status {
	s := &spb.Status{Code: int32(connect.CodeOf(err)), Message: err.Error()}
	var e *connect.Error
	if errors.As(err, &e) {
		s.Message = e.Message()
		for _, d := range e.Details() {
			s.Details = append(s.Details, &anypb.Any{TypeUrl: "type.googleapis.com/" + d.Type(), Value: d.Bytes()})
		}
	}
	return s
}

func errorOf(r rpc.Reply) error {
	e := connect.NewError(connect.Code(r.Status.GetCode()), errors.New(r.Status.GetMessage()))
	for _, packed := range r.Status.GetDetails() {
		if d, err := connect.NewErrorDetail(packed); err == nil {
			e.AddDetail(d)
		}
	}
	maps.Copy(e.Meta(), r.Header)
	return e
}
