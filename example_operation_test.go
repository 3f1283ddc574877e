package retryproof_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/retrytype"
)

// A card is charged while the caller waits. The retry gets the stored result.
func Example_callNow() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   chargeCard,                        // runs outside any transaction
		Repeat: retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours; others differ
		Commit: markPaid,                          // your writes commit with the result
	})
	check(err)

	for range 2 {
		scope := retryproof.Scope{Caller: "ann", Key: "k1"}
		receipt, err := pay.Do(ctx, scope, order)
		fmt.Println(receipt, err)
	}
	// Output:
	// charging 3000
	// order-17 is paid
	// receipt for ch_1 <nil>
	// receipt for ch_1 <nil>
}

// The first response is lost. Recovery repeats the call, and the provider recognizes its key.
func ExampleWithin() {
	ctx, client := context.Background(), newShop()
	charges := map[string]Charge{} // the provider's records

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call: func(_ context.Context, key string, order Order) (Charge, error) {
			if charge, seen := charges[key]; seen {
				return charge, nil
			}
			charges[key] = Charge{ID: "ch_1", Cents: order.Cents}
			return Charge{}, errors.New("timeout")
		},
		Repeat: retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Commit: markPaid,
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, Order{ID: "order-17", Cents: 3000})
	fmt.Println(retrytype.CodeOf(err))

	runFor(client, time.Minute)
	fmt.Println("charges:", len(charges))
	// Output:
	// unknown
	// order-17 is paid
	// charges: 1
}

// A provider that does not deduplicate is searched instead of being called again.
// Give it its own HTTP client, which sends each request once; see the examples of Never.
func ExampleOperation_lookup() {
	ctx, client := context.Background(), newShop()
	searchCharges := func(context.Context, string) ([]Charge, error) {
		return []Charge{{ID: "ch_1", Cents: 3000}}, nil
	}

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   chargeAndTimeOut,
		Repeat: retryproof.Never(),
		Lookup: func(ctx context.Context, key string, _ Order) (Charge, error) {
			charges, err := searchCharges(ctx, key)
			if err != nil {
				return Charge{}, err
			}
			if len(charges) == 0 {
				return Charge{}, retryproof.ErrNotAtProvider
			}
			if len(charges) > 1 {
				detail := fmt.Sprintf("the order was charged %d times", len(charges))
				return Charge{}, &retryproof.MismatchError{Reference: charges[1].ID, Detail: detail}
			}
			return charges[0], nil
		},
		SearchLag: time.Minute, // a call that is not visible by then will never take effect
		Reference: func(charge Charge) string { return charge.ID },
		Commit:    markPaid,
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, Order{ID: "order-17", Cents: 3000})
	fmt.Println(retrytype.CodeOf(err))

	runFor(client, time.Minute)
	// Output:
	// charging 3000
	// unknown
	// order-17 is paid
}

// The charge succeeds, but its reply is lost. Recovery finds it, and makes no second call.
// Give the provider its own HTTP client, which sends each request once; see the examples of Never.
func Example_lostReply() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}
	chargeCard := chargeAndTimeOut
	chargeID := func(charge Charge) string { return charge.ID }
	findCharge := func(context.Context, string, Order) (Charge, error) {
		return Charge{ID: "ch_1", Cents: 3000}, nil
	}

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call:      chargeCard,         // runs outside any transaction
		Repeat:    retryproof.Never(), // this provider has no idempotency keys,
		Lookup:    findCharge,         // but it can be searched,
		SearchLag: time.Minute,        // and shows every charge within a minute
		Reference: chargeID,           // a second charge would have another ID
		Commit:    markPaid,           // your writes commit with the result
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, order)
	fmt.Println(retrytype.CodeOf(err))

	runFor(client, time.Minute) // a service calls client.Run instead

	receipt, err := pay.Do(ctx, scope, order) // a retry with this caller and key gets the same receipt
	fmt.Println(receipt, err)
	// Output:
	// charging 3000
	// unknown
	// order-17 is paid
	// receipt for ch_1 <nil>
}

