package saga_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/saga"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

// airline has one seat: FREE, HELD or SOLD. HELD is a semantic lock that marks a booking as
// provisional for other readers.
type airline struct {
	seat, heldBy string
	sold         func()
}

func (a *airline) hold(_ context.Context, c saga.Call) ([]byte, error) {
	if a.seat != "FREE" && a.heldBy != c.Key {
		return nil, &retryproof.Failure{Code: "seat-taken", Message: "the seat is taken"}
	}
	a.seat, a.heldBy = "HELD", c.Key
	fmt.Println("  seat", a.seat)
	return nil, nil
}

func (a *airline) release(_ context.Context, c saga.Call) ([]byte, error) {
	if a.heldBy == c.OriginalKey {
		a.seat, a.heldBy = "FREE", ""
	}
	fmt.Println("  seat", a.seat)
	return nil, nil
}

func (a *airline) sell(context.Context, saga.Call) ([]byte, error) {
	a.seat = "SOLD"
	fmt.Println("  seat", a.seat)
	if a.sold != nil {
		a.sold()
	}
	return nil, nil
}

// bank honors idempotency keys. It either declines or loses its first response.
type bank struct {
	charges map[string]int64
	calls   int
	decline bool
}

func (b *bank) charge(_ context.Context, c saga.Call) ([]byte, error) {
	if b.decline {
		fmt.Println("  charge declined")
		return nil, &retryproof.Failure{Code: "card-declined", Message: "the card was declined"}
	}

	b.calls++
	b.charges[c.Key] = 3000
	if b.calls == 1 {
		fmt.Println("  charge: no response")
		return nil, errors.New("timeout")
	}

	fmt.Println("  charge succeeded")
	return nil, nil
}

func (b *bank) refund(_ context.Context, c saga.Call) ([]byte, error) {
	delete(b.charges, c.OriginalKey)
	fmt.Println("  charge voided")
	return nil, nil
}

// A booking reserves a seat and charges a card at two providers. A decline releases the seat; a
// lost response is retried with the same key.
func Example() {
	ctx := context.Background()
	c := clocktest.New(start)
	for _, decline := range []bool{true, false} {
		a, b := &airline{seat: "FREE"}, &bank{charges: map[string]int64{}, decline: decline}
		booking := saga.Definition{Name: "booking", Steps: []saga.Step{
			{Name: "seat", Action: a.hold, Cancel: a.release, CancelName: "release"},
			{Name: "charge", Action: b.charge, Cancel: b.refund, CancelName: "refund"},
			{Name: "ticket", Action: a.sell}, // cannot be rejected, so it needs no Cancel
		}}

		client, err := retryproof.New(memory.New(), retryproof.Config{Service: "bookings", Clock: c})
		if err != nil {
			log.Fatal(err)
		}
		runner, err := saga.New(client, saga.Config{}, booking)
		if err != nil {
			fmt.Println(err)
			return
		}

		rec, err := runner.Start(ctx, saga.Start{ID: "book_7", Name: "booking", Input: []byte(`{"seat":"12A"}`)})
		for err == nil && !rec.State.Final() {
			fmt.Println(rec.State)
			rec, err = runner.Advance(ctx, "book_7")
			c.Advance(5 * time.Second) // skip the backoff
		}
		fmt.Println(rec.State, "seat", a.seat, "charges", len(b.charges), err)
	}
	// Output:
	// RUNNING
	//   seat HELD
	//   charge declined
	//   charge voided
	//   seat FREE
	// COMPENSATED seat FREE charges 0 <nil>
	// RUNNING
	//   seat HELD
	//   charge: no response
	// RUNNING
	//   charge succeeded
	//   seat SOLD
	// COMPLETED seat SOLD charges 1 <nil>
}

// In a service, a request handler starts the saga and Client.Run runs it.
func ExampleRunner() {
	ctx, stop := context.WithCancel(context.Background())
	a, b := &airline{seat: "FREE", sold: stop}, &bank{charges: map[string]int64{}, calls: 1}
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "bookings"})
	if err != nil {
		log.Fatal(err)
	}

	booking := saga.Definition{Name: "booking", Steps: []saga.Step{
		{Name: "seat", Action: a.hold, Cancel: a.release},
		{Name: "charge", Action: b.charge, Cancel: b.refund, CancelName: "refund"},
		{Name: "ticket", Action: a.sell},
	}}

	page := func(_ context.Context, alarm saga.Alarm) { // notify an operator
		fmt.Println("needs attention:", alarm.Saga.ID, alarm.Cause)
	}

	runner, err := saga.New(client, saga.Config{Alert: page}, booking)
	if err != nil {
		fmt.Println(err)
		return
	}

	id := retrytype.ID("book_7") // must not contain ':'
	rec, err := runner.Start(ctx, saga.Start{ID: id, Name: "booking", Input: []byte(`{"seat":"12A"}`)})
	fmt.Println(rec.State, err)

	if err := client.Run(ctx); err != nil { // blocks until ctx is canceled
		log.Fatal(err)
	}

	last, err := runner.Read(context.Background(), id)
	fmt.Println(last.State, last.State.Final(), err)
	// Output:
	// RUNNING <nil>
	//   seat HELD
	//   charge succeeded
	//   seat SOLD
	// COMPLETED true <nil>
}
