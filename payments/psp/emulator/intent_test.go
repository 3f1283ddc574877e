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
			create.Form.Del("return_url")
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

func TestIntent_RejectsWhatStripeRejects(t *testing.T) {
	t.Parallel()
	for name, params := range map[string][]string{
		"redirects without return_url": {"return_url", ""},
		"return_url without confirm":   {"confirm", "false"},
		"both ways to select methods":  {"payment_method_types[0]", "card", "automatic_payment_methods[enabled]", "true"},
		"unknown test card":            {"payment_method", "pm_card_nonesuch"},
		"unknown customer":             {"customer", "ada"},
		"invalid email":                {"receipt_email", "ada"},
		"one cent":                     {"amount", "1"},
		"unknown currency":             {"currency", "zzz"},
	} {
		w := newWorld(t)
		if got := w.do(charge("k", params...)); got.Status != 400 || len(w.core.Charges()) > 0 {
			t.Errorf("%s: got %d %s, want 400 and no charge", name, got.Status, got.Body)
		}
	}
}