// A decline is final. The retry gets it without another call.
func ExampleFailure() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}
	scope := retryproof.Scope{Caller: "ann", Key: "k1"}

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call: func(context.Context, string, Order) (Charge, error) {
			fmt.Println("calling the provider")
			return Charge{}, &retryproof.Failure{
				Code:      "card_declined",
				Message:   "the card was declined",
				Reference: "ch_1", // the provider's ID for the declined charge
			}
		},
		Repeat: retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Commit: markPaid,
	})
	check(err)

	for range 2 {
		_, err := pay.Do(ctx, scope, order)
		if failure, declined := errors.AsType[*retryproof.Failure](err); declined {
			fmt.Println(failure.Code)
		}
	}
	// Output:
	// calling the provider
	// card_declined
	// card_declined
}

// The provider did nothing, so the key is free for another attempt.
func ExampleNoEffect() {
	ctx, client := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}
	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	inMaintenance := true

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call: func(ctx context.Context, key string, order Order) (Charge, error) {
			if inMaintenance {
				return Charge{}, retryproof.NoEffect(errors.New("closed for maintenance"))
			}
			return chargeCard(ctx, key, order)
		},
		Repeat:    retryproof.Never(),
		SendsOnce: true, // neither Call nor its SDK has a retry loop
		Commit:    markPaid,
	})
	check(err)

	_, err = pay.Do(ctx, scope, order)
	fmt.Println(retrytype.OutcomeOf(err))

	inMaintenance = false
	fmt.Println(pay.Do(ctx, scope, order))
	// Output:
	// not done
	// charging 3000
	// order-17 is paid
	// receipt for ch_1 <nil>
}

// Prepare reserves stock before the call, and Abort releases it after a decline.
func ExampleOperation_prepare() {
	ctx, client := context.Background(), newShop()
	reserveStock := func(_ context.Context, _ Tx, order Order) error {
		fmt.Println("reserving stock for", order.ID)
		return nil
	}
	releaseStock := func(_ context.Context, _ Tx, order Order, _ *retryproof.Failure) error {
		fmt.Println("releasing stock for", order.ID)
		return nil
	}
	chargeCard := func(context.Context, string, Order) (Charge, error) {
		return Charge{}, &retryproof.Failure{Code: "card_declined", Reference: "ch_1"}
	}

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Prepare: reserveStock, // commits with the input, before the call
		Call:    chargeCard,
		Repeat:  retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Commit:  markPaid,                          // after a success
		Abort:   releaseStock,                      // after any other end
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, Order{ID: "order-17", Cents: 3000})
	fmt.Println(retrytype.CodeOf(err))
	// Output:
	// reserving stock for order-17
	// releasing stock for order-17
	// failed
}

// The provider's webhook finishes an operation whose response was lost.
func ExampleRunner_Report() {
	ctx, client := context.Background(), newShop()
	var reference string // the provider sends it back in its webhook

	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call: func(ctx context.Context, key string, order Order) (Charge, error) {
			reference = key
			return chargeAndTimeOut(ctx, key, order)
		},
		Repeat: retryproof.Never(),
		Commit: markPaid,
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, Order{ID: "order-17", Cents: 3000})
	fmt.Println(retrytype.CodeOf(err))

	for _, reference := range []string{reference, reference, "from the dashboard"} {
		result, err := pay.Report(ctx, retryproof.ID(reference), retryproof.Report[Charge]{
			Source:  "webhook",
			EventID: "evt_1",
			Reply:   Charge{ID: "ch_1", Cents: 3000},
		})
		if retrytype.CodeOf(err) == retrytype.CodeNotFound {
			fmt.Println("not our payment") // log and acknowledge the webhook
			continue
		}
		fmt.Println(result, err)
	}
	// Output:
	// charging 3000
	// unknown
	// order-17 is paid
	// applied <nil>
	// duplicate <nil>
	// not our payment
}

