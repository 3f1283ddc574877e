package apns_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/push/drivers/apns"
	"github.com/retryproof/retryproof/patterns/push/pushtest"
	"github.com/retryproof/retryproof/retrytype"
)

func open(t *testing.T, s *httptest.Server) *apns.Client {
	t.Helper()
	c, err := apns.New(apns.Config{
		Key:    pushtest.AppleKey(t),
		KeyID:  "ABC123DEFG",
		TeamID: "DEF123GHIJ",
		Topic:  pushtest.App,
		URL:    s.URL,
		HTTP:   s.Client(),
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func rejection(status int, reason string, outcome retrytype.Outcome, code retrytype.Code) pushtest.Rejection {
	return pushtest.Rejection{
		Response: pushtest.Response{Status: status, Body: `{"reason":"` + reason + `"}`},
		Outcome:  outcome,
		Code:     code,
		Gone:     code == retrytype.CodePermanent,
	}
}

func provider() pushtest.Provider {
	return pushtest.Provider{
		Open: func(t *testing.T, s *httptest.Server) (pushtest.Driver, string) {
			return open(t, s), pushtest.IPhone
		},
		Read: pushtest.ReadAPNs,
		Accepted: pushtest.Response{
			Status: 200,
			Header: map[string]string{"Apns-Id": "eabeae54-14a8-11e5-b60b-1697f925ec7b"},
		},
		Rejections: []pushtest.Rejection{
			rejection(410, "Unregistered", retrytype.NotDone, retrytype.CodePermanent),
			rejection(400, "BadDeviceToken", retrytype.NotDone, retrytype.CodeInvalid),
			rejection(400, "PayloadEmpty", retrytype.NotDone, retrytype.CodeInvalid),
			rejection(400, "DeviceTokenNotForTopic", retrytype.NotDone, retrytype.CodeUnavailable),
			rejection(400, "TopicDisallowed", retrytype.NotDone, retrytype.CodeUnavailable),
			rejection(403, "InvalidProviderToken", retrytype.NotDone, retrytype.CodeUnavailable),
			rejection(429, "TooManyRequests", retrytype.NotDone, retrytype.CodeRateLimited),
			rejection(500, "InternalServerError", retrytype.Unknown, retrytype.CodeUnknown),
			rejection(503, "ServiceUnavailable", retrytype.Unknown, retrytype.CodeUnknown),
			rejection(200, "InternalServerError", retrytype.Unknown, retrytype.CodeUnknown), // an error body with status 200
			{
				Response: pushtest.Response{Status: 502, Body: "<html>"},
				Outcome:  retrytype.Unknown,
				Code:     retrytype.CodeUnknown,
			},
		},
	}
}

func TestClient_Conformance(t *testing.T) { pushtest.Run(t, provider()) }

func TestSend_RefreshesExpiredToken(t *testing.T) {
	t.Parallel()
	var seen []string
	p := provider()
	p.Read = func(r *http.Request) (pushtest.Message, error) {
		seen = append(seen, r.Header.Get("Authorization"))
		return pushtest.ReadAPNs(r)
	}

	s := pushtest.NewServer(t, p)
	c := open(t, s.Server)
	n := push.Notification{To: pushtest.IPhone, ReplaceID: "pay_7", Title: "Paid"}
	s.Reject(pushtest.Response{Status: 403, Body: `{"reason":"ExpiredProviderToken"}`})
	if _, err := c.Send(t.Context(), n); retrytype.OutcomeOf(err) != retrytype.NotDone ||
		retrytype.CodeOf(err) != retrytype.CodeUnauthorized {
		t.Errorf("got %v, want NotDone with CodeUnauthorized", err)
	}

	for range 2 {
		if _, err := c.Send(t.Context(), n); err != nil {
			t.Error(err)
		}
	}

	if seen[0] == seen[1] || seen[1] != seen[2] {
		t.Error("want exactly one token refresh")
	}
}

func TestSend_ReportsSinceWhenATokenIsGone(t *testing.T) {
	t.Parallel()
	s := pushtest.NewServer(t, provider())
	s.Reject(pushtest.Response{Status: 410, Body: `{"reason":"Unregistered","timestamp":1800000000000}`})

	_, err := open(t, s.Server).Send(t.Context(), push.Notification{To: pushtest.IPhone, Title: "Paid"})
	if gone, _ := errors.AsType[core.GoneSince](err); !errors.Is(err, push.ErrGone) || gone.At.Unix() != 1_800_000_000 {
		t.Errorf("got %v since %v, want ErrGone since the response's timestamp", err, gone.At)
	}
}

func TestNew_ReportsAllConfigErrors(t *testing.T) {
	t.Parallel()
	_, err := apns.New(apns.Config{Key: []byte("secret")})
	for _, want := range []string{"KeyID", "TeamID", "Topic", ".p8"} {
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want it to name %s and no secret", err, want)
		}
	}
}

func TestSend_RejectsPathInjection(t *testing.T) {
	t.Parallel()
	s := pushtest.NewServer(t, provider()) // fails the test on any other path
	for _, to := range []string{"", "../../x", "00fc?x=1", "zz"} {
		if _, err := open(t, s.Server).Send(t.Context(), push.Notification{To: to, Title: "x"}); !errors.Is(err, push.ErrGone) {
			t.Errorf("%q: got %v, want ErrGone", to, err)
		}
	}
}

// unsent records the host of a request without sending it.
type unsent struct{ host string }

func (u *unsent) RoundTrip(r *http.Request) (*http.Response, error) {
	u.host = r.URL.Host
	return nil, errors.New("not sent")
}

// The sandbox rejects production tokens, which would unregister their devices.
func TestNew_DefaultsToProduction(t *testing.T) {
	t.Parallel()
	got := &unsent{}
	c, err := apns.New(apns.Config{
		Key:    pushtest.AppleKey(t),
		KeyID:  "ABC123DEFG",
		TeamID: "DEF123GHIJ",
		Topic:  pushtest.App,
		HTTP:   &http.Client{Transport: got},
	})
	if err != nil {
		t.Fatal(err)
	}

	_, _ = c.Send(t.Context(), push.Notification{To: pushtest.IPhone, Title: "Paid"})
	if want := "api.push.apple.com"; got.host != want {
		t.Errorf("got %q, want %q", got.host, want)
	}
}
