// Package rpc shows idempotent methods on gRPC and Connect servers. Its tests exercise each adapter
// over every protocol that they support. The guide is
// https://github.com/retryproof/retryproof/blob/main/docs/library/grpc.md.
package rpc

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/grpc"

	"github.com/retryproof/retryproof"
	retryconnect "github.com/retryproof/retryproof/contrib/connect"
	retrygrpc "github.com/retryproof/retryproof/contrib/grpc"
	"github.com/retryproof/retryproof/examples/rpc/shop"
)

type userKey struct{}

// WithUser records the user whose credentials the authentication interceptor has verified.
func WithUser(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, userKey{}, id)
}

func userID(ctx context.Context) string {
	id, _ := ctx.Value(userKey{}).(string)
	return id
}

// NewGRPCServer returns a server that runs the Orders.Place RPC in a transaction, once per
// idempotency key. authenticate must call [WithUser].
func NewGRPCServer[Tx any](
	client *retryproof.Client[Tx], recoverPanics, authenticate grpc.UnaryServerInterceptor,
) (*grpc.Server, error) {
	idempotent, err := retrygrpc.Tx(client, retrygrpc.Config{
		Caller:        func(ctx context.Context) (string, error) { return userID(ctx), nil },
		Methods:       []string{shop.Orders_Place_FullMethodName},
		ReplayHeaders: []string{"order-region"},
	})
	if err != nil {
		return nil, err
	}

	server := grpc.NewServer(
		grpc.ChainUnaryInterceptor(recoverPanics, authenticate, idempotent),
		grpc.ChainStreamInterceptor(retrygrpc.RejectKeyedStreams),
	)
	return server, nil
}

// ConnectOption returns a handler option of connect-go v1 that runs the Orders.Place RPC in a transaction,
// once per idempotency key.
func ConnectOption[Tx any](client *retryproof.Client[Tx], authenticate connect.Interceptor) (connect.Option, error) {
	idempotent, err := retryconnect.Tx(client, retryconnect.Config{
		Caller:        func(ctx context.Context) (string, error) { return userID(ctx), nil },
		Methods:       []string{"/shop.v1.Orders/Place"},
		ReplayHeaders: []string{"Order-Region"},
	})
	if err != nil {
		return nil, err
	}
	return connect.WithInterceptors(authenticate, idempotent), nil
}

// Purchase is the input of a charge. It is a plain struct because inputs are stored as JSON.
type Purchase struct {
	Item     string
	Quantity int32
}

// Payments implements the Pay RPC, which charges through an external service.
type Payments[Tx any] struct {
	shop.UnimplementedOrdersServer

	// Charge charges for a purchase and returns the ID of the receipt.
	Charge *retryproof.Runner[Tx, Purchase, int64, int64]
}

// Pay handles the Pay RPC over gRPC. It charges for the order once per idempotency key.
func (p *Payments[Tx]) Pay(ctx context.Context, order *shop.Order) (*shop.Receipt, error) {
	purchase := Purchase{Item: order.GetItem(), Quantity: order.GetQuantity()}
	id, err := retrygrpc.Do(ctx, p.Charge, userID(ctx), purchase)
	if err != nil {
		return nil, err
	}
	return &shop.Receipt{Id: id, Item: purchase.Item}, nil
}

// PayConnect handles the Pay RPC with connect-go v1. It charges for the order once per idempotency key.
func (p *Payments[Tx]) PayConnect(ctx context.Context, order *shop.Order) (*shop.Receipt, error) {
	purchase := Purchase{Item: order.GetItem(), Quantity: order.GetQuantity()}
	id, err := retryconnect.Do(ctx, p.Charge, userID(ctx), purchase)
	if err != nil {
		return nil, err
	}
	return &shop.Receipt{Id: id, Item: purchase.Item}, nil
}
