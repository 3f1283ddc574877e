package retryproof_test

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/store"
)

func createInvoices(_ context.Context, _ store.DB, day string) error {
	fmt.Println("invoices for", day)
	return nil
}

// Nothing runs for two nights. The job then catches up, once for each.
func ExampleClient_Every() {
	clock := clocktest.New(time.Date(2026, time.March, 1, 12, 0, 0, 0, time.UTC))
	client := newClient(retryproof.Config{Service: "billing", Clock: clock})

	err := client.Every("invoices", retryproof.Daily(2, 30, time.UTC),
		func(ctx context.Context, tx store.DB, due time.Time) error {
			return createInvoices(ctx, tx, due.Format(time.DateOnly))
		})
	check(err)

	// A service calls client.Run instead of this loop.
	clock.Advance(48 * time.Hour)
	for range 5 {
		for _, task := range client.Tasks() {
			_, err := task.RunOnce(context.Background())
			check(err)
		}
	}
	// Output:
	// invoices for 2026-03-02
	// invoices for 2026-03-03
}
