package rpc_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	connect2 "connectrpc.com/connect/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/retryproof/retryproof"
	retryconnect "github.com/retryproof/retryproof/contrib/connect"
	retryconnect2 "github.com/retryproof/retryproof/contrib/connect2"
	retrygrpc "github.com/retryproof/retryproof/contrib/grpc"
	"github.com/retryproof/retryproof/examples/rpc/shop"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

var tea = &shop.Order{Item: "tea", Quantity: 2}

func TestDuplicate_IsReplayed(t *testing.T) {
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

func TestDo_FailureIsReplayed(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(context.Context, *shop.Order) error { return &retryproof.Failure{Message: "declined"} }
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

func TestTx_ErrorRollsBackAndFreesKey(t *testing.T) {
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

func TestTx_OversizedResponseIsNotRetryable(t *testing.T) {
	if testing.Short() {
		t.Skip("it encodes 17 MiB for each protocol; set -short=false")
	}

	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(_ context.Context, order *shop.Order) error {
			order.Item = strings.Repeat("x", 17<<20) // the receipt repeats it
			return nil
		}
		got := call(t.Context(), "Place", "k", tea)
		if got.code != codes.Internal || got.reason != "permanent" || got.waits || o.events(t) != 0 {
			t.Errorf("got %+v and %d events, want a permanent error and none", got, o.events(t))
		}
	})
}

func TestKey_ReusedOrMissingIsRejected(t *testing.T) {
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

func TestDuplicate_InProgressIsRetryable(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		for _, method := range []string{"Place", "Pay"} {
			var during result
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

func TestDo_SurvivesDisconnect(t *testing.T) {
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

func TestDo_PanicLeavesOutcomeUnknown(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(context.Context, *shop.Order) error {
			panic("in a method")
		}
		first := call(t.Context(), "Pay", "k", tea)
		again := call(t.Context(), "Pay", "k", tea)
		if first.code == codes.OK || again.code != codes.Unavailable || again.reason != "unknown" || !again.waits || o.runs.Load() != 1 {
			t.Errorf("got %+v, then %+v after %d runs; want unknown after one", first, again, o.runs.Load())
		}
	})
}

func TestStream_WithKeyIsRejected(t *testing.T) {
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

func TestCaller_IsTheUserNotTheToken(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		for _, want := range []struct {
			token    string
			code     codes.Code
			replayed bool
		}{
			{"ann-1", codes.OK, false},
			{"ann-2", codes.OK, true},
			{"bob-1", codes.OK, false},
			{"revoked", codes.Unauthenticated, false},
		} {
			o.token = want.token
			for _, method := range []string{"Place", "Pay"} {
				if got := call(t.Context(), method, "k", tea); got.code != want.code || got.replayed != want.replayed {
					t.Errorf("%s: got %+v, want %+v", method, got, want)
				}
			}
		}
	})
}

func TestTx_RerunStartsCleanAndReplayOmitsPrivateMetadata(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(_ context.Context, order *shop.Order) error {
			order.Item += "!"
			if o.runs.Load() == 1 {
				return retrytype.Reject(retrytype.CodeConflict, "serialization failure", nil)
			}
			return nil
		}

		for _, session := range []string{"secret", ""} {
			got := call(t.Context(), "Place", "k", tea)
			if got.receipt.GetItem() != "tea!" || got.region != "eu" || got.session != session || o.events(t) != 1 {
				t.Errorf("got %+v, want the result of one run with session %q", got, session)
			}
		}
	})
}

func TestDo_ProviderStatusDoesNotHideUnknownOutcome(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		o.work = func(context.Context, *shop.Order) error { return status.Error(codes.NotFound, "upstream") }
		if got := call(t.Context(), "Pay", "k", tea); got.code != codes.Unavailable || got.reason != "unknown" {
			t.Errorf("got %+v, want UNAVAILABLE with the reason unknown", got)
		}
	})
}

func TestConfig_RejectsMethodsThatCannotBeProtected(t *testing.T) {
	t.Parallel()
	for _, methods := range [][]string{nil, {service + "Missing"}, {service + "Watch"}, {"/shop.v2.Orders/"}} {
		if _, err := retrygrpc.Tx(newOrders(t).client, retrygrpc.Config{Caller: ann, Methods: methods}); err == nil {
			t.Errorf("Methods %q was accepted", methods)
		}
	}
}

func ann(context.Context) (string, error) { return "ann", nil }

func TestConfig_WholeServiceWithOptionalKey(t *testing.T) {
	t.Parallel()
	client := newOrders(t).client
	intercept, err := retrygrpc.Tx(client, retrygrpc.Config{Caller: ann, Methods: []string{service}, OptionalKey: true})
	check(t, err)

	transactions := 0
	handler := func(ctx context.Context, _ any) (any, error) {
		if _, ok := client.Tx(ctx); ok {
			transactions++
		}
		return &shop.Receipt{}, nil
	}
	for _, method := range []string{"Place", "Place", "Find"} {
		_, err := intercept(t.Context(), tea, &grpc.UnaryServerInfo{FullMethod: service + method}, handler)
		check(t, err)
	}
	if transactions != 2 {
		t.Errorf("got %d transactions, want one for each Place and none for Find", transactions)
	}
}

