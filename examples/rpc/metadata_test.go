package rpc_test

import (
	"context"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/retryproof/retryproof/examples/rpc/shop"
)

// grpc-go lets a method set metadata from several goroutines, even from one that outlives it.
func TestTx_MetadataMayBeSetConcurrently(t *testing.T) {
	t.Parallel()
	const goroutines, values = 4, 2000
	setMetadata := func(ctx context.Context, name string) {
		for range values {
			_ = grpc.SetHeader(ctx, metadata.Pairs(name, "1"))
			_ = grpc.SetTrailer(ctx, metadata.Pairs(name, "1"))
		}
	}

	var late sync.WaitGroup
	defer late.Wait()

	o := newOrders(t)
	o.work = func(ctx context.Context, _ *shop.Order) error {
		var awaited sync.WaitGroup
		for range goroutines {
			awaited.Go(func() { setMetadata(ctx, "awaited") })
		}
		awaited.Wait()

		late.Go(func() { setMetadata(ctx, "late") })
		return nil
	}

	var header, trailer metadata.MD
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", o.token, "idempotency-key", "k")
	check(t, dial(t, o).Invoke(ctx, service+"Place", tea, &shop.Receipt{}, grpc.Header(&header), grpc.Trailer(&trailer)))

	for _, got := range []metadata.MD{header, trailer} {
		if n := len(got.Get("awaited")); n != goroutines*values {
			t.Errorf("got %d values, want %d", n, goroutines*values)
		}
	}
}
