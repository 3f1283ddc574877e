package main

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/retryproof/retryproof/clock"
)

const (
	e2eBuyers  = 1000
	e2eClients = 64

	// e2ePatience limits the retries of a request, and the wait for the next notification.
	e2ePatience = 2 * time.Minute
)

// traffic generates the load of the end-to-end benchmark, and stubs the card processor and push
// provider. Unlike the emulators, the stubs write nothing to disk, which leaves the CPU and the disk
// to the service being measured.
type traffic struct {
	e2e
	rate      int // payments per second, or 0 for as fast as the service responds
	service   string
	secret    string
	providers *httptest.Server
	client    *http.Client
	rejected  atomic.Int64
	webhooks  chan string // webhook bodies that the stub card processor has yet to send

	mu         sync.Mutex
	waiting    map[string]time.Time // payment start time by order ID, until its notification arrives
	latencies  []time.Duration
	unexpected int
}

// newTraffic returns a load generator, and starts its stubs of the card processor and the push
// provider. The caller must close t.providers.
func newTraffic(e e2e, rate int) *traffic {
	t := &traffic{
		e2e:      e,
		rate:     rate,
		secret:   "whsec_" + rand.Text(),
		client:   &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1024}},
		webhooks: make(chan string, 1<<16),
		waiting:  map[string]time.Time{},
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /v1/payment_intents", t.charge)
	mux.HandleFunc("POST /send", t.push)
	mux.HandleFunc("GET /v1/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"object":"list","data":[]}`)
	})
	t.providers = httptest.NewServer(mux)
	return t
}

func (t *traffic) token(i int) string { return fmt.Sprintf("%s-%d", t.secret, i%e2eBuyers) }

func sleep(ctx context.Context, d time.Duration) error { return clock.System().Sleep(ctx, d) }

// run sends payments from concurrent clients for duration d, at least one in total. It returns each
// payment's latency from request to notification.
func (t *traffic) run(ctx context.Context, clients int, d time.Duration) ([]time.Duration, error) {
	var next atomic.Int64
	began := time.Now()

	buyers, buying := errgroup.WithContext(ctx)
	for range clients {
		buyers.Go(func() error {
			for {
				i, due := int(next.Add(1)-1), time.Now()
				if t.rate > 0 { // time from when the payment was due, so that stalls count as latency
					due = began.Add(time.Duration(i) * time.Second / time.Duration(t.rate))
				}
				if i > 0 && due.Sub(began) >= d {
					return nil
				}
				if err := t.pay(buying, i, due); err != nil {
					return err
				}
			}
		})
	}
	if err := buyers.Wait(); err != nil {
		return nil, err
	}
	if err := t.deliverWebhooks(ctx, 0); err != nil {
		return nil, err
	}
	return t.drain(ctx)
}

// drain waits until every payment has its notification, and returns and resets the latencies. It
// fails if none arrives for e2ePatience, or if any was unexpected.
func (t *traffic) drain(ctx context.Context) ([]time.Duration, error) {
	for last, changedAt := t.backlog(), time.Now(); last > 0; {
		if err := sleep(ctx, 5*time.Millisecond); err != nil {
			return nil, err
		}
		if left := t.backlog(); left < last {
			last, changedAt = left, time.Now()
		} else if time.Since(changedAt) > e2ePatience {
			return nil, fmt.Errorf("%d payments got no notification within %v", left, e2ePatience)
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unexpected > 0 {
		return nil, fmt.Errorf("%d notifications were duplicates or referred to an unknown order ID", t.unexpected)
	}
	latencies := t.latencies
	t.latencies = nil
	return latencies, nil
}

func (t *traffic) backlog() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.waiting)
}

// pay sends payment number i at the time due, and then delivers the webhooks of earlier payments.
func (t *traffic) pay(ctx context.Context, i int, due time.Time) error {
	if err := sleep(ctx, time.Until(due)); err != nil {
		return err
	}

	order := rand.Text()
	t.mu.Lock()
	t.waiting[order] = due
	t.mu.Unlock()

	body := fmt.Sprintf(`{"order_id":%q,"amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m%d"}`,
		order, i%t.merchants)
	header := http.Header{"Authorization": {"Bearer " + t.token(i)}, "Idempotency-Key": {order}}
	if err := t.post(ctx, "/payments", header, body); err != nil {
		return err
	}
	const heldBack = 64 // so that a webhook arrives after its payment has committed
	return t.deliverWebhooks(ctx, heldBack)
}

