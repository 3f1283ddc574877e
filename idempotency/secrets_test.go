package idempotency_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// A hash in any table would let its reader test guesses of the body.
func TestFingerprintSecrets_NoTableHoldsAnUnkeyedHash(t *testing.T) {
	t.Parallel()
	oldSecret, newSecret := strings.Repeat("o", 32), strings.Repeat("n", 32)
	unkeyed := regexp.MustCompile(`\d=[0-9a-z]{32}`)

	eachHandlerMode(t, func(t *testing.T, m mode) {
		w := newBase(t, newDB(), idempotency.Config{})
		post := func(body string, secrets ...string) int {
			client, err := retryproof.New(w.db, retryproof.Config{Service: "test", FingerprintSecrets: secrets})
			if err != nil {
				t.Fatal(err)
			}
			w.keys = idempotency.New(client, idempotency.Config{Caller: bearer})
			handler := m.wrap(w, "test", w.counted(func(rw http.ResponseWriter, _ *http.Request) {
				rw.WriteHeader(http.StatusCreated)
			}))

			r := httptest.NewRequest(http.MethodPost, "/cards", strings.NewReader(body))
			r.Header.Set("Authorization", "Bearer ann")
			r.Header.Set("Content-Type", "application/json")
			r.Header.Set(idempotency.HeaderKey, "k1")
			response := httptest.NewRecorder()
			handler.ServeHTTP(response, r)
			return response.Code
		}

		got := fmt.Sprint(
			post(`{"card":"4242"}`, oldSecret),
			post(`{ "card": "4242" }`, newSecret, oldSecret),
			post(`{"card":"4243"}`, newSecret, oldSecret),
			post(`{"card":"4242"}`, newSecret),
			w.runs.Load(),
		)
		if want := "201 201 422 503 1"; got != want {
			t.Errorf("statuses and runs: got %s, want %s", got, want)
		}

		if rows := w.dump(); unkeyed.MatchString(rows) || !strings.Contains(rows, "2=") {
			t.Errorf("got %s, want only keyed fingerprints", rows)
		}
	})
}
