package rpc_test

import (
	"context"
	"testing"

	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/rpc/internal/shop"
)

var tea = &shop.Order{Item: "tea", Quantity: 2}

func TestARepeatGetsTheFirstResponseAndRunsNothing(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		for _, method := range []string{"Place", "Pay"} {
			before := o.runs.Load()
			first, again := call(t.Context(), method, "k", tea), call(t.Context(), method, "k", tea)
			if first.code != codes.OK || first.replayed || again.code != codes.OK || !again.replayed || again.receipt.Id != first.receipt.Id || again.receipt.Item != "tea" {
				t.Errorf("%s: got %+v, then %+v", method, first, again)
			}
			if ran := o.runs.Load() - before; ran != 1 {
				t.Errorf("%s: ran %d times, want 1", method, ran)
			}
		}
		if n := o.events(t); n != 1 {
			t.Errorf("events: got %d, want the one of Place", n)
		}
	})
}

func TestARefusalIsReplayedAsItWas(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(context.Context, *shop.Order) error { return status.Error(codes.FailedPrecondition, "declined") }
		for _, replayed := range []bool{false, true} {
			if got := call(t.Context(), "Pay", "k", tea); got.code != codes.FailedPrecondition || got.message != "declined" || got.replayed != replayed {
				t.Errorf("got %+v, want declined, replayed %v", got, replayed)
			}
		}
		if n := o.runs.Load(); n != 1 {
			t.Errorf("ran %d times, want 1", n)
		}
	})
}

func TestAnErrorInATransactionRollsBackAndFreesTheKey(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(context.Context, *shop.Order) error { return status.Error(codes.FailedPrecondition, "sold out") }
		if got := call(t.Context(), "Place", "k", tea); got.code != codes.FailedPrecondition || got.message != "sold out" || o.events(t) != 0 {
			t.Errorf("got %+v and %d events, want sold out and none", got, o.events(t))
		}
		o.work = nil
		if got := call(t.Context(), "Place", "k", tea); got.code != codes.OK || got.replayed || o.events(t) != 1 {
			t.Errorf("then got %+v and %d events, want a first response and 1", got, o.events(t))
		}
	})
}

func TestWhatCannotBeARepeatIsRefused(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		call(t.Context(), "Pay", "k", tea)
		for _, c := range []struct {
			key    string
			order  *shop.Order
			code   codes.Code
			reason string
		}{
			{"k", &shop.Order{Item: "coffee"}, codes.FailedPrecondition, "key-reused"},
			{"", tea, codes.InvalidArgument, "key-missing"},
		} {
			if got := call(t.Context(), "Pay", c.key, c.order); got.code != c.code || got.reason != c.reason {
				t.Errorf("key %q, %v: got %+v, want %v %s", c.key, c.order, got, c.code, c.reason)
			}
		}
		if got := call(t.Context(), "Find", "", tea); got.code != codes.OK {
			t.Errorf("a method without side effects: got %+v, want no need for a key", got)
		}
		if n := o.runs.Load(); n != 1 {
			t.Errorf("ran %d times, want 1", n)
		}
	})
}

func TestARepeatWhileTheFirstRunsIsToldToComeAgain(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		for _, method := range []string{"Place", "Pay"} {
			var during heard
			o.work = func(ctx context.Context, r *shop.Order) error {
				during = call(context.WithoutCancel(t.Context()), method, "k", r)
				return nil
			}
			if got := call(t.Context(), method, "k", tea); got.code != codes.OK {
				t.Errorf("%s: got %+v, want a receipt", method, got)
			}
			if during.code != codes.Unavailable || during.reason != "in-progress" || !during.waits {
				t.Errorf("%s: meanwhile got %+v, want in-progress with a delay", method, during)
			}
		}
	})
}

func TestAClientThatGoesAwayStopsNothing(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		gone, hangUp := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		o.work = func(ctx context.Context, _ *shop.Order) error {
			hangUp()
			ended <- ctx.Err()
			return ctx.Err()
		}
		call(gone, "Pay", "k", tea)
		if err := <-ended; err != nil {
			t.Errorf("the method's context: %v", err)
		}
		got := call(t.Context(), "Pay", "k", tea)
		for got.reason == "in-progress" {
			got = call(t.Context(), "Pay", "k", tea)
		}
		if got.code != codes.OK || o.runs.Load() != 1 {
			t.Errorf("got %+v after %d runs, want the receipt of one", got, o.runs.Load())
		}
	})
}

func TestAPanicIsNotRunAgain(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(ctx context.Context, _ *shop.Order) error {
			effect.FromContext(ctx).MarkSideEffect()
			panic("in a method")
		}
		first := call(t.Context(), "Pay", "k", tea)
		again := call(t.Context(), "Pay", "k", tea)
		if first.code == codes.OK || again.code != codes.Unavailable || again.reason != "unknown" || !again.waits || o.runs.Load() != 1 {
			t.Errorf("got %+v, then %+v after %d runs; want unknown after one", first, again, o.runs.Load())
		}
	})
}

func TestAStreamWithAKeyIsRefusedWithAReason(t *testing.T) {
	t.Parallel()
	conn := dial(t, newOrders(t))
	for key, want := range map[string]codes.Code{"": codes.OK, "k": codes.Unimplemented} {
		ctx := t.Context()
		if key != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
		}
		stream, err := shop.NewOrdersClient(conn).Watch(ctx, tea)
		if err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != want {
			t.Errorf("key %q: got %v, want %v", key, err, want)
		}
	}
	if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil {
		t.Errorf("a health check: %v", err)
	}
}
