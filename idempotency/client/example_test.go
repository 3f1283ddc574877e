package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/retryproof/retryproof/idempotency/client"
)

// The first response is lost, and the retry carries the same key.
func ExampleTransport() {
	var seen []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if seen = append(seen, r.Header.Get("Idempotency-Key")); len(seen) == 1 {
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, "paid")
	}))
	defer server.Close()
	transport, _ := client.NewTransport(client.Config{}) // keys are kept in memory
	httpClient := http.Client{Transport: transport}
	ctx := client.WithIntent(context.Background(), "order-42-pay")
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, strings.NewReader("3000"))
	resp, _ := httpClient.Do(r)
	defer func() { _ = resp.Body.Close() }()
	pending, _ := transport.Pending(ctx)
	fmt.Println(resp.StatusCode, len(seen), seen[0] == seen[1], len(pending))
	// Output: 200 2 true 0
}

// The key is written to disk before the request is sent, so a restarted process
// retries with the same key.
func ExampleOpenFileJournal() {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Println("a key of", len(r.Header.Get("Idempotency-Key")), "characters")
		w.WriteHeader(http.StatusCreated)
	}))
	defer server.Close()
	dir, _ := os.MkdirTemp("", "keys-")
	defer func() { _ = os.RemoveAll(dir) }()

	journal, _ := client.OpenFileJournal(dir)
	transport, _ := client.NewTransport(client.Config{Journal: journal})
	httpClient := http.Client{Transport: transport}
	ctx := client.WithIntent(context.Background(), "order-42-pay") // must be stable across restarts
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, strings.NewReader(`{"amount":3000}`))
	resp, err := httpClient.Do(r)
	if err != nil {
		fmt.Println("outcome unknown; send the same intent again:", err)
		return
	}
	defer func() { _ = resp.Body.Close() }()
	unfinished, _ := transport.Pending(ctx) // resend these at startup
	fmt.Println(resp.StatusCode, len(unfinished), "unfinished")
	// Output:
	// a key of 32 characters
	// 201 0 unfinished
}

// A long-running process prunes the journal, which would otherwise keep every named request.
func ExampleNewMemoryJournal() {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()

	journal := client.NewMemoryJournal()
	transport, _ := client.NewTransport(client.Config{Journal: journal})
	httpClient := http.Client{Transport: transport}

	ctx := client.WithIntent(context.Background(), "order-42-pay")
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, server.URL, strings.NewReader(`{"amount":3000}`))
	resp, _ := httpClient.Do(r)
	_ = resp.Body.Close()

	// Do this every hour. The application resends a request for at most three days.
	pruned, err := journal.Prune(ctx, time.Now().Add(-7*24*time.Hour))
	fmt.Println(pruned, err)
	// Output: 0 <nil>
}

// lossy simulates a network that drops the payment request, and a server that
// therefore voids its key.
func lossy(r *http.Request) (*http.Response, error) {
	if !r.URL.Query().Has("idempotency") {
		return nil, errors.New("time-out")
	}
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}},
		Body: io.NopCloser(strings.NewReader(`{"state":"VOID"}`)), Request: r}, nil
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func ExampleTransport_Resolve() {
	transport, err := client.NewTransport(client.Config{Base: roundTripper(lossy), MaxAttempts: 1})
	if err != nil {
		panic(err)
	}

	ctx := client.WithIntent(context.Background(), "order-42-pay")
	order, _ := http.NewRequestWithContext(ctx, http.MethodPost, "https://shop.example/payments", strings.NewReader(`{"amount":3000}`))
	if _, err := transport.RoundTrip(order); err != nil {
		fmt.Println("outcome unknown")
	}

	query, _ := http.NewRequest(http.MethodPost, "https://shop.example/payments?idempotency=resolve", nil)
	query.Header.Set("Authorization", "Bearer demo-u1")
	result, err := transport.Resolve(context.Background(), "order-42-pay", query)
	if err != nil {
		panic(err)
	}

	fmt.Println(result.State, result.Outcome)
	// Output:
	// outcome unknown
	// VOID not done
}
