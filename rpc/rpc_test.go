package rpc_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/rpc"
	"github.com/retryproof/retryproof/rpc/connectkeys"
	"github.com/retryproof/retryproof/rpc/grpckeys"
	"github.com/retryproof/retryproof/rpc/internal/shop"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// orders is the service. Its errors are gRPC's.
type orders struct {
	shop.UnimplementedOrdersServer
	keys *idempotency.Keys[store.DB]
	db   *memory.Store
	runs atomic.Int64
	work func(context.Context, *shop.Order) error // before the receipt
}

func (o *orders) Place(ctx context.Context, r *shop.Order) (*shop.Receipt, error) {
	if err := o.keys.Publish(ctx, rpc.Tx[store.DB](ctx), retryproof.Event{Body: []byte(r.Item)}); err != nil {
		return nil, err
	}
	return o.Pay(ctx, r)
}

func (o *orders) Pay(ctx context.Context, r *shop.Order) (*shop.Receipt, error) {
	n := o.runs.Add(1)
	if o.work != nil {
		if err := o.work(ctx, r); err != nil {
			return nil, err
		}
	}
	return &shop.Receipt{Id: n, Item: r.Item}, nil
}

func (o *orders) Find(_ context.Context, r *shop.Order) (*shop.Receipt, error) {
	return &shop.Receipt{Item: r.Item}, nil
}

func (o *orders) Watch(r *shop.Order, s grpc.ServerStreamingServer[shop.Receipt]) error {
	return s.Send(&shop.Receipt{Item: r.Item})
}

// events is how many transactions have committed.
func (o *orders) events(t *testing.T) int {
	t.Helper()
	s, err := outbox.In(o.db).Stats(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return int(s.Waiting)
}

// heard is what a client has of a call.
type heard struct {
	receipt  *shop.Receipt
	code     codes.Code
	message  string
	reason   string // google.rpc.ErrorInfo
	waits    bool   // google.rpc.RetryInfo
	replayed bool
}

// client calls a method under a key, if there is one.
type client func(ctx context.Context, method, key string, order *shop.Order) heard

const service = "/shop.v1.Orders/"

func newOrders(t *testing.T) *orders {
	t.Helper()
	o := &orders{db: memory.New()}
	var err error
	o.keys, err = idempotency.New(o.db, idempotency.Config{Log: slog.New(slog.DiscardHandler),
		Caller: func(r *http.Request) (string, error) { return r.Header.Get("Authorization"), nil }})
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// each runs a test over gRPC and over Connect, with a server of its own on this machine.
func each(t *testing.T, test func(t *testing.T, o *orders, call client)) {
	t.Helper()
	t.Parallel()
	for name, serve := range map[string]func(*testing.T, *orders) client{
		"grpc": overGRPC, "connect": overConnect(), "connect, JSON": overConnect(connect.WithProtoJSON()),
		"connect, gRPC": overConnect(connect.WithGRPC()), "connect, gRPC-Web": overConnect(connect.WithGRPCWeb()),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOrders(t)
			test(t, o, serve(t, o))
		})
	}
}

// recovered is what every gRPC server should have first.
func recovered(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (_ any, err error) {
	defer func() {
		if recover() != nil {
			err = status.Error(codes.Internal, "a panic")
		}
	}()
	return next(ctx, request)
}

func dial(t *testing.T, o *orders) *grpc.ClientConn {
	t.Helper()
	server := grpc.NewServer(grpc.ChainUnaryInterceptor(recovered, grpckeys.Unary(o.keys, service+"Place")), grpc.ChainStreamInterceptor(grpckeys.Stream))
	shop.RegisterOrdersServer(server, o)
	healthpb.RegisterHealthServer(server, health.NewServer())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func overGRPC(t *testing.T, o *orders) client {
	conn := dial(t, o)
	return func(ctx context.Context, method, key string, order *shop.Order) heard {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "ann")
		if key != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
		}
		var header metadata.MD
		got := heard{receipt: &shop.Receipt{}}
		s := status.Convert(conn.Invoke(ctx, service+method, order, got.receipt, grpc.Header(&header)))
		got.code, got.message, got.replayed = s.Code(), s.Message(), slices.Equal(header.Get("idempotency-replayed"), []string{"true"})
		got.details(s.Details())
		return got
	}
}

func (h *heard) details(all []any) {
	for _, d := range all {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			h.reason = d.Reason
		case *errdetails.RetryInfo:
			h.waits = d.RetryDelay.AsDuration() > 0
		}
	}
}

// overConnect speaks one of the protocols that Connect's servers take.
func overConnect(options ...connect.ClientOption) func(*testing.T, *orders) client {
	return func(t *testing.T, o *orders) client { return connected(t, o, options) }
}

func connected(t *testing.T, o *orders, options []connect.ClientOption) client {
	mux := http.NewServeMux()
	keys := connect.WithInterceptors(connectkeys.Interceptor(o.keys, service+"Place"))
	for method, run := range map[string]func(context.Context, *shop.Order) (*shop.Receipt, error){"Place": o.Place, "Pay": o.Pay, "Find": o.Find} {
		mux.Handle(service+method, connect.NewUnaryHandler(service+method, func(ctx context.Context, r *connect.Request[shop.Order]) (*connect.Response[shop.Receipt], error) {
			receipt, err := run(ctx, r.Msg)
			if err != nil {
				return nil, connect.NewError(connect.Code(status.Code(err)), errors.New(status.Convert(err).Message()))
			}
			return connect.NewResponse(receipt), nil
		}, keys))
	}
	mux.Handle(service+"Watch", connect.NewServerStreamHandler(service+"Watch", func(_ context.Context, r *connect.Request[shop.Order], s *connect.ServerStream[shop.Receipt]) error {
		return s.Send(&shop.Receipt{Item: r.Msg.Item})
	}, keys))
	server := httptest.NewUnstartedServer(mux)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	return func(ctx context.Context, method, key string, order *shop.Order) heard {
		r := connect.NewRequest(order)
		r.Header().Set("Authorization", "ann")
		if key != "" {
			r.Header().Set("Idempotency-Key", key)
		}
		c := connect.NewClient[shop.Order, shop.Receipt](server.Client(), server.URL+service+method, options...)
		response, err := c.CallUnary(ctx, r)
		if err == nil {
			return heard{receipt: response.Msg, replayed: response.Header().Get("Idempotency-Replayed") == "true"}
		}
		got := heard{code: codes.Code(connect.CodeOf(err)), message: err.Error()}
		var e *connect.Error
		if errors.As(err, &e) {
			got.message, got.replayed = e.Message(), e.Meta().Get("Idempotency-Replayed") == "true"
			for _, d := range e.Details() {
				if value, err := d.Value(); err == nil {
					got.details([]any{value})
				}
			}
		}
		return got
	}
}
