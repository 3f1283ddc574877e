package emulator_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

type payloads []string

func (p *payloads) Deliver(_ context.Context, payload []byte, _ string) error {
	*p = append(*p, string(payload))
	return nil
}

// Webhooks quote the request's idempotency key, and stripe-go invents a random one for a cancellation.
func TestClient_SameCallsGiveSameWebhooks(t *testing.T) {
	t.Parallel()
	run := func() (got payloads) {
		ctx, clock := t.Context(), clocktest.New(time.Unix(1_700_000_000, 0))
		core, err := emulator.New(ctx, emulator.Config{Clock: clock, Deliverer: &got})
		if err != nil {
			t.Fatal(err)
		}

		client := core.Client()
		charge, err := client.Charge(ctx, psp.ChargeRequest{
			Key: "k", Reference: "pay_7", Amount: 3000, Currency: "USD", Method: "pm_card_authenticationRequired",
		})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := client.Cancel(ctx, charge.ID, psp.Requested); err != nil {
			t.Fatal(err)
		}
		if _, err := core.RunOnce(ctx); err != nil {
			t.Fatal(err)
		}
		return got
	}

	if first, second := run(), run(); len(first) == 0 || !slices.Equal(first, second) {
		t.Errorf("got %v, then %v", first, second)
	}
}
