package retryproof_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

func TestNoEffect_FreesKeyOnlyIfNoEarlierSendMayHaveUsedIt(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/drop" {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	t.Cleanup(server.Close)
	answers, drops, refuses := server.URL, server.URL+"/drop", "http://127.0.0.1:1"
	never, within := retryproof.Never(), retryproof.Within(time.Hour)

	tests := map[string]struct {
		repeat     retryproof.Repeat
		sendsOnce  bool
		sends      []string
		plainError bool
		failure    bool
		conclusive bool
		want       retrytype.Outcome
	}{
		"one 429":                       {repeat: never, sends: []string{answers}, want: retrytype.NotDone},
		"only refused connections":      {repeat: never, sends: []string{refuses, refuses}, want: retrytype.NotDone},
		"dropped, then refused":         {repeat: never, sends: []string{drops, refuses}, want: retrytype.Unknown},
		"dropped, then 409":             {repeat: within, sends: []string{drops, answers}, failure: true, want: retrytype.Unknown},
		"dropped, then conclusive":      {repeat: within, sends: []string{drops, answers}, failure: true, conclusive: true, want: retrytype.NotDone},
		"answered, then 429":            {repeat: never, sends: []string{answers, answers}, want: retrytype.Unknown},
		"an SDK without the context":    {repeat: within, want: retrytype.Unknown},
		"sends once, after a login":     {repeat: within, sendsOnce: true, sends: []string{answers, answers}, want: retrytype.NotDone},
		"sends once, but was seen not":  {repeat: within, sendsOnce: true, sends: []string{drops, answers}, want: retrytype.Unknown},
		"sends once, plain dial error":  {repeat: never, sendsOnce: true, sends: []string{refuses}, plainError: true, want: retrytype.NotDone},
		"a dial error after a redirect": {repeat: never, sendsOnce: true, sends: []string{answers, refuses}, plainError: true, want: retrytype.Unknown},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := apptest.NewMailer(apptest.NewApp(t), func(op *apptest.MailOperation) {
				op.Repeat, op.SendsOnce = tt.repeat, tt.sendsOnce
				op.Call = func(ctx context.Context, _, _ string) (_ string, err error) {
					for _, url := range tt.sends {
						request, _ := http.NewRequestWithContext(context.WithoutCancel(ctx), http.MethodPost, url, nil)
						request.Close = true
						_, err = server.Client().Do(request)
					}
					if tt.failure {
						return "", &retryproof.Failure{Code: "409", Conclusive: tt.conclusive}
					}
					if tt.plainError {
						return "", err
					}
					return "", retryproof.NoEffect(err)
				}
			})

			_, err := m.Op.Do(t.Context(), apptest.Scope, "ann")
			apptest.Equal(t, "outcome", retrytype.OutcomeOf(err), tt.want)
			_, _, err = m.Op.Void(t.Context(), apptest.Scope)
			freed := tt.want == retrytype.NotDone && !tt.failure
			apptest.Equal(t, "the key can be voided", retrytype.CodeOf(err) == retrytype.CodeVoid, freed)
		})
	}
}
