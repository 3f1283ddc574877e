package emulator_test

import (
	"context"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/retrytype"
)

func TestListAndSearch_PaginateNewestFirst(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var want []string
	for range 25 {
		want = append(want, read(t, w.do(charge(""))).ID)
		w.clock.advance(time.Second)
	}

	slices.Reverse(want)
	w.restart()
	var listed, searched []string
	for after := ""; ; after = listed[len(listed)-1] {
		r := get("/v1/payment_intents", "limit", "10")
		if after != "" {
			r.Form.Set("starting_after", after)
		}
		o := read(t, w.do(r))
		for _, d := range o.Data {
			listed = append(listed, d.ID)
		}
		if !o.HasMore {
			break
		}
	}

	r := get("/v1/payment_intents/search", "query", "metadata['payment_id']:'pay_7'")
	for {
		o := read(t, w.do(r))
		for _, d := range o.Data {
			searched = append(searched, d.ID)
		}
		if o.NextPage == nil {
			break
		}
		r.Form.Set("page", *o.NextPage)
	}
	if !slices.Equal(listed, want) || !slices.Equal(searched, want) {
		t.Errorf("got %d listed, %d searched, want the same %d", len(listed), len(searched), len(want))
	}
}

func TestSearch_LagsBehindRetrieve(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.cfg.SearchLag = time.Minute
	w.restart()
	d := w.core.Client()
	made, err := d.Charge(context.Background(),
		psp.ChargeRequest{Key: "k", Reference: "it's \\ 7", Amount: 100, Currency: "USD", Method: "pm_1"})
	if err != nil {
		t.Fatal(err)
	}

	for _, want := range []int{0, 1} {
		found, err := d.Find(context.Background(), "it's \\ 7")
		if err != nil || len(found) != want {
			t.Errorf("got %v %v, want %d", found, err, want)
		}
		w.clock.advance(time.Minute)
	}
	if got, err := d.Retrieve(context.Background(), made.ID); err != nil || got.ID != made.ID {
		t.Errorf("got %v %v, want %s", got, err, made.ID)
	}
}

func TestClient_ClassifiesErrors(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	d := w.core.Client()
	ask := psp.ChargeRequest{Key: "k", Reference: "pay_7", Amount: 3000, Currency: "USD", Method: "pm_1"}
	for _, c := range []struct {
		do   emulator.Action
		out  retrytype.Outcome
		code retrytype.Code
	}{
		{emulator.RateLimited, retrytype.NotDone, retrytype.CodeRateLimited},
		{emulator.LoseRequest, retrytype.Unknown, stripe.CodeNoResponse},
		{emulator.LoseReply, retrytype.Unknown, stripe.CodeNoResponse},
	} {
		w.faults(emulator.Fault{Operation: emulator.OperationCharge, Do: c.do})
		_, err := d.Charge(context.Background(), ask)
		if retrytype.OutcomeOf(err) != c.out || retrytype.CodeOf(err) != c.code {
			t.Errorf("%s: got %v %s, want %v %s", c.do, retrytype.OutcomeOf(err), retrytype.CodeOf(err), c.out, c.code)
		}
	}

	got, err := d.Charge(context.Background(), ask)
	if err != nil || !got.Replayed || got.State != psp.Succeeded || got.Currency != "USD" || got.Reference != "pay_7" {
		t.Errorf("got %+v %v, want a replayed success", got, err)
	}

	ask.Amount = 50
	if _, err := d.Charge(context.Background(), ask); retrytype.OutcomeOf(err) != retrytype.Unknown || retrytype.CodeOf(err) != retrytype.CodeKeyReused {
		t.Errorf("other amount: got %v, want Unknown key-reused", err)
	}
	if _, err := d.Retrieve(context.Background(), "pi_none"); retrytype.OutcomeOf(err) != retrytype.Unknown || retrytype.CodeOf(err) != retrytype.CodeNotFound {
		t.Errorf("lookup: got %v, want Unknown not-found", err)
	}
	if _, err := d.Webhook([]byte("{}"), http.Header{}, w.clock.Now()); retrytype.CodeOf(err) != retrytype.CodeUnauthorized {
		t.Errorf("unsigned webhook: got %v, want unauthorized", err)
	}
}
