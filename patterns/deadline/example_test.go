package deadline_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/retrytype"
)

func Example() {
	now := clocktest.New(time.Unix(1772359210, 0))
	arrivals, _ := deadline.New(deadline.Config{
		TrustedProxies: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
		Headers:        []deadline.Header{{Name: deadline.HeaderRequestStart}},
		Clock:          now,
		Observe:        func(o deadline.Observation) { fmt.Println(o.What, o.Age) },
	})

	gate, _ := deadline.NewGate(deadline.GateConfig{
		MaxWait: 2 * time.Second,
		Arrived: arrivals.Arrived,
		Clock:   now,
	})

	handler := arrivals.Handler(gate.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		fmt.Println("ran", arrivals.Arrived(r).Unix()) // also usable as idempotency.Config.Arrived
	})))

	for _, stamp := range []string{"t=1772359209.250", "t=1772359205.000"} {
		r := httptest.NewRequest(http.MethodPost, "/", nil)
		r.RemoteAddr = "10.0.0.1:1234"
		r.Header.Set(deadline.HeaderRequestStart, stamp) // nginx: proxy_set_header X-Request-Start "t=${msec}";
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		fmt.Println(w.Code)
	}
	// Output:
	// used 750ms
	// ran 1772359209
	// 200
	// used 5s
	// 503
}

func ExampleAllow() {
	now := clocktest.New(time.Unix(0, 0))
	ctx := deadline.WithBudget(context.Background(), now.Now().Add(5*time.Second))
	for range 2 {
		if err := deadline.Allow(ctx, now, 2*time.Second); err != nil {
			fmt.Println(retrytype.OutcomeOf(err), retrytype.CodeOf(err))
		} else {
			fmt.Println("allowed")
		}
		now.Advance(4 * time.Second)
	}
	// Output:
	// allowed
	// not done too-late
}

func ExampleCheckTimeouts() {
	fmt.Println(deadline.CheckTimeouts(5*time.Second, 20*time.Millisecond, 0, 10*time.Second))
	fmt.Println(deadline.CheckTimeouts(5*time.Second, 11980*time.Millisecond, 0, 10*time.Second))
	// Output:
	// <nil>
	// deadline: deadline 5s + wait 11.98s + clock offset 0s ≥ client timeout 10s, so a request can start after its client has given up
}
