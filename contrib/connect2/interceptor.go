package retryconnect

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connectinprocess"
	"connectrpc.com/connect/v2/connectproto"
	"google.golang.org/protobuf/proto"

	"github.com/retryproof/retryproof/contrib/internal/rpc"
	"github.com/retryproof/retryproof/idempotency"
)

// interceptor stands in front of one method, which is next.
type interceptor struct {
	server *rpc.Server
	next   connect.ServerFunc
}

func (i interceptor) serve(ctx context.Context, spec connect.Spec, stream connect.ServerStream) error {
	call, ok := connect.CallInfoForServerContext(ctx)
	if !ok {
		return Error(errNoCall)
	}
	if spec.StreamType != connect.StreamTypeUnary && call.RequestHeader().Has(idempotency.HeaderKey) {
		return connect.NewError(connect.CodeUnimplemented, rpc.NoStreams)
	}
	if !i.server.Handles(spec.Procedure) {
		return i.next(ctx, spec, stream)
	}

	in := i.server.NewRequest(spec.Procedure)
	if err := stream.Receive(in); err != nil {
		return err
	}

	request := requestOf(call)
	request.Method = spec.Procedure
	response, err := i.server.Serve(ctx, request, in, func(ctx context.Context) rpc.Response {
		return i.run(ctx, spec, call, in)
	})
	if err != nil {
		return Error(err)
	}

	addAll(call.ResponseHeader(), response.Header)
	addAll(call.ResponseTrailer(), response.Trailer)
	if response.Err != nil {
		return response.Err
	}
	return stream.Send(response.Message)
}

// run calls the method once. It holds back what the method sends, because the transaction may still roll back.
func (i interceptor) run(ctx context.Context, spec connect.Spec, call *connect.CallInfo, in proto.Message) rpc.Response {
	run := rpc.Response{Header: http.Header{}, Trailer: http.Header{}}
	defer divert(call.ResponseHeader(), run.Header)()
	defer divert(call.ResponseTrailer(), run.Trailer)()

	stream := &bufferedStream{request: in}
	run.Err = i.next(ctx, spec, stream)
	if run.Err == nil && stream.response == nil {
		run.Err = errNotOneResponse
	}
	run.Message, run.Details = stream.response, detailsOf(run.Err)
	return run
}

// divert empties the headers or trailers of an RPC. The function that it returns moves what has been added
// since then into to, and restores the earlier contents.
func divert(from *connect.Header, to http.Header) func() {
	earlier := *from
	*from = connect.Header{}

	return func() {
		rpc.AddAll(to, maps.Collect(from.All()))
		*from = earlier
	}
}

func addAll(to *connect.Header, from http.Header) {
	for name, values := range from {
		for _, value := range values {
			to.Add(name, value)
		}
	}
}

func detailsOf(err error) (details []any) {
	if e, ok := errors.AsType[*connect.Error](err); ok {
		for _, detail := range e.Details() {
			value, _ := connectproto.UnmarshalErrorDetail(detail) // nil for a type that is not linked
			details = append(details, value)
		}
	}
	return details
}

var errNotOneResponse = connect.NewError(connect.CodeInternal, "a unary method must send one protobuf message")

// bufferedStream is the connect.ServerStream of one run of a unary method.
type bufferedStream struct {
	request  proto.Message // nil once it has been received
	response proto.Message
}

func (s *bufferedStream) Receive(into any) error {
	request := s.request
	if request == nil {
		return io.EOF
	}
	s.request = nil
	return connectinprocess.ProtoCopy(into, request)
}

func (*bufferedStream) SendHeaders() error { return nil }

func (s *bufferedStream) Send(response any) error {
	message, ok := response.(proto.Message)
	if !ok || s.response != nil {
		return errNotOneResponse
	}
	s.response = proto.Clone(message) // the sender may reuse its message now
	return nil
}
