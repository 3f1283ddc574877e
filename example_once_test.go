package retryproof_test

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// A transaction commits once, however often its request is retried.
func Example_transaction() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}

	for range 2 {
		scope := retryproof.Scope{Endpoint: "place-order", Caller: "ann", Key: "k1"}
		id, err := retryproof.Once(ctx, client, scope, order, func(ctx context.Context, tx Tx) (string, error) {
			return order.ID, insertOrder(ctx, tx, order)
		})
		fmt.Println(id, err)
	}
	// Output:
	// inserting order-17
	// order-17 <nil>
	// order-17 <nil>
}

// A key belongs to its first input. With another input, nothing runs.
func ExampleOnce_keyReused() {
	ctx, client := context.Background(), newShop()
	scope := retryproof.Scope{Endpoint: "place-order", Caller: "ann", Key: "k1"}
	place := func(context.Context, Tx) (string, error) { return "order-17", nil }

	_, err := retryproof.Once(ctx, client, scope, Order{Cents: 3000}, place)
	check(err)

	_, err = retryproof.Once(ctx, client, scope, Order{Cents: 9000}, place)
	fmt.Println(retrytype.CodeOf(err))
	// Output: key-reused
}

func ExampleWithInfo() {
	ctx, client := context.Background(), newShop()
	scope := retryproof.Scope{Endpoint: "place-order", Caller: "ann", Key: "k1"}
	place := func(context.Context, Tx) (string, error) { return "order-17", nil }

	for range 2 {
		var info retryproof.Info
		_, err := retryproof.Once(ctx, client, scope, Order{Cents: 3000}, place, retryproof.WithInfo(&info))
		check(err)
		fmt.Println(info.State, "replayed:", info.Replayed)
	}
	// Output:
	// SUCCEEDED replayed: false
	// SUCCEEDED replayed: true
}

// Use Serializable if the function decides what to write from what it has read.
func ExampleWithIsolation() {
	ctx, client := context.Background(), newShop()
	scope := retryproof.Scope{Endpoint: "place-order", Caller: "ann", Key: "k1"}
	place := func(context.Context, Tx) (string, error) { return "order-17", nil }

	serializable := retryproof.WithIsolation(retryproof.Serializable)
	fmt.Println(retryproof.Once(ctx, client, scope, Order{Cents: 3000}, place, serializable))
	// Output: order-17 <nil>
}

type printObserver struct{}

func (printObserver) Observe(step retryproof.Observation) {
	fmt.Println(step.Component, step.Event) // increment a counter with these labels
}

func ExampleObserver() {
	config := retryproof.Config{Service: "shop", Observer: printObserver{}}
	client := newClient(config)
	scope := retryproof.Scope{Endpoint: "place-order", Caller: "ann", Key: "k1"}
	place := func(context.Context, Tx) (string, error) { return "order-17", nil }

	for range 2 {
		_, err := retryproof.Once(context.Background(), client, scope, Order{Cents: 3000}, place)
		check(err)
	}
	// Output:
	// once first
	// once replay
}

// The push follows the commit, although it is registered before the order is inserted.
func ExampleClient_AfterCommit() {
	ctx, client := context.Background(), newShop()
	push := func(text string) { fmt.Println("pushing:", text) }
	notify := func(ctx context.Context) error {
		return client.AfterCommit(ctx, func(context.Context) {
			push("order placed")
		})
	}

	err := client.Transact(ctx, func(ctx context.Context, tx Tx) error {
		if err := notify(ctx); err != nil {
			return err
		}
		return insertOrder(ctx, tx, Order{ID: "order-17"})
	})
	check(err)
	// Output:
	// inserting order-17
	// pushing: order placed
}
