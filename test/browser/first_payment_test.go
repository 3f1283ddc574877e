//go:build integration

package browser

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// tokenHelper is Stripe's test-mode substitute for the Payment Element.
const tokenHelper = "/v1/test_helpers/confirmation_tokens"

// This sends the checkout page's requests without a browser; see
// https://github.com/retryproof/retryproof/blob/main/docs/payments/first-payment.md.
func TestFirstPayment_StripeTestMode(t *testing.T) {
	t.Parallel()
	firstPayment(t, stripeAPI{t, "https://api.stripe.com", testservice.StripeTestKey(t)})
}

// stripe-mock has no state, so it only validates each request, and the emulator responds.
func TestFirstPayment_RequestsMatchStripeMock(t *testing.T) {
	t.Parallel()
	testservice.Interop(t)
	mockURL, err := url.Parse(testservice.StripeMock(t))
	if err != nil {
		t.Fatal(err)
	}
	core, err := pspemulator.New(t.Context(), pspemulator.Config{Clock: clock.System()})
	if err != nil {
		t.Fatal(err)
	}

	const key = "sk_test_123"
	mock := httputil.NewSingleHostReverseProxy(mockURL)
	emulator := pspemulator.NewHandler(core, pspemulator.HandlerConfig{APIKey: key})
	both := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		duplicate := r.Clone(context.WithoutCancel(r.Context()))
		duplicate.Body = io.NopCloser(bytes.NewReader(body))
		validation := httptest.NewRecorder()
		mock.ServeHTTP(validation, duplicate)
		if validation.Code != http.StatusOK {
			t.Errorf("stripe-mock rejected %s %s %s: %s", r.Method, r.URL, body, validation.Body)
		}

		r.Body = io.NopCloser(bytes.NewReader(body))
		if r.URL.Path == tokenHelper {
			token := "ctoken_" + rand.Text() + "_" + r.FormValue("payment_method")
			_ = json.NewEncoder(w).Encode(map[string]string{"id": token})
			return
		}
		emulator.ServeHTTP(w, r)
	}))
	t.Cleanup(both.Close)

	firstPayment(t, stripeAPI{t, both.URL, key})
}

func TestFirstPayment_RejectsLiveKey(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("got a request for %s", r.Host)
		w.WriteHeader(http.StatusForbidden)
	}))
	defer proxy.Close()

	for _, key := range []string{"sk_live_123", "rk_live_123", "sk_live_sk_test_123"} {
		for variable, command := range map[string]*exec.Cmd{
			"STRIPE_TEST_KEY": exec.CommandContext(t.Context(), os.Args[0], "-test.run=TestFirstPayment_StripeTestMode"),
			"STRIPE_API_KEY":  exec.CommandContext(t.Context(), shopScript),
		} {
			command.Env = append(os.Environ(), variable+"="+key, "HTTPS_PROXY="+proxy.URL)
			out, err := command.CombinedOutput()
			if err == nil || !strings.Contains(string(out), variable) {
				t.Errorf("%s=%s: got %q (%v), want a failure that names the variable", variable, key, out, err)
			}
			if strings.Contains(string(out), key) {
				t.Errorf("%s: the output reveals the key", variable)
			}
		}
	}
}

// firstPayment pays for one order after a decline, a cancellation and an abandoned challenge.
func firstPayment(t *testing.T, stripe stripeAPI) {
	t.Helper()
	s := startTeaShop(t, "STRIPE_URL="+stripe.url, "STRIPE_API_KEY="+stripe.key,
		"STRIPE_PUBLISHABLE_KEY=pk_test_unused", "STRIPE_WEBHOOK_SECRET=whsec_"+rand.Text())
	order, since := rand.Text(), time.Now().Add(-5*time.Minute) // allows for clock skew

	want := func(path, token, field, value string) {
		t.Helper()
		body := fmt.Sprintf(`{"order":%q,"item":"tea","buyer":"ann","confirmation_token":%q}`, order, token)
		if status, got := postJSON(t, s.site.URL+path, body); got[field] != value {
			t.Fatalf("%s: got %d %v, want the %s %s", path, status, got, field, value)
		}
	}

	want("/checkout", stripe.token(declinedCard), "decline_code", "insufficient_funds")

	canceled := stripe.token(challengeCard)
	want("/checkout", canceled, "state", "REQUIRES_ACTION")
	want("/status", canceled, "state", "REQUIRES_ACTION")
	want("/cancel", canceled, "decline_code", "canceled")

	paid := stripe.token(goodCard)
	want("/checkout", stripe.token(challengeCard), "state", "REQUIRES_ACTION")
	want("/checkout", paid, "state", "SUCCEEDED")
	want("/checkout", paid, "state", "SUCCEEDED")
	want("/checkout", stripe.token(goodCard), "code", "state-changed")
	s.wantShipped(t, 1)

	refund := fmt.Sprintf(`{"order":%q,"amount":500,"request":"r1"}`, order)
	if status, got := postJSON(t, s.site.URL+"/refund", refund); got["state"] != "SUCCEEDED" {
		t.Errorf("refund: got %d %v", status, got)
	}

	statuses := map[string]int{"requires_payment_method": 1, "canceled": 2, "succeeded": 1}
	if got := stripe.countIntents("Order "+order, since); !maps.Equal(got, statuses) {
		t.Errorf("got the PaymentIntents %v, want %v", got, statuses)
	}
}

// stripeAPI calls Stripe directly, so that the test does not rely on the service's own records.
type stripeAPI struct {
	t        *testing.T
	url, key string
}

func (s stripeAPI) token(card string) string {
	s.t.Helper()
	var token struct{ ID string }
	s.call(http.MethodPost, tokenHelper, "payment_method="+card, &token)
	return token.ID
}

// countIntents counts the PaymentIntents that have the description, by status.
func (s stripeAPI) countIntents(description string, since time.Time) map[string]int {
	s.t.Helper()
	counts := map[string]int{}
	query := url.Values{"limit": {"100"}, "created[gte]": {fmt.Sprint(since.Unix())}}
	for {
		var page struct {
			Data    []struct{ ID, Description, Status string }
			HasMore bool `json:"has_more"`
		}
		s.call(http.MethodGet, "/v1/payment_intents?"+query.Encode(), "", &page)

		for _, intent := range page.Data {
			if intent.Description == description {
				counts[intent.Status]++
			}
			query.Set("starting_after", intent.ID)
		}
		if !page.HasMore {
			return counts
		}
	}
}

func (s stripeAPI) call(method, path, form string, result any) {
	s.t.Helper()
	request, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(form))
	if err != nil {
		s.t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+s.key)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()

	body, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK || json.Unmarshal(body, result) != nil {
		s.t.Fatalf("%s %s: got %s %s", method, path, response.Status, body)
	}
}