func TestOptionalKey_RecordOfACallWithoutAKeyExpires(t *testing.T) {
	t.Parallel()
	db := memory.New()
	client, err := retryproof.New(db, retryproof.Config{Service: "shop"})
	check(t, err)
	intercept, err := retrygrpc.Tx(client, retrygrpc.Config{Caller: ann, Methods: []string{service}, OptionalKey: true})
	check(t, err)

	place := func(context.Context, any) (any, error) { return &shop.Receipt{}, nil }
	withKey := metadata.NewIncomingContext(t.Context(), metadata.Pairs("idempotency-key", "K1"))
	for _, ctx := range []context.Context{t.Context(), withKey} {
		_, err := intercept(ctx, tea, &grpc.UnaryServerInfo{FullMethod: service + "Place"}, place)
		check(t, err)
	}

	_, err = store.Prune(t.Context(), db, time.Now().Add(31*24*time.Hour), retryproof.Tables(), nil)
	check(t, err)
	rows, err := db.List(t.Context(), store.List{Table: engine.RecordsTable(), Limit: 10})
	check(t, err)
	if len(rows) != 1 {
		t.Errorf("got %d records, want only that of the call with a key", len(rows))
	}
}

// methodStream names the RPC method of a context.
type methodStream struct {
	grpc.ServerTransportStream
	method string
}

func (s methodStream) Method() string { return s.method }

func TestScope_VoidInAnotherMethodFindsTheRequest(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		paid := call(t.Context(), "Pay", "k", tea)

		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("idempotency-key", "k"))
		scope, err := retrygrpc.Scope(grpc.NewContextWithServerTransportStream(ctx, methodStream{method: service + "Find"}), "ann")
		check(t, err)
		if id, _, err := o.Charge.Void(ctx, scope); err != nil || id != paid.receipt.GetId() {
			t.Errorf("got %d, %v, want the result of %+v", id, err, paid)
		}
	})
}

func TestTx_InnerErrorIsNotTheKeyState(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		inner := &retrytype.Error{Code: retrytype.CodeResultExpired, Outcome: retrytype.Done}
		o.work = func(ctx context.Context, _ *shop.Order) error {
			if _, ok := connect2.CallInfoForServerContext(ctx); ok {
				return retryconnect2.Error(inner)
			}
			if _, ok := connect.CallInfoForHandlerContext(ctx); ok {
				return retryconnect.Error(inner)
			}
			return retrygrpc.Error(inner)
		}
		if got := call(t.Context(), "Place", "k", tea); got.reason != "unavailable" || o.events(t) != 0 {
			t.Errorf("got %+v and %d events, want unavailable and none", got, o.events(t))
		}
	})
}

// A replica of an older release sees a new field as unknown.
func TestTx_RetryMatchesWhetherOrNotItsFieldsAreKnown(t *testing.T) {
	t.Parallel()
	o := newOrders(t)
	interceptor, err := retrygrpc.Tx(o.client, retrygrpc.Config{
		Caller:  func(context.Context) (string, error) { return "ann", nil },
		Methods: []string{service + "Place"},
	})
	check(t, err)

	send := func(order *shop.Order, as proto.Message) codes.Code {
		wire, err := proto.Marshal(order)
		check(t, errors.Join(err, proto.Unmarshal(wire, as)))
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("idempotency-key", "k"))
		_, err = interceptor(ctx, as, &grpc.UnaryServerInfo{FullMethod: service + "Place"}, func(context.Context, any) (any, error) {
			return &shop.Receipt{Id: o.runs.Add(1)}, nil
		})
		return status.Code(err)
	}

	// Release 1 has only field 1, under another name, and shop.Receipt knows neither field's type.
	for _, release := range []proto.Message{&wrapperspb.StringValue{}, &shop.Order{}, &shop.Receipt{}} {
		if code := send(tea, release); code != codes.OK || o.runs.Load() != 1 {
			t.Errorf("%T: got %v and %d runs, want OK and 1", release, code, o.runs.Load())
		}
	}
	if code := send(&shop.Order{Item: "tea", Quantity: 3}, &wrapperspb.StringValue{}); code != codes.FailedPrecondition {
		t.Errorf("another unknown value: got %v, want FailedPrecondition", code)
	}
}

func TestDo_ErrorOfPrepareIsCertain(t *testing.T) {
	each(t, func(t *testing.T, o *orders, call client) {
		got := call(t.Context(), "Pay", "k1", &shop.Order{Item: "saffron"})
		if got.code != codes.FailedPrecondition || got.waits || o.runs.Load() != 0 {
			t.Errorf("got %+v after %d calls, want FailedPrecondition and none", got, o.runs.Load())
		}
	})
}
