package main

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/etcdtest"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/region"
)

func TestRegions_RetryInOtherRegionChargesOnce(t *testing.T) {
	t.Parallel()
	r1 := startServe(t, t.TempDir(), "--region", "R1")
	r2 := startServe(t, t.TempDir(), "--region", "R2", "--home", "R1", "--regions",
		"R1="+r1.url+",R2=https://r2.example")

	first, again := r2.pay("tap", 3000), r1.pay("tap", 3000)
	if first.status != http.StatusCreated || !again.replayed || again.body != first.body {
		t.Errorf("got %+v and %+v, want one payment and its replay", first, again)
	}

	r1.wantCharges(1)
	r2.wantCharges(0)
	r2.eventually("/phone/screen?to=u1", "30.00")   // phone requests are forwarded too
	r2.eventually("/merchants/m1/balance", "15000") // and so are merchant requests
	resp, err := http.Get(r2.url + "/currencies")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()

	if got := resp.Header.Get(region.HeaderRegion); got != "R2" {
		t.Errorf("a request without a buyer: got the Region %q, want R2", got)
	}

	r2.stop()
	r1.stop()
}

func TestRegions_LostQuorumRejectsPaymentsUntilRestored(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Run(t, etcdtest.Config{Program: testservice.Etcd(t), Members: 3})
	s := startServe(t, t.TempDir(), "--keys", cluster.URL(0))
	paid := s.pay("tap-1", 3000)
	if again := s.pay("tap-1", 3000); paid.status != http.StatusCreated || !again.replayed {
		t.Fatalf("got %+v and %+v, want one payment and its replay", paid, again)
	}

	for _, m := range cluster.Members[1:] {
		if err := m.Freeze(); err != nil {
			t.Fatal(err)
		}
	}

	if got := s.pay("tap-2", 3000); got.status != http.StatusServiceUnavailable ||
		!strings.Contains(got.body, "same") {
		t.Errorf("without a majority: got %+v, want 503 and the key kept", got)
	}

	s.wantCharges(1)
	for _, m := range cluster.Members[1:] {
		if err := m.Thaw(); err != nil {
			t.Fatal(err)
		}
	}

	for range 100 {
		got := s.pay("tap-2", 3000)
		if got.status == http.StatusCreated {
			s.wantCharges(2)
			return
		}
		_ = clock.System().Sleep(t.Context(), 200*time.Millisecond)
	}

	t.Error("payments still fail after the quorum was restored")
}
