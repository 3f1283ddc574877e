package stripe_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/retryproof/retryproof/payments/psp/stripe"
)

func TestAccount_ReadsTheIDWhereTheAPIGivesIt(t *testing.T) {
	t.Parallel()
	const denied = `{"error":{"message":"The provided key 'rk_live_***' does not have the required permissions ` +
		`for this endpoint on account 'acct_1'. Having the 'rak_accounts_kyc_basic_read' permission would help."}}`

	for name, tt := range map[string]struct {
		status   int
		body, id string
		fails    bool
	}{
		"secret key":     {status: 200, body: `{"id":"acct_1"}`, id: "acct_1"},
		"restricted key": {status: 403, body: denied, id: "acct_1"},
		"withheld":       {status: 403, body: `{"error":{}}`},
		"no endpoint":    {status: 404, body: "not found"},
		"cut short":      {status: 200, body: `{"id":`, fails: true},
		"invalid key":    {status: 401, body: `{"error":{}}`, fails: true},
		"outage":         {status: 503, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(tt.status)
				_, _ = io.WriteString(w, tt.body)
			}))
			defer server.Close()

			client, err := stripe.New(stripe.Config{BaseURL: server.URL, APIKey: "rk_live_1", HTTPClient: server.Client()})
			if err != nil {
				t.Fatal(err)
			}
			got, err := client.Account(t.Context())
			if got.ID != tt.id || got.Mode != "live" || got.Credential == "" || (err != nil) != tt.fails {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}
