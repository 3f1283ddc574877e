package psp_test

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

func good() psp.RefundRequest {
	return psp.RefundRequest{Key: "pay_7:cancel:refund", Reference: "ref_1", ChargeID: "pi_1", Payment: "pay_7", Amount: 1000, Currency: "USD"}
}

func TestRefundRequest_ValidateRejectsEachField(t *testing.T) {
	t.Parallel()
	if err := good().Validate(); err != nil {
		t.Errorf("a good request: got %v", err)
	}

	edge := good()
	edge.Key, edge.Reference = strings.Repeat("k", psp.MaxKey), strings.Repeat("é", psp.MaxReference)
	if err := edge.Validate(); err != nil {
		t.Errorf("at the limits: got %v", err)
	}

	for word, change := range map[string]func(*psp.RefundRequest){
		"key must have":                  func(r *psp.RefundRequest) { r.Key = strings.Repeat("k", psp.MaxKey+1) },
		"whitespace":                     func(r *psp.RefundRequest) { r.Key = "k " },
		"visible ASCII":                  func(r *psp.RefundRequest) { r.Key = "k\nk" },
		"the refund reference must have": func(r *psp.RefundRequest) { r.Reference = "" },
		"the payment reference":          func(r *psp.RefundRequest) { r.Payment = "\xff" },
		"charge ID":                      func(r *psp.RefundRequest) { r.ChargeID = "" },
		"the amount":                     func(r *psp.RefundRequest) { r.Amount = 0 },
		"the currency":                   func(r *psp.RefundRequest) { r.Currency = "" },
	} {
		r := good()
		change(&r)
		err := r.Validate()
		if err == nil || retrytype.OutcomeOf(err) != retrytype.NotDone || retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("%s: got %v, want NotDone and invalid", word, err)
		}
	}
}

func TestPageSize_CappedAtMaxPage(t *testing.T) {
	t.Parallel()
	for limit, want := range map[int]int{0: 100, 1: 1, 100: 100, 101: 100} {
		if got, err := psp.PageSize(limit); got != want || err != nil {
			t.Errorf("%d: got %d %v, want %d", limit, got, err, want)
		}
	}
	if _, err := psp.PageSize(-1); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("got %v, want invalid", err)
	}
}

// FuzzWindow checks that every timestamp falls in exactly one of two adjacent windows.
func FuzzWindow(f *testing.F) {
	f.Add(int64(1_700_000_000), int64(0), int64(1_700_000_000))
	f.Add(int64(1_700_000_000), int64(1), int64(1_700_000_000))
	f.Add(int64(1_700_000_000), int64(1), int64(1_700_000_001))
	f.Add(int64(-5), int64(999_999_999), int64(0))
	f.Fuzz(func(t *testing.T, seconds, nanos, created int64) {
		if seconds < -1<<40 || seconds > 1<<40 || created < 0 || created > 1<<40 {
			return // out of range
		}
		cut := time.Unix(seconds, nanos%1e9)
		_, before := psp.Window(time.Unix(0, 0), cut)
		after, _ := psp.Window(cut, time.Unix(1<<41, 0))
		at := time.Unix(created, 0)
		if got, want := created < before, at.Before(cut); got != want {
			t.Errorf("%v before %v: got %v, want %v", at, cut, got, want)
		}
		if got, want := created >= after, !at.Before(cut); got != want {
			t.Errorf("%v at or after %v: got %v, want %v", at, cut, got, want)
		}
	})
}
