package rpc_test

// This file connects the common tests to connect-go v2, and tests what only that version can do.

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"connectrpc.com/connect/v2/connectinprocess"
	"connectrpc.com/connect/v2/connectproto"
	"google.golang.org/grpc/codes"

	"github.com/retryproof/retryproof/examples/rpc"
	"github.com/retryproof/retryproof/examples/rpc/shop"
)

var connect2Protocols = map[string]connecthttp.Option{
	"proto":    connecthttp.WithSendCodec(connect.CodecNameProto),
	"json":     connecthttp.WithProtoJSON(),
	"grpc":     connecthttp.WithGRPC(),
	"grpc-web": connecthttp.WithGRPCWeb(),
}

func authenticateConnect2(next connect.ServerFunc) connect.ServerFunc {
	return func(ctx context.Context, spec connect.Spec, stream connect.ServerStream) error {
		call, _ := connect.CallInfoForServerContext(ctx)
		return next(rpc.WithUser(ctx, users[call.RequestHeader().Get("Authorization")]), spec, stream)
	}
}

func unarySpec(method string) connect.Spec {
	return connect.Spec{Procedure: service + method, StreamType: connect.StreamTypeUnary}
}

// unary does what the generated code does for a unary method.
func unary(method string, handle func(context.Context, *shop.Order) (*shop.Receipt, error)) connect.Method {
	handler := func(ctx context.Context, _ connect.Spec, stream connect.ServerStream) error {
		var order shop.Order
		if err := stream.Receive(&order); err != nil {
			return err
		}
		receipt, err := handle(ctx, &order)
		if err != nil {
			return err
		}
		return stream.Send(receipt)
	}
	return connect.Method{Spec: unarySpec(method), Handler: handler}
}

func newConnect2Server(t *testing.T, o *orders, methods ...connect.Method) *connect.Server {
	t.Helper()
	server, err := rpc.NewConnectServer(o.client, authenticateConnect2)
	check(t, err)
	server.Register(methods...)
	return server
}

func mount(server *connect.Server) http.Handler {
	mux := http.NewServeMux()
	connecthttp.Mount(mux, server)
	return mux
}

func overHTTP(server *httptest.Server, protocol connecthttp.Option) connect.Transport {
	return connecthttp.NewTransport(server.Client(), server.URL, protocol)
}

func overConnect2(t *testing.T, o *orders, protocol connecthttp.Option) client {
	t.Helper()
	server := newConnect2Server(t, o, unary("Place", o.Place), unary("Pay", o.PayConnect2), unary("Find", o.Find))
	return connect2Client(o, overHTTP(serve(t, mount(server)), protocol))
}

func connect2Client(o *orders, transport connect.Transport) client {
	return func(ctx context.Context, method, key string, order *shop.Order) result {
		ctx, call := connect.NewClientContext(ctx)
		call.RequestHeader().Set("Authorization", o.token)
		if key != "" {
			call.RequestHeader().Set("Idempotency-Key", key)
		}

		got := result{receipt: &shop.Receipt{}}
		err := connect.NewClient(transport).CallUnary(ctx, unarySpec(method), order, got.receipt)

		// An error without a body has its headers among the trailers.
		got.readHeader(func(name string) []string {
			if call.ResponseHeader().Has(name) {
				return call.ResponseHeader().Values(name)
			}
			return call.ResponseTrailer().Values(name)
		})
		if failure, failed := errors.AsType[*connect.Error](err); failed {
			got.code, got.message = codes.Code(failure.Code()), failure.Message()
			for _, detail := range failure.Details() {
				value, _ := connectproto.UnmarshalErrorDetail(detail)
				got.readDetail(value)
			}
		}
		return got
	}
}

func TestConnect2_ReplaysInProcess(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	call := connect2Client(o, connectinprocess.New(newConnect2Server(t, o, unary("Place", o.Place))))

	for _, replayed := range []bool{false, true} {
		if got := call(t.Context(), "Place", "k", tea); got.receipt.GetId() != 1 || got.replayed != replayed {
			t.Errorf("got %+v, want the first receipt, and replayed %t", got, replayed)
		}
	}
}

// In v2, a handler sends its response itself, and can still fail afterwards.
func TestConnect2_SendsNothingThatIsNotCommitted(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(connect.ServerStream) error{
		"no response": func(connect.ServerStream) error { return nil },
		"two responses": func(s connect.ServerStream) error {
			return errors.Join(s.Send(&shop.Receipt{Id: 1}), s.Send(&shop.Receipt{Id: 2}))
		},
		"an error after the response": func(s connect.ServerStream) error {
			return errors.Join(s.Send(&shop.Receipt{Id: 1}), connect.NewError(connect.CodeInternal, "too late"))
		},
	} {
		o := newOrders(t)
		place := func(ctx context.Context, _ connect.Spec, s connect.ServerStream) error {
			return errors.Join(o.debit(ctx), end(s))
		}
		server := newConnect2Server(t, o, connect.Method{Spec: unarySpec("Place"), Handler: place})
		call := connect2Client(o, overHTTP(serve(t, mount(server)), connecthttp.WithProtoJSON()))

		if got := call(t.Context(), "Place", "k", tea); got.code != codes.Internal || o.events(t) != 0 {
			t.Errorf("%s: got %+v and %d events, want INTERNAL and none", name, got, o.events(t))
		}
	}
}

