package app_test

import (
	"strings"
	"testing"
)

func TestReceiptEmail_TypoIsNamedBeforeTheCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, domain := range []string{"example", "example.c", "example.c0m", "-a.com", "a_b.com", "[10.0.0.1]"} {
		got := w.send(sale("a", "1", "pm_1", `"receipt_email":"ann@`+domain+`"`))
		if got.status != 400 || !strings.Contains(got.body, "receipt_email") {
			t.Errorf("%s: got %d %s, want 400 with the field's name", domain, got.status, got.body)
		}
	}
	w.wantNothing()

	for _, domain := range []string{"x.co", "mail.my-shop.co.uk", "example.xn--p1ai"} {
		want(t, w.send(sale(domain, domain, "pm_1", `"receipt_email":"ann+tea@`+domain+`"`)), 201, "")
	}
}
