package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// stamped sends a payment whose arrival timestamp is age old and returns the status.
func (s *served) stamped(key string, age time.Duration) int {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.url+"/payments",
		strings.NewReader(`{"order_id":"`+key+`","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`))
	if err != nil {
		s.t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer demo-u1")
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("X-Request-Start", fmt.Sprintf("t=%d", time.Now().Add(-age).UnixMilli()))
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}

	_ = resp.Body.Close()
	return resp.StatusCode
}

// A stale timestamp from a trusted proxy rejects the request. Others are ignored and counted.
func TestServe_ArrivalTimestampsRequireTrustedProxy(t *testing.T) {
	t.Parallel()
	trusting := startServe(t, t.TempDir(), "--trusted-proxies", "127.0.0.0/8",
		"--arrival-header", "X-Request-Start", "--max-wait", "20s", "--deadline", "50s")
	if got := trusting.stamped("late", time.Minute); got != http.StatusServiceUnavailable {
		t.Errorf("late: got %d, want 503", got)
	}
	if got := trusting.stamped("waited", 25*time.Second); got != http.StatusServiceUnavailable { // within the deadline
		t.Errorf("waited: got %d, want 503", got)
	}

	if got := trusting.stamped("fresh", 0); got != http.StatusCreated {
		t.Errorf("fresh: got %d, want 201", got)
	}

	trusting.wantCharges(1)
	trusting.eventually("/metrics", `retryproof_arrivals_total{result="shed"} 2`)
	trusting.stop()

	others := startServe(t, t.TempDir(), "--trusted-proxies", "10.0.0.0/8",
		"--arrival-header", "X-Request-Start")
	if got := others.stamped("late", time.Minute); got != http.StatusCreated {
		t.Errorf("an untrusted stamp: got %d, want 201", got)
	}

	others.eventually("/metrics", `retryproof_arrivals_total{result="untrusted"} 1`)
	others.stop()
}
