package main

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/stripe"
)

// Runs in a subprocess because it needs process-wide environment variables.
func TestServe_SecondProcessSharesEmulator(t *testing.T) {
	const child = "RETRYPROOF_TEST_SECOND"
	if os.Getenv(child) == "" {
		t.Parallel()
		c := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$", "-test.v")
		c.Env = append(os.Environ(), child+"=1", "STRIPE_API_KEY=sk_test_shared",
			"STRIPE_WEBHOOK_SECRET=whsec_shared")
		if text, err := c.CombinedOutput(); err != nil ||
			!strings.Contains(string(text), "--- PASS: "+t.Name()) {
			t.Errorf("%v:\n%s", err, text)
		}
		return
	}

	tokens := filepath.Join(t.TempDir(), "tokens.json")
	clitest.WriteFile(t, tokens, `{"0123456789abcdef":"u1"}`)
	for _, flags := range [][]string{nil, {"--tokens", tokens, "--psp", "emulator", "--push", "emulator"}} {
		data := t.TempDir()
		first := startServe(t, data, flags...)
		for _, path := range []string{"/outside/psp", "", "/"} {
			second := startServe(t, t.TempDir(), "--store",
				"sqlite:"+filepath.Join(data, "ledger.db"), "--psp", first.url+path)
			if got := second.payOrder("paid"+strings.ReplaceAll(path, "/", "-"), "key-1"+path, 3000); got.status != http.StatusCreated {
				t.Errorf("--psp …%s: got %+v, want 201", path, got)
			}

			declined := second.do("POST", "/payments", "", "key-2"+path,
				`{"order_id":"42","amount":500,"currency":"USD","payment_method":"pm_declined","merchant_id":"m1"}`)
			if declined.status != http.StatusPaymentRequired {
				t.Errorf("--psp …%s: got %+v, want 402", path, declined)
			}

			got := second.do("POST", "/admin/reconcile.json", "demo-operator", "",
				`{"reason":"test","from":"`+time.Now().UTC().Add(-time.Hour).Format(time.RFC3339)+`","to":"`+time.Now().UTC().Add(time.Hour).Format(time.RFC3339)+`"}`)
			if got.status != http.StatusOK || !strings.Contains(got.body, `"payments":{`) ||
				strings.Contains(got.body, `"kind"`) {
				t.Errorf("--psp …%s: a reconciliation: got %+v, want 200 without a difference", path, got)
			}

			second.stop()
		}

		first.stop()
	}
}

func TestServe_EmulatorRejectsWrongAPIKey(t *testing.T) {
	t.Parallel()
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")
	for _, base := range []string{s.url, s.url + "/outside/psp"} {
		client, err := stripe.New(stripe.Config{BaseURL: base, APIKey: "sk_test_wrong"})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := client.Charge(t.Context(), psp.ChargeRequest{
			Key:       "k",
			Reference: "r",
			Amount:    5,
			Currency:  "USD",
			Method:    "pm_1",
		}); err == nil {
			t.Errorf("%s: got %+v, want an error", base, got)
		}
	}

	s.stop()
}
