package rpc_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"
	connect2 "connectrpc.com/connect/v2"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/examples/rpc"
	"github.com/retryproof/retryproof/examples/rpc/shop"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const service = "/shop.v1.Orders/"

// users maps valid tokens to user IDs.
var users = map[string]string{"ann-1": "ann", "ann-2": "ann", "bob-1": "bob"}

type orders struct {
	rpc.Payments[store.DB]
	client *retryproof.Client[store.DB]
	runs   atomic.Int64
	work   func(context.Context, *shop.Order) error // runs in Place and in the external call of Pay
	token  string                                   // what the client sends
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newOrders(t *testing.T) *orders {
	t.Helper()
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)})
	check(t, err)

	o := &orders{client: client, token: "ann-1"}
	o.Charge, err = retryproof.Define(client, "charge", retryproof.Operation[store.DB, rpc.Purchase, int64, int64]{
		Repeat: retryproof.Never(),
		Prepare: func(_ context.Context, _ store.DB, in rpc.Purchase) error {
			if in.Item == "saffron" {
				return errors.New("sold out")
			}
			return nil
		},
		Call: func(ctx context.Context, _ string, in rpc.Purchase) (int64, error) {
			return o.run(ctx, &shop.Order{Item: in.Item, Quantity: in.Quantity})
		},
	})
	check(t, err)
	return o
}

func (o *orders) run(ctx context.Context, order *shop.Order) (int64, error) {
	n := o.runs.Add(1)
	if o.work == nil {
		return n, nil
	}
	return n, o.work(ctx, order)
}

func (o *orders) Place(ctx context.Context, order *shop.Order) (*shop.Receipt, error) {
	tx, _ := o.client.Tx(ctx)
	publishErr := o.client.Publish(ctx, tx, retryproof.Event{Body: []byte(order.Item)})
	id, err := o.run(ctx, order)

	if call, ok := connect2.CallInfoForServerContext(ctx); ok {
		call.ResponseHeader().Add("Order-Region", "eu")
		call.ResponseHeader().Add("Session", "secret")
		if s, ok := status.FromError(err); ok && err != nil {
			err = connect2.NewError(connect2.Code(s.Code()), s.Message())
		}
	} else if call, ok := connect.CallInfoForHandlerContext(ctx); ok {
		call.ResponseHeader().Add("Order-Region", "eu")
		call.ResponseHeader().Add("Session", "secret")
		if s, ok := status.FromError(err); ok && err != nil {
			err = connect.NewError(connect.Code(s.Code()), errors.New(s.Message()))
		}
	} else {
		err = cmp.Or(err, grpc.SendHeader(ctx, metadata.Pairs("order-region", "eu", "session", "secret")))
	}
	return &shop.Receipt{Id: id, Item: order.Item}, cmp.Or(publishErr, err)
}

func (o *orders) Find(_ context.Context, order *shop.Order) (*shop.Receipt, error) {
	return &shop.Receipt{Item: order.Item}, nil
}

func (o *orders) Watch(order *shop.Order, s grpc.ServerStreamingServer[shop.Receipt]) error {
	return s.Send(&shop.Receipt{Item: order.Item})
}

// events returns the number of committed outbox events.
func (o *orders) events(t *testing.T) int {
	t.Helper()
	stats, err := admin.New(o.client).Stats(t.Context())
	check(t, err)
	return int(stats.OutboxEvents)
}

// result is what a client receives.
type result struct {
	receipt         *shop.Receipt
	code            codes.Code
	message         string
	reason          string // from google.rpc.ErrorInfo
	waits           bool   // google.rpc.RetryInfo has a delay
	replayed        bool
	region, session string
}

func (r *result) readHeader(values func(string) []string) {
	r.replayed = len(values("idempotency-replayed")) > 0
	r.region = strings.Join(values("order-region"), ",")
	r.session = strings.Join(values("session"), ",")
}

func (r *result) readDetail(detail any) {
	switch d := detail.(type) {
	case *errdetails.ErrorInfo:
		r.reason = d.Reason
	case *errdetails.RetryInfo:
		r.waits = d.RetryDelay.AsDuration() > 0
	}
}

