package idempotency_test

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func TestMiddlewareResolve_SetsResponseOfRetries(t *testing.T) {
	t.Parallel()
	type response = idempotency.Response

	for _, c := range []struct {
		state  retrytype.State
		reply  response
		status int // 503 if the resolution is invalid
		body   string
	}{
		{succeeded, response{Status: 201, Body: []byte("order 7")}, 201, "order 7"},
		{succeeded, response{}, 200, "SUCCEEDED"},
		{failed, response{Status: 400, Body: []byte("no funds")}, 400, "no funds"},
		{failed, response{}, 422, "FAILED"},
		{retrytype.StateVoid, response{}, 409, "void"},
		{retrytype.StateVoid, response{Status: 200}, 503, "unknown"},
		{succeeded, response{Status: 400}, 503, "unknown"},
		{failed, response{Status: 200}, 503, "unknown"},
		{failed, response{Status: 500}, 503, "unknown"},
	} {
		w := newFixture(t, idempotency.Config{}, withStatus(500))
		w.send(req{key: "K1"})
		w.clock.Advance(2 * time.Minute)

		records, err := w.mw.Unresolved(t.Context(), 10)
		if err != nil || len(records) != 1 || records[0].Scope != firstScope || records[0].State != unknown {
			t.Fatalf("Unresolved = %+v, %v", records, err)
		}
		if records[0].Name == "" || records[0].Reason == "" {
			t.Errorf("got %+v, want a name and a reason", records[0])
		}

		resolution := retryproof.Resolution[response]{State: c.state, Reply: c.reply, Actor: "ann", Reason: "checked"}
		if err := w.mw.Resolve(t.Context(), records[0].ID, resolution); (err != nil) != (c.status == 503) {
			t.Errorf("%+v: Resolve returned %v", c, err)
		}

		resp := w.send(req{key: "K1"})
		if got := bodyOf(t, resp); resp.StatusCode != c.status || !strings.Contains(got, c.body) {
			t.Errorf("%+v: got %d %s", c, resp.StatusCode, got)
		}
	}
}