// Without a Lookup, an unknown outcome waits until an operator resolves it.
func ExampleNever() {
	ctx, client := context.Background(), newShop()
	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   chargeAndTimeOut,
		Repeat: retryproof.Never(),
		Commit: markPaid,
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "k1"}
	_, err = pay.Do(ctx, scope, Order{ID: "order-17", Cents: 3000})
	fmt.Println(retrytype.CodeOf(err))
	runFor(client, time.Hour) // makes no second call

	records, err := pay.Unresolved(ctx, 10)
	check(err)
	record := records[0]

	err = pay.Resolve(ctx, record.ID, retryproof.Resolution[Charge]{
		State:  retryproof.StateSucceeded,
		Reply:  Charge{ID: "ch_1", Cents: 3000},
		Actor:  "olga",
		Reason: "the provider's dashboard shows the charge",
	})
	check(err)
	// Output:
	// charging 3000
	// unknown
	// order-17 is paid
}

// A retry reaches a release in which the operation has another name, and charges nothing.
func ExampleOperation_renamedFrom() {
	ctx, previous := context.Background(), newShop()
	order := Order{ID: "order-17", Cents: 3000}
	scope := retryproof.Scope{Caller: "ann", Key: "k1"}

	charge, err := retryproof.Define(previous, "charge", retryproof.Operation[Tx, Order, Charge, string]{
		Call:   chargeCard,
		Repeat: retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Commit: markPaid,
	})
	check(err)
	fmt.Println(charge.Do(ctx, scope, order))

	client, err := retryproof.New(previous.DB(), extend.Config(previous))
	check(err)
	pay, err := retryproof.Define(client, "pay", retryproof.Operation[Tx, Order, Charge, string]{
		RenamedFrom: "charge",
		Call:        chargeCard,
		Repeat:      retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
		Commit:      markPaid,
	})
	check(err)
	fmt.Println(pay.Do(ctx, scope, order))
	// Output:
	// charging 3000
	// order-17 is paid
	// receipt for ch_1 <nil>
	// receipt for ch_1 <nil>
}

// A tombstone stops retries after the record has expired. Once it is deleted too, the key counts as
// unused. That suits an email, but never a payment.
func ExampleOperation_tombstoneRetention() {
	const day = 24 * time.Hour
	ctx, client := context.Background(), newShop()
	email, err := retryproof.Define(client, "email", retryproof.Operation[Tx, Email, struct{}, struct{}]{
		Call: func(ctx context.Context, _ string, email Email) (struct{}, error) {
			return struct{}{}, sendEmail(ctx, email)
		},
		Repeat:             retryproof.UpTo(2),
		TombstoneRetention: 30 * day, // after the 90 days of Config.Retention.Operations
	})
	check(err)

	scope := retryproof.Scope{Caller: "ann", Key: "welcome"}
	welcome := Email{To: "ann@example.com", Text: "Welcome"}
	_, err = email.Do(ctx, scope, welcome)
	check(err)

	runFor(client, 100*day)
	_, err = email.Do(ctx, scope, welcome)
	fmt.Println("day 100:", retrytype.CodeOf(err))

	runFor(client, 50*day)
	_, err = email.Do(ctx, scope, welcome)
	fmt.Println("day 150:", err)
	// Output:
	// to ann@example.com: Welcome
	// day 100: result-expired
	// to ann@example.com: Welcome
	// day 150: <nil>
}

// Some providers accept only a UUID as their idempotency key.
func ExampleOperation_keyFormat() {
	ctx, client := context.Background(), newShop()
	charge, err := retryproof.Define(client, "charge", retryproof.Operation[Tx, Order, Charge, Charge]{
		Call: func(ctx context.Context, key string, order Order) (Charge, error) {
			fmt.Println("the key has", len(key), "characters")
			return chargeCard(ctx, key, order)
		},
		KeyFormat: retrytype.KeyUUID,
		Repeat:    retryproof.Within(23 * time.Hour), // Stripe keeps keys for 24 hours
	})
	check(err)

	_, err = charge.Do(ctx, retryproof.Scope{Caller: "ann", Key: "k1"}, Order{Cents: 3000})
	check(err)
	// Output:
	// the key has 36 characters
	// charging 3000
}
