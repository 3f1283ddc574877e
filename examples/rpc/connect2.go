package rpc

import (
	"context"

	"connectrpc.com/connect/v2"

	"github.com/retryproof/retryproof"
	retryconnect "github.com/retryproof/retryproof/contrib/connect2"
	"github.com/retryproof/retryproof/examples/rpc/shop"
)

// NewConnectServer returns a server of connect-go v2 that runs the Orders.Place RPC in a transaction,
// once per idempotency key. authenticate must call [WithUser].
func NewConnectServer[Tx any](client *retryproof.Client[Tx], authenticate connect.ServerInterceptor) (*connect.Server, error) {
	idempotent, err := retryconnect.Tx(client, retryconnect.Config{
		Caller:        func(ctx context.Context) (string, error) { return userID(ctx), nil },
		Methods:       []string{"/shop.v1.Orders/Place"},
		ReplayHeaders: []string{"Order-Region"},
	})
	if err != nil {
		return nil, err
	}
	return connect.NewServer(authenticate, idempotent), nil
}

// PayConnect2 handles the Pay RPC with connect-go v2. It charges for the order once per idempotency key.
func (p *Payments[Tx]) PayConnect2(ctx context.Context, order *shop.Order) (*shop.Receipt, error) {
	purchase := Purchase{Item: order.GetItem(), Quantity: order.GetQuantity()}
	id, err := retryconnect.Do(ctx, p.Charge, userID(ctx), purchase)
	if err != nil {
		return nil, err
	}
	return &shop.Receipt{Id: id, Item: purchase.Item}, nil
}
