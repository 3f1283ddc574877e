package sim

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
)

// A server that has charged a card and then stands still is the one that fences are for.
func TestAProcessMayStandStillAfterItsCallToTheProcessor(t *testing.T) {
	t.Parallel()
	w, _ := boot(t, Options{Seed: 1, Chaos: Chaos{Pause: 1, MaxPause: time.Minute}, NoWebhooks: true})
	w.faulty = true
	p, d := w.Enter("api-2")
	var back time.Duration
	w.Go(p, 0, func() {
		if _, err := d.PSP.Charge(background, psp.ChargeRequest{Key: "k1", Reference: "pay_1", Amount: 3000, Currency: "USD", Method: "pm_1"}); err != nil {
			t.Error(err)
		}
		back = w.Now()
	})
	w.Run(time.Hour)
	if got := w.Counts().Pauses; got != 1 || back == 0 {
		t.Errorf("got %d pauses and the answer after %v, want it after one pause", got, back)
	}
}
