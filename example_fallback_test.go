package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// A payment moves to a second processor after a definite failure, and never while the first may
// have charged the card.
func Example_fallback() {
	ctx, client := context.Background(), newShop()
	first := troubledProcessor{}

	chargeAtSecond := func(_ context.Context, key string, order Order) (Charge, error) {
		fmt.Println("second processor charges; its key is new:", !first[key])
		return Charge{ID: "ch_2", Cents: order.Cents}, nil
	}
	markUnpaid := func(_ context.Context, _ Tx, order Order, _ *retryproof.Failure) error {
		fmt.Println(order.ID, "is unpaid")
		return nil
	}

	fallback, err := retryproof.Define(client, "pay-fallback", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   chargeAtSecond,
		Repeat: retryproof.Within(23 * time.Hour),
		Commit: markPaid,
		Abort:  markUnpaid,
	})
	check(err)

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   first.charge,
		Repeat: retryproof.Within(23 * time.Hour),
		Commit: markPaid,
		Abort: func(ctx context.Context, tx Tx, order Order, failure *retryproof.Failure) error {
			if failure == nil || failure.Code != "acquirer_unavailable" {
				return markUnpaid(ctx, tx, order, failure)
			}

			attempt, _ := retryproof.AttemptFromContext(ctx)
			scope := attempt.Scope
			scope.Parent = attempt.ID // the fallback's key is derived from this ID and its own name
			return fallback.Start(ctx, tx, scope, order)
		},
	})
	check(err)

	for _, id := range []string{"outage", "stolen-card", "lost-reply", "lost-failure", "lost-reply-then-outage"} {
		scope := retrytype.Scope{Caller: "ann", Key: retrytype.Key(id)}
		check(client.Transact(ctx, func(ctx context.Context, tx Tx) error {
			return pay.Start(ctx, tx, scope, Order{ID: id, Cents: 3000})
		}))
		runFor(client, 48*time.Hour)
	}

	unknown, err := pay.Unresolved(ctx, 10)
	check(err)
	for _, record := range unknown {
		fmt.Println(record.Input.ID, "is", record.State)
	}
	// Output:
	// second processor charges; its key is new: true
	// outage is paid
	// stolen-card is unpaid
	// first processor times out
	// lost-reply is paid
	// first processor times out
	// second processor charges; its key is new: true
	// lost-failure is paid
	// first processor times out
	// lost-reply-then-outage is UNKNOWN
}

// troubledProcessor has the fault that an order's ID names. It holds the keys that it has received.
type troubledProcessor map[string]bool

func (seen troubledProcessor) charge(_ context.Context, key string, order Order) (Charge, error) {
	repeated := seen[key]
	seen[key] = true
	recordedFailure := &retryproof.Failure{Code: "acquirer_unavailable", Reference: "ch_1"}

	switch {
	case order.ID == "outage":
		return Charge{}, recordedFailure
	case order.ID == "stolen-card":
		return Charge{}, &retryproof.Failure{Code: "card_declined", Reference: "ch_1"}
	case !repeated:
		fmt.Println("first processor times out")
		return Charge{}, errors.New("timeout")
	case order.ID == "lost-reply":
		return Charge{ID: "ch_1", Cents: order.Cents}, nil
	case order.ID == "lost-failure":
		return Charge{}, recordedFailure
	}

	// Without a Reference, this failure proves nothing about the call that timed out.
	return Charge{}, &retryproof.Failure{Code: "acquirer_unavailable"}
}
