package httppool_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/httppool"
)

func TestDropIdleOnTimeout_RetryUsesNewConnection(t *testing.T) {
	t.Parallel()
	const pooled = 4

	// The first requests overlap, so that each opens a connection. Those then go silent.
	var opened sync.WaitGroup
	var used sync.Map
	opened.Add(pooled)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/open" {
			used.Store(r.RemoteAddr, true)
			opened.Done()
			opened.Wait()
		} else if _, silent := used.Load(r.RemoteAddr); silent {
			<-r.Context().Done()
		}
	}))
	defer server.Close()

	transport := httppool.DropIdleOnTimeout(&http.Transport{MaxIdleConnsPerHost: pooled})
	get := func(path string, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()

		response, err := transport.RoundTrip(httptest.NewRequestWithContext(ctx, http.MethodGet, server.URL+path, nil))
		if err != nil {
			return err
		}
		return response.Body.Close()
	}

	var requests sync.WaitGroup
	for range pooled {
		requests.Go(func() { _ = get("/open", time.Minute) })
	}
	requests.Wait()

	if err := get("/", 50*time.Millisecond); err == nil {
		t.Fatal("a request on a silent connection succeeded")
	}
	if err := get("/", time.Minute); err != nil {
		t.Errorf("the retry failed: %v", err)
	}
}
