package emulator_test

import (
	"encoding/json"
	"net/url"
	"testing"

	"github.com/retryproof/retryproof/payments/psp/emulator"
)

func TestIntent_ErrorOnRequiresActionNeedsPaymentMethodTypes(t *testing.T) {
	t.Parallel()
	const flag = "error_on_requires_action"

	for name, tt := range map[string]struct {
		params          []string
		status, charges int
	}{
		"no types":          {nil, 400, 0},
		"automatic methods": {[]string{"automatic_payment_methods[enabled]", "true"}, 400, 0},
		"explicit types":    {[]string{"payment_method_types[0]", "card"}, 200, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)

			create := charge("one-step", tt.params...)
			create.Form.Set(flag, "true")
			if got := w.do(create); got.Status != tt.status {
				t.Errorf("create: got %d %s, want %d", got.Status, got.Body, tt.status)
			}

			create = charge("two-step", tt.params...)
			create.Form.Del("confirm")
			var intent struct{ ID string }
			if err := json.Unmarshal(w.do(create).Body, &intent); err != nil {
				t.Fatal(err)
			}
			w.restart()

			got := w.do(emulator.Request{
				Method: "POST",
				Path:   "/v1/payment_intents/" + intent.ID + "/confirm",
				Form:   url.Values{flag: {"true"}},
			})
			if got.Status != tt.status {
				t.Errorf("confirm: got %d %s, want %d", got.Status, got.Body, tt.status)
			}
			if n := len(w.core.Charges()); n != tt.charges {
				t.Errorf("got %d charges, want %d", n, tt.charges)
			}
		})
	}
}
