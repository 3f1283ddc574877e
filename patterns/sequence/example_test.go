package sequence_test

import (
	"context"
	"fmt"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/store/memory"
)

// A user likes a post and then unlikes it. A delayed duplicate of the first request arrives last.
func Example() {
	ctx := context.Background()
	store := sequence.In(memory.New())
	phone := sequence.CounterID{Stream: "likes", Caller: "u1", Device: "D1"}
	send := func(n int64, state string) {
		r, err := store.Apply(ctx, sequence.Write{
			CounterID: phone,
			Subject:   "post 7",
			Version:   n,
			Action:    fmt.Sprint("act_", n),
			Value:     []byte(state),
		})
		fmt.Printf("%d %s: %v, now %s %v\n", n, state, r.Status, r.Mark.Value, err)
	}

	send(41, "liked")
	send(42, "unliked")
	send(41, "liked")
	// Output:
	// 41 liked: applied, now liked <nil>
	// 42 unliked: applied, now unliked <nil>
	// 41 liked: stale, now unliked <nil>
}

// A device numbers its actions, so a delayed duplicate of the first does not undo the second.
func ExampleCounter() {
	ctx := context.Background()

	marks := sequence.In(memory.New()) // or sqlite, postgres
	phone := sequence.CounterID{Stream: "likes", Caller: "u1", Device: "D1"}
	counter, _ := sequence.NewCounter(&sequence.MemoryJournal{}, phone) // OpenFileJournal(dir) on a device
	var sent []sequence.Write
	for _, state := range []string{"liked", "unliked"} {
		n, _ := counter.Next(ctx) // once per action; store it with the idempotency key
		sent = append(sent, sequence.Write{
			CounterID: phone,
			Subject:   "post 7",
			Version:   n,
			Action:    fmt.Sprint("act_", n),
			Value:     []byte(state),
			Now:       clock.System().Now(),
		})
	}

	for _, w := range append(sent, sent[0]) { // a duplicate of the first arrives last
		r, err := marks.Apply(ctx, w)
		fmt.Println(r.Status, string(r.Mark.Value), err)
	}

	last, _ := marks.Last(ctx, phone) // nil if the device has no accepted action
	fmt.Println(last.Version, last.Action)
	// Output:
	// applied liked <nil>
	// applied unliked <nil>
	// stale unliked <nil>
	// 2 act_2
}

// A reinstalled app has lost its journal. It fetches its last action and restores its counter
// before accepting user input.
func ExampleCounter_Restore() {
	ctx := context.Background()
	store := sequence.In(memory.New())
	line := sequence.CounterID{Stream: "orders", Caller: "u1", Device: "D1"}
	order := func(c *sequence.Counter, what string) {
		n, _ := c.Next(ctx)
		r, _ := store.Apply(ctx, sequence.Write{
			CounterID: line,
			Version:   n,
			Action:    "order_" + what,
			Value:     []byte("accepted " + what),
		})
		fmt.Println(n, r.Status, string(r.Mark.Value))
	}

	before, _ := sequence.NewCounter(&sequence.MemoryJournal{}, line)
	order(before, "A")
	order(before, "B")

	after, _ := sequence.NewCounter(&sequence.MemoryJournal{}, line) // empty
	last, _ := store.Last(ctx, line)
	fmt.Println("your last order:", last.Action, string(last.Value))
	_ = after.Restore(ctx, last.Version)
	order(after, "C")
	// Output:
	// 1 applied accepted A
	// 2 applied accepted B
	// your last order: order_B accepted B
	// 3 applied accepted C
}