// deliverWebhooks sends the stub card processor's queued webhooks to the payment service, oldest
// first, until only keep of them remain. Holding those back makes a webhook arrive after its
// payment has committed, as it usually does in production.
func (t *traffic) deliverWebhooks(ctx context.Context, keep int) error {
	for len(t.webhooks) > keep {
		select {
		case body := <-t.webhooks:
			now, mac := time.Now().Unix(), hmac.New(sha256.New, []byte(t.secret))
			fmt.Fprintf(mac, "%d.%s", now, body)
			header := http.Header{"Stripe-Signature": {fmt.Sprintf("t=%d,v1=%x", now, mac.Sum(nil))}}
			if err := t.post(ctx, "/webhooks/psp", header, body); err != nil {
				return err
			}
		default:
		}
	}
	return nil
}

// post sends a POST request to the payment service and retries it while the response is 429, 503 or
// 409.
func (t *traffic) post(ctx context.Context, path string, header http.Header, body string) error {
	ctx, cancel := context.WithTimeout(ctx, e2ePatience)
	defer cancel()

	for {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, t.service+path, strings.NewReader(body))
		if err != nil {
			return err
		}
		request.Header = header
		response, err := t.client.Do(request)
		if err != nil {
			return err
		}
		text, err := io.ReadAll(response.Body)
		_ = response.Body.Close()

		switch response.StatusCode {
		case http.StatusOK, http.StatusCreated, http.StatusAccepted:
			return err
		case http.StatusTooManyRequests, http.StatusServiceUnavailable:
			t.rejected.Add(1)
		case http.StatusConflict: // an attempt that got 503 still holds the key
		default:
			return fmt.Errorf("POST %s returned %s: %s", path, response.Status, text)
		}

		wait, _ := time.ParseDuration(response.Header.Get("Retry-After") + "s")
		_ = sleep(ctx, max(wait, time.Second)) // the next request reports a cancellation
	}
}

// charge is the stub card processor's handler: it approves every charge and queues its webhook. The
// charge ID derives from the idempotency key, so retries get the same one.
func (t *traffic) charge(w http.ResponseWriter, r *http.Request) {
	if err := r.ParseForm(); err != nil {
		http.Error(w, "malformed form", http.StatusBadRequest)
		return
	}
	metadata := map[string]string{}
	for field, values := range r.Form {
		if name, ok := strings.CutPrefix(field, "metadata["); ok {
			metadata[strings.TrimSuffix(name, "]")] = values[0]
		}
	}

	id, now := sha256.Sum256([]byte(r.Header.Get("Idempotency-Key"))), time.Now().Unix()
	intent, _ := json.Marshal(map[string]any{
		"id":       fmt.Sprintf("pi_%x", id[:12]),
		"object":   "payment_intent",
		"status":   "succeeded",
		"amount":   3000,
		"currency": "usd",
		"created":  now,
		"metadata": metadata,
	})
	t.webhooks <- fmt.Sprintf(`{"id":"evt_%x","type":"payment_intent.succeeded","created":%d,"data":{"object":%s}}`,
		id[:12], now, intent)
	_, _ = w.Write(intent)
}

// push is the stub push provider's handler. It takes the order ID from the last word of the
// notification's text, and records that payment's latency from request to notification.
func (t *traffic) push(w http.ResponseWriter, r *http.Request) {
	var n struct{ Body string }
	_ = json.NewDecoder(r.Body).Decode(&n) // a malformed one counts as unexpected
	order := n.Body[strings.LastIndex(n.Body, " ")+1:]

	t.mu.Lock()
	if began, ok := t.waiting[order]; ok {
		t.latencies = append(t.latencies, time.Since(began))
		delete(t.waiting, order)
	} else {
		t.unexpected++
	}
	t.mu.Unlock()

	_ = sleep(r.Context(), t.pushLatency)
	w.WriteHeader(http.StatusNoContent)
}
