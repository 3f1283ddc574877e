package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
)

// A redirect makes net/http send a second request, as an SDK's retry does. The caller sees only the
// second request's error, although the first one charged the card.
func TestCharge_RefusedConnectionAfterSendIsUnknown(t *testing.T) {
	t.Parallel()
	unreachable := fmt.Sprint("http://127.0.0.1:", testservice.FreePort(t))
	api := httptest.NewServer(http.RedirectHandler(unreachable, http.StatusSeeOther))
	t.Cleanup(api.Close)

	_, err := provider(api.URL).charge(t.Context(), "k1", Payment{Cents: 300})
	if got := retrytype.OutcomeOf(err); got != retrytype.Unknown {
		t.Errorf("got the outcome %v (%v), want it to be unknown", got, err)
	}
}
