package admin_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// resolveWith resolves an operation without a Reference function. Only the last reply is accepted.
func resolveWith[Reply any](t *testing.T, replies ...string) {
	t.Helper()
	s := newShop(t)
	op := must(retryproof.Define(s.client, "other", retryproof.Operation[store.DB, string, Reply, Reply]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, string) (reply Reply, _ error) { return reply, errTimeout },
	}))
	equal(t, "code", codeOf(op.Do(t.Context(), scope("ann", "k"), "")), retrytype.CodeUnknown)
	s.acceptsOnlyLast(string(op.ID(scope("ann", "k"))), replies...)
}

func (s *shop) acceptsOnlyLast(id string, replies ...string) {
	s.Helper()
	last := len(replies) - 1
	for _, reply := range replies[:last] {
		s.submit(s.Admin, resolution(retrytype.StateSucceeded, reply, id), admin.Failed)
	}
	s.submit(s.Admin, resolution(retrytype.StateSucceeded, replies[last], id), admin.Done)
}

func TestResolve_RejectsPlaceholderReply(t *testing.T) {
	t.Parallel()
	type receipt struct {
		Charge *charge `json:"charge"`
		Amount int     `json:"amount,omitempty"`
		Lines  []int   `json:"lines"`
	}
	resolveWith[charge](t, "{\r\n  \"id\": \"\"\r\n}", `{}`, `{"id": "ch_1"}`)
	resolveWith[*charge](t, `null`, `{}`, `{"id": ""}`, `{"id": "ch_1"}`)
	resolveWith[receipt](t, `{"charge": null, "lines": null}`, `{"charge": {}, "lines": []}`, `{"amount": 1}`)
	resolveWith[string](t, `""`, `"ch_1"`)
	resolveWith[[2]int](t, `[0, 0]`, `[0, 1]`)
	resolveWith[struct{}](t, `{}`)
	resolveWith[*struct{}](t, `{}`)
}

func TestResolve_RejectsPlaceholderResponse(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	failing := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	send(must(s.keys().Middleware("legacy", idempotency.External{Repeat: retryproof.Never()})).Handler(failing), "POST /orders", "", "Idempotency-Key", "k")

	id := string(all(s, s.Unknown, admin.Filter{})[0].ID)
	s.acceptsOnlyLast(id, `{"body": "ok"}`, `{}`, `{"status": 204}`)
}

func TestResolve_RejectsReplyWithoutItsAmount(t *testing.T) {
	t.Parallel()
	type payment struct {
		ID, Currency string
		Amount       int
	}
	resolveWith[*payment](t,
		`{"id": "ch_1"}`,
		`{"id": "ch_1", "amount": 0}`,
		`{"id": "ch_1", "currency": "usd"}`,
		`{"id": "ch_1", "currency": "usd", "amount": null}`,
		`{"id": "ch_1", "currency": "usd", "amount": 1500}`)
}