// client calls a method. An empty key is omitted.
type client func(ctx context.Context, method, key string, order *shop.Order) result

// each runs test against a new server for every protocol.
func each(t *testing.T, test func(t *testing.T, o *orders, call client)) {
	t.Helper()
	t.Parallel()
	t.Run("grpc", func(t *testing.T) {
		t.Parallel()
		o := newOrders(t)
		test(t, o, overGRPC(t, o))
	})

	for name, option := range map[string]connect.ClientOption{
		"proto":    connect.WithClientOptions(),
		"json":     connect.WithProtoJSON(),
		"grpc":     connect.WithGRPC(),
		"grpc-web": connect.WithGRPCWeb(),
	} {
		t.Run("connect/"+name, func(t *testing.T) {
			t.Parallel()
			o := newOrders(t)
			test(t, o, overConnect(t, o, option))
		})
	}

	for name, option := range connect2Protocols {
		t.Run("connect2/"+name, func(t *testing.T) {
			t.Parallel()
			o := newOrders(t)
			test(t, o, overConnect2(t, o, option))
		})
	}
}

func recoverPanics(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (_ any, err error) {
	defer func() {
		if recover() != nil {
			err = status.Error(codes.Internal, "panic")
		}
	}()
	return next(ctx, in)
}

func authenticateGRPC(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	token := strings.Join(metadata.ValueFromIncomingContext(ctx, "authorization"), "")
	return next(rpc.WithUser(ctx, users[token]), in)
}

func authenticateConnect(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, in connect.AnyRequest) (connect.AnyResponse, error) {
		return next(rpc.WithUser(ctx, users[in.Header().Get("Authorization")]), in)
	}
}

func dial(t *testing.T, o *orders) *grpc.ClientConn {
	t.Helper()
	server, err := rpc.NewGRPCServer(o.client, recoverPanics, authenticateGRPC)
	check(t, err)
	shop.RegisterOrdersServer(server, o)
	healthpb.RegisterHealthServer(server, health.NewServer())

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)

	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func overGRPC(t *testing.T, o *orders) client {
	t.Helper()
	conn := dial(t, o)

	return func(ctx context.Context, method, key string, order *shop.Order) result {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", o.token)
		if key != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
		}

		var header metadata.MD
		receipt := &shop.Receipt{}
		s := status.Convert(conn.Invoke(ctx, service+method, order, receipt, grpc.Header(&header)))

		got := result{receipt: receipt, code: s.Code(), message: s.Message()}
		got.readHeader(header.Get)
		for _, detail := range s.Details() {
			got.readDetail(detail)
		}
		return got
	}
}

// serve starts an HTTP/2 server, which gRPC needs.
func serve(t *testing.T, handler http.Handler) *httptest.Server {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	return server
}

func overConnect(t *testing.T, o *orders, protocol connect.ClientOption) client {
	t.Helper()
	option, err := rpc.ConnectOption(o.client, connect.UnaryInterceptorFunc(authenticateConnect))
	check(t, err)

	mux := http.NewServeMux()
	mux.Handle(service+"Place", connect.NewUnaryHandlerSimple(service+"Place", o.Place, option))
	mux.Handle(service+"Pay", connect.NewUnaryHandlerSimple(service+"Pay", o.PayConnect, option))
	mux.Handle(service+"Find", connect.NewUnaryHandlerSimple(service+"Find", o.Find, option))

	server := serve(t, mux)

	return func(ctx context.Context, method, key string, order *shop.Order) result {
		request := connect.NewRequest(order)
		request.Header().Set("Authorization", o.token)
		if key != "" {
			request.Header().Set("Idempotency-Key", key)
		}

		c := connect.NewClient[shop.Order, shop.Receipt](server.Client(), server.URL+service+method, protocol)
		response, err := c.CallUnary(ctx, request)
		failure, failed := errors.AsType[*connect.Error](err)
		if !failed {
			got := result{receipt: response.Msg}
			got.readHeader(response.Header().Values)
			return got
		}

		got := result{code: codes.Code(failure.Code()), message: failure.Message()}
		got.readHeader(failure.Meta().Values)
		for _, detail := range failure.Details() {
			value, _ := detail.Value()
			got.readDetail(value)
		}
		return got
	}
}
