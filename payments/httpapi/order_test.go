package httpapi_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

const validOrder = `{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`

func TestParseOrder_ReadsFields(t *testing.T) {
	t.Parallel()
	got, err := httpapi.ParseOrder([]byte(
		`{"client_time":1,"amount":3000,"currency":"USD","order_id":"4\u0032","payment_method":"pm_1","merchant_id":"m1"}`,
	), "", []string{"m0", "m1"},
		psp.StripeCurrencies(),
	)
	want := payments.Order{OrderID: "42", MerchantID: "m1", Amount: 3000, Currency: "USD", Method: "pm_1"}
	if err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	if _, err := httpapi.ParseOrder([]byte(validOrder), "", []string{"m0"},
		psp.StripeCurrencies(),
	); retrytype.CodeOf(
		err,
	) != retrytype.CodeInvalid {
		t.Errorf("unlisted merchant: got %v, want invalid", err)
	}
}

func TestOrder_FingerprintCoversEveryField(t *testing.T) {
	t.Parallel()
	base := payments.Order{OrderID: "42", MerchantID: "m1", Amount: 3000, Currency: "USD", Method: "pm_1"}
	for name, change := range map[string]func(*payments.Order){
		"order": func(o *payments.Order) { o.OrderID = "43" }, "merchant": func(o *payments.Order) { o.MerchantID = "m2" },
		"amount": func(o *payments.Order) { o.Amount++ }, "currency": func(o *payments.Order) { o.Currency = "EUR" },
		"method": func(o *payments.Order) { o.Method = "pm_2" },
		"swap":   func(o *payments.Order) { o.OrderID, o.MerchantID = o.MerchantID, o.OrderID },
	} {
		other := base
		change(&other)
		if other.Fingerprint().Same(base.Fingerprint()) {
			t.Errorf("%s: two orders have one fingerprint", name)
		}
	}

	// Golden: the fingerprint must not change between releases.
	if got, want := string(base.Fingerprint()), "1=d6e2dmmms2xvanxk6e2aj3mz5521mhgf"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// An accepted order is valid and round-trips through JSON.
func FuzzParseOrder(f *testing.F) {
	for _, s := range []string{
		validOrder, strings.Replace(validOrder, "3000", "99999999", 1), strings.Replace(validOrder, "3000", "0", 1), `{"amount":3e3}`, `{"amount":-0,"order_id":"x"}`, "null", "[]", `{"order_id":"\ud83d"}`,
		`{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1","amount":1}`, "{\"order_id\":\"\xff\"}",
	} {
		f.Add([]byte(s))
	}

	money := psp.StripeCurrencies()
	f.Fuzz(func(t *testing.T, body []byte) {
		o, err := httpapi.ParseOrder(body, "", nil, money)
		if err != nil {
			var e *retrytype.Error
			if !errors.As(err, &e) || e.Outcome != retrytype.NotDone {
				t.Errorf("got %v, want NotDone", err)
			}
			return
		}
		if money.CheckCharge(o.Amount, o.Currency) != nil || o.OrderID == "" || o.Method == "" || o.MerchantID == "" {
			t.Errorf("accepted %+v", o)
		}
		again, err := json.Marshal(
			map[string]any{
				"order_id":       o.OrderID,
				"amount":         o.Amount,
				"currency":       o.Currency,
				"payment_method": o.Method,
				"merchant_id":    o.MerchantID,
			},
		)
		if err != nil {
			t.Fatal(err)
		}
		second, err := httpapi.ParseOrder(again, "", nil, money)
		if err != nil || second != o || !second.Fingerprint().Same(o.Fingerprint()) {
			t.Errorf("written again: got %+v, %v, want %+v", second, err, o)
		}
	})
}