func TestConnect2_RejectsAStreamWithAKey(t *testing.T) {
	t.Parallel()
	watch := connect.Method{
		Spec:    connect.Spec{Procedure: service + "Watch", StreamType: connect.StreamTypeServer},
		Handler: func(context.Context, connect.Spec, connect.ServerStream) error { return nil },
	}
	server := serve(t, mount(newConnect2Server(t, newOrders(t), watch)))
	client := connect.NewClient(overHTTP(server, connecthttp.WithGRPC()))

	receive := func(ctx context.Context) error {
		stream, err := client.CallServerStream(ctx, watch.Spec, tea)
		if err != nil {
			return err
		}
		return stream.Receive(&shop.Receipt{})
	}
	if err := receive(t.Context()); !errors.Is(err, io.EOF) {
		t.Errorf("without a key: got %v, want the end of the stream", err)
	}

	ctx, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set("Idempotency-Key", "k")
	if err := receive(ctx); connect.CodeOf(err) != connect.CodeUnimplemented {
		t.Errorf("with a key: got %v, want UNIMPLEMENTED", err)
	}
}

func TestTxMiddleware_CommitsOnlyAUnarySuccessOfConnect2(t *testing.T) {
	t.Parallel()
	for name, protocol := range connect2Protocols {
		o := newOrders(t)
		ending := make(chan connect.Code, 1)
		server := connect.NewServer()
		server.Register(unary("Place", func(ctx context.Context, _ *shop.Order) (*shop.Receipt, error) {
			err := o.debit(ctx)
			if code := <-ending; code != 0 {
				return nil, connect.NewError(code, "no such account")
			}
			return &shop.Receipt{}, err
		}))
		call := connect2Client(o, overHTTP(serveInTx(t, o, mount(server)), protocol))

		for n := int(connect.CodeUnauthenticated); n >= 0; n-- {
			ending <- connect.Code(n)
			got := call(t.Context(), "Place", "3f2b8c1e-7a4d-4e9b-b6a0-5c1d2e3f4a5b", tea)
			if committed := o.events(t) > 0; got.code != codes.Code(n) || committed != (n == 0) {
				t.Fatalf("%s, after the code %d: got %+v, and committed is %t", name, n, got, committed)
			}
		}
	}
}

func TestConnect2_PanicRollsBackAndFreesKey(t *testing.T) {
	t.Parallel()
	o, panics := newOrders(t), true
	place := unary("Place", func(ctx context.Context, _ *shop.Order) (*shop.Receipt, error) {
		err := o.debit(ctx)
		if panics {
			panic("nil map")
		}
		return &shop.Receipt{Id: 1}, err
	})
	recoverPanic := func(next connect.ServerFunc) connect.ServerFunc {
		return func(ctx context.Context, spec connect.Spec, stream connect.ServerStream) (err error) {
			defer func() {
				if recover() != nil {
					err = connect.NewError(connect.CodeInternal, "recovered")
				}
			}()
			return authenticateConnect2(next)(ctx, spec, stream)
		}
	}
	server, err := rpc.NewConnectServer(o.client, recoverPanic)
	check(t, err)
	server.Register(place)
	call := connect2Client(o, connectinprocess.New(server))

	if got := call(t.Context(), "Place", "k", tea); got.code != codes.Internal || o.events(t) != 0 {
		t.Errorf("got %+v and %d events, want INTERNAL and none", got, o.events(t))
	}
	panics = false
	if got := call(t.Context(), "Place", "k", tea); got.code != codes.OK || got.replayed || o.events(t) != 1 {
		t.Errorf("the retry: got %+v and %d events, want a first success", got, o.events(t))
	}
}

func TestConnect2_CommitsAfterTheClientHasCanceled(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	first, cancel := context.WithCancel(t.Context())
	defer cancel()

	place := unary("Place", func(ctx context.Context, _ *shop.Order) (*shop.Receipt, error) {
		cancel()
		return &shop.Receipt{Id: 1}, o.debit(ctx)
	})
	served := make(chan struct{}, 2)
	notify := func(next connect.ServerFunc) connect.ServerFunc {
		return func(ctx context.Context, spec connect.Spec, stream connect.ServerStream) error {
			defer func() { served <- struct{}{} }()
			return authenticateConnect2(next)(ctx, spec, stream)
		}
	}
	server, err := rpc.NewConnectServer(o.client, notify)
	check(t, err)
	server.Register(place)
	call := connect2Client(o, connectinprocess.New(server))

	call(first, "Place", "k", tea)
	<-served
	if got := call(t.Context(), "Place", "k", tea); !got.replayed || o.events(t) != 1 {
		t.Errorf("got %+v and %d events, want a replay of the one commit", got, o.events(t))
	}
}
