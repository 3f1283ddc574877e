package admin_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// runCheckouts runs a saga for each status, in which that saga is then left. Its key is its position.
func (s *shop) runCheckouts(statuses ...saga.Status) {
	call := func(name string, errs map[saga.Status]error) saga.Step[store.DB, saga.Status] {
		return saga.Call(name, saga.Operation[store.DB, saga.Status, string]{
			Repeat:    retryproof.Never(),
			Reference: func(reply string) string { return reply },
			Call: func(_ context.Context, _ string, status saga.Status) (string, error) {
				return "receipt-" + name, errs[status]
			},
		})
	}
	rejected := &retryproof.Failure{Code: "rejected"}
	refund := call("refund", map[saga.Status]error{saga.UndoFailed: rejected})
	ship := call("ship", map[saga.Status]error{saga.Running: errTimeout, saga.Undone: rejected, saga.UndoFailed: rejected})
	checkout := must(saga.Define(s.client, "checkout", call("charge", nil).Undo(refund), ship))

	for i, status := range statuses {
		equal(s, "Start", s.client.Transact(s.Context(), func(ctx context.Context, tx store.DB) error {
			_, err := checkout.Start(ctx, tx, scope("ann", fmt.Sprint(i)), status)
			return err
		}), nil)
		s.clock.Advance(time.Duration(i%3) * time.Millisecond) // some start at the same time
	}
	for _, step := range []string{"", ".charge", ".ship", ".refund"} {
		s.clock.Advance(time.Second)
		s.step("recover:checkout" + step)
	}
}

func TestSaga_IsOneRowWithItsOwnStatus(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(saga.Completed, saga.Running, saga.Undone, saga.UndoFailed)
	h := s.console()

	for list, want := range map[string]string{
		"work.json?state=finished":                        "COMPLETED UNDONE UNDO_FAILED",
		"work.json?state=finished&name=group/checkout":    "COMPLETED UNDONE UNDO_FAILED",
		"work.json?state=finished&name=checkout.refund":   "SUCCEEDED",
		"search.json?contains=ann":                        "COMPLETED RUNNING UNDONE UNDO_FAILED",
		"search.json?contains=receipt":                    "COMPLETED RUNNING UNDONE UNDO_FAILED",
		"search.json?contains=receipt-refund":             "UNDONE",
		"search.json?caller=ann":                          "COMPLETED RUNNING UNDONE UNDO_FAILED",
		"search.json?caller=ann&key=2&endpoint=POST+/pay": "UNDONE",
	} {
		var page admin.Page[struct {
			State      string `json:"state"`
			SagaStatus string `json:"saga_status"`
		}]
		equal(t, "decode", json.Unmarshal(send(h, "GET /"+list, "").Body.Bytes(), &page), nil)

		var rows []string
		for _, r := range page.Items {
			rows = append(rows, r.State+r.SagaStatus)
		}
		slices.Sort(rows)
		equal(t, list, strings.Join(rows, " "), want)
	}
	equal(t, "rows on all pages", len(all(s, s.Search, admin.Filter{Contains: "ann"})), 4)
}

func TestSagas_ListsAnyStatusNewestFirst(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.runCheckouts(slices.Repeat([]saga.Status{saga.Completed, saga.Undone}, 55)...)

	for _, limit := range []int{7, 500} {
		var listed []admin.Saga
		for f := (admin.Filter{Limit: limit}); ; {
			page, err := s.Sagas(t.Context(), "any", f)
			equal(t, "Sagas", err, nil)
			listed = append(listed, page.Items...)
			if f.After = page.Next; f.After == "" {
				break
			}
		}

		newestFirst := func(a, b admin.Saga) int { return b.StartedAt.Compare(a.StartedAt) }
		equal(t, "listed", len(listed), 110)
		equal(t, "sorted", slices.IsSortedFunc(listed, newestFirst), true)
	}
}

func TestCancel_OfAnUndoSaysThatTheEffectStays(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	checkout := s.defineRefunding(nil)
	root := s.startUndoing("a", checkout)
	s.startUndoing("b", checkout)
	s.start("no undo", 0)
	steps := s.request(root).Saga.Steps
	refund := string(steps[len(steps)-1].ID)

	const stays = "the effect of its step stays"
	equal(t, "on the undo's page", s.shows("request?id="+refund, stays), true)
	equal(t, "promises an undo", s.shows("request?id="+refund, "undoes the earlier steps"), false)
	wantPage(t, send(s.console(), "GET /work?state=waiting", ""), 200, stays, "3 items", "It drops 2 undos")
	equal(t, "without undos", s.shows("work?state=waiting&name=pay", stays), false)

	s.submit(s.Admin, command(admin.Cancel, refund), admin.Done)
	equal(t, "saga", s.request(root).SagaStatus, string(saga.UndoFailed))
	equal(t, "owed", s.request(refund).Owed, true)
}
