package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

func TestServe_ConcurrentRequestsForOneOrder(t *testing.T) {
	t.Parallel()
	for name, store := range map[string]func(testing.TB) string{
		"memory":   func(testing.TB) string { return "memory" },
		"sqlite":   func(t testing.TB) string { return "sqlite:" + t.TempDir() + "/ledger.db" },
		"postgres": testservice.FreshPostgres,
		"mysql":    testservice.FreshMySQL,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			raceForOrders(t, store(t))
		})
	}
}

func TestServe_ConcurrentRequestsForOneOrderOnDynamoDB(t *testing.T) { //nolint:paralleltest // it sets the environment
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	table := fmt.Sprint("orders-", time.Now().UnixNano())
	raceForOrders(t, "dynamodb://eu-central-1/"+table+"?partitions=1&endpoint="+testservice.DynamoDB(t))
}

func raceForOrders(t *testing.T, store string) {
	flags := []string{"--store", store}
	if store == "memory" {
		flags = append(flags, "--queue", "memory")
	}
	s := startServe(t, t.TempDir(), flags...)

	var tabs []func() reply
	for i := range 8 {
		tabs = append(tabs, func() reply { return s.payOrder("tabs", fmt.Sprint("tab-", i), 3000) })
	}
	wantStatuses(t, "eight keys", tabs, map[int]int{http.StatusCreated: 1, http.StatusConflict: 7})
	s.wantCharges(1)

	oneRefund := map[int]int{http.StatusOK: 1, http.StatusBadRequest: 1}
	for round := range 3 {
		pay := func(order, key string) string {
			got := s.payOrder(fmt.Sprint(order, round), fmt.Sprint(order, key, round), 3000, noOrderGuard)
			return regexp.MustCompile(`pay_\w+`).FindString(got.body)
		}

		id := pay("partial", "a")
		forms := []func() reply{s.confirmation(id, "alice", 1000), s.confirmation(id, "bob", 1000)}
		wantStatuses(t, "two forms for one payment", forms, oneRefund)
		wantStatuses(t, "both forms again", forms, oneRefund)
		s.wantRefunded(1000, id)

		first, second := pay("twice", "a"), pay("twice", "b")
		forms = []func() reply{s.confirmation(first, "alice", 3000), s.confirmation(second, "bob", 3000)}
		wantStatuses(t, "a form for each payment of an order", forms, oneRefund)
		s.wantRefunded(3000, first, second)

		id = pay("clicks", "a")
		click := s.confirmation(id, "alice", 1000)
		wantStatuses(t, "three clicks", []func() reply{click, click, click}, map[int]int{http.StatusOK: 3})
		s.wantRefunded(1000, id)
	}
}

// confirmation opens the console's confirmation of a refund, and returns the function that submits it.
func (s *served) confirmation(id, key string, amount int) func() reply {
	s.t.Helper()
	path := "/admin/refund.json?id=" + id
	got := s.do(http.MethodGet, path, "demo-operator", "", "")
	var page struct{ Shown string }
	if err := json.Unmarshal([]byte(got.body), &page); err != nil || page.Shown == "" {
		s.t.Fatalf("GET %s: got %+v, %v", path, got, err)
	}

	form := fmt.Sprintf(`{"id":%q,"key":%q,"amount":"%d","shown":%q,"reason":"r"}`, id, key, amount, page.Shown)
	return func() reply { return s.do(http.MethodPost, "/admin/refund.json", "demo-operator", "", form) }
}

// wantStatuses sends the requests concurrently, and checks how often each status occurs.
func wantStatuses(t *testing.T, what string, requests []func() reply, want map[int]int) {
	t.Helper()
	replies := make([]reply, len(requests))
	var sending sync.WaitGroup
	for i, send := range requests {
		sending.Go(func() { replies[i] = send() })
	}
	sending.Wait()

	got := map[int]int{}
	for _, r := range replies {
		got[r.status]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("%s: got %+v, want the statuses %v", what, replies, want)
	}
}

// wantRefunded checks the total of the payments' refunds.
func (s *served) wantRefunded(want int, ids ...string) {
	s.t.Helper()
	total := 0
	for _, id := range ids {
		var payment struct{ Refunded int }
		got := s.get("/payments/" + id)
		if err := json.Unmarshal([]byte(got.body), &payment); err != nil || got.status != http.StatusOK {
			s.t.Fatalf("%s: got %+v, %v", id, got, err)
		}
		total += payment.Refunded
	}
	if total != want {
		s.t.Errorf("%v: got %d refunded, want %d", ids, total, want)
	}
}
