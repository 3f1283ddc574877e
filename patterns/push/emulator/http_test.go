package emulator_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func serve(t *testing.T, e *emulator.Emulator) *httptest.Server {
	t.Helper()
	s := httptest.NewServer(e.Handler())
	t.Cleanup(s.Close)
	return s
}

func call(t *testing.T, method, url, body string) (int, string, http.Header) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}

	response, err := ownClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()

	data, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, string(data), response.Header
}

func TestHandler_ServesScreen(t *testing.T) {
	t.Parallel()
	e := open(t, emulator.Config{})
	s := serve(t, e)
	if status, body, _ := call(t, "GET", s.URL+"/screen/u1", ""); status != 200 ||
		!strings.Contains(body, `"notifications":[]`) {
		t.Errorf("empty screen: %d %s", status, body)
	}

	for range 2 {
		if status, body, _ := call(t, "POST", s.URL+"/send", `{"to":"u1","replace_id":"pay_7","title":"Paid","body":"$30.00"}`); status != 204 {
			t.Fatalf("send: %d %s", status, body)
		}
	}

	for _, url := range []string{s.URL + "/screen/u1", httptestScreen(t, e) + "?to=u1"} {
		_, body, header := call(t, "GET", url, "")
		var got struct {
			To            string
			Shown, Alerts int
			Notifications []struct {
				Title, Body string
				ReplaceID   string `json:"replace_id"`
				At          time.Time
				Alerts      int
			}
		}

		if err := json.Unmarshal([]byte(body), &got); err != nil {
			t.Fatal(err)
		}
		if got.To != "u1" || got.Shown != 1 || got.Alerts != 2 ||
			got.Notifications[0].ReplaceID != "pay_7" || got.Notifications[0].Alerts != 2 ||
			got.Notifications[0].At.IsZero() {
			t.Errorf("screen = %s", body)
		}
		if header.Get("Cache-Control") != "no-store" {
			t.Errorf("the screen may be cached: %v", header)
		}
	}

	if _, body, _ := call(t, "GET", s.URL+"/totals", ""); body != `{"shown":1,"alerts":2}`+"\n" {
		t.Errorf("totals = %s", body)
	}
}

func httptestScreen(t *testing.T, e *emulator.Emulator) string {
	t.Helper()
	s := httptest.NewServer(e.ScreenHandler())
	t.Cleanup(s.Close)
	return s.URL
}

func TestHandler_IgnoresContentType(t *testing.T) {
	t.Parallel()
	e := open(t, emulator.Config{})
	s := serve(t, e)
	r, err := http.NewRequestWithContext(
		t.Context(),
		"POST",
		s.URL+"/send",
		strings.NewReader(`{"to":"u1","title":"x"}`),
	)
	if err != nil {
		t.Fatal(err)
	}

	response, err := ownClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}

	_ = response.Body.Close()
	if got := e.Totals(); response.StatusCode != 204 || got.Alerts != 1 {
		t.Errorf("got %d and %+v, want 204 and one alert", response.StatusCode, got)
	}
}

func TestHandler_RejectsBadRequests(t *testing.T) {
	t.Parallel()
	e := open(t, emulator.Config{})
	s := serve(t, e)
	for _, c := range []struct {
		body   string
		status int
		code   retrytype.Code
	}{
		{`{"to":"u1","title":"x","extra":1}`, 400, retrytype.CodeInvalid},
		{`{"to":"u1","title":"x"} {}`, 400, retrytype.CodeInvalid},
		{`{"to":1}`, 400, retrytype.CodeInvalid},
		{`{"title":"x"}`, 400, retrytype.CodeInvalid},
		{`[`, 400, retrytype.CodeInvalid},
		{`null`, 400, retrytype.CodeInvalid},
		{`{"to":"` + strings.Repeat("u", 20<<10) + `"}`, 413, retrytype.CodeTooLarge},
		{`{"to":"u1","title":"x"}` + strings.Repeat(" ", 20<<10), 413, retrytype.CodeTooLarge},
	} {
		status, body, header := call(t, "POST", s.URL+"/send", c.body)
		var problem struct{ Code retrytype.Code }
		if err := json.Unmarshal([]byte(body), &problem); err != nil {
			t.Fatal(err)
		}
		if status != c.status || problem.Code != c.code ||
			header.Get("Content-Type") != "application/problem+json" {
			t.Errorf("%.60s: %d %s, want %d %s", c.body, status, body, c.status, c.code)
		}
	}

	if got := e.Totals(); got.Alerts != 0 {
		t.Errorf("totals = %+v, want none", got)
	}
	if status, _, _ := call(t, "GET", httptestScreen(t, e), ""); status != 400 {
		t.Errorf("screen without a recipient: %d, want 400", status)
	}
}

func TestHandler_ManagesFaults(t *testing.T) {
	t.Parallel()
	s := serve(t, open(t, emulator.Config{}))
	url := s.URL + "/_emulator/faults"
	if status, body, _ := call(t, "POST", url, `{"kind":"delay","next":2,"delay_ms":1500,"to":"u1"}`); status != 201 {
		t.Fatalf("add: %d %s", status, body)
	}

	want := `{"faults":[{"kind":"delay","next":2,"delay_ms":1500,"to":"u1"}]}` + "\n"
	if _, got, _ := call(t, "GET", url, ""); got != want {
		t.Errorf("faults = %s, want %s", got, want)
	}

	for _, bad := range []string{
		`{"kind":"explode"}`,
		`{"kind":"delay"}`,
		`{"kind":"delay","delay_ms":9223372036854775807}`,
		`{"kind":"reject","next":-1}`,
		`{"knd":"reject"}`,
	} {
		if status, body, _ := call(t, "POST", url, bad); status != 400 {
			t.Errorf("%s: %d %s, want 400", bad, status, body)
		}
	}

	if status, _, _ := call(t, "DELETE", url, ""); status != 204 {
		t.Errorf("clear: %d, want 204", status)
	}
	if _, got, _ := call(t, "GET", url, ""); got != `{"faults":[]}`+"\n" {
		t.Errorf("faults = %s, want none", got)
	}
}

func TestClient_ClassifiesFaults(t *testing.T) {
	t.Parallel()
	e := open(t, emulator.Config{})
	s := serve(t, e)
	client := &emulator.Client{BaseURL: s.URL + "/", HTTP: s.Client()}
	script := func(kind emulator.FaultKind) func() {
		return func() {
			if err := e.AddFault(emulator.Fault{Kind: kind}); err != nil {
				t.Fatal(err)
			}
		}
	}

	for _, c := range []struct {
		name   string
		before func()
		want   retrytype.Outcome
		alerts int64
	}{
		{"accepted", func() {}, retrytype.Done, 1},
		{"reply lost", script(emulator.FaultLoseReply), retrytype.Unknown, 2},
		{"rejected", script(emulator.FaultReject), retrytype.NotDone, 2},
		{"accepted again", func() {}, retrytype.Done, 3},
	} {
		c.before()
		err := client.Send(t.Context(), note("pay_7", "x"))
		if got := retrytype.OutcomeOf(err); got != c.want || e.Totals().Alerts != c.alerts {
			t.Errorf("%s: %v (%v) with %d alerts, want %v with %d",
				c.name, got, err, e.Totals().Alerts, c.want, c.alerts)
		}
		if c.name == "rejected" {
			if re := new(retrytype.Error); !errors.As(err, &re) || re.RetryAfter != time.Second ||
				re.Code != retrytype.CodeUnavailable {
				t.Errorf("got %#v, want CodeUnavailable with a RetryAfter of 1 s", err)
			}
		}
	}

	client.BaseURL = "http://127.0.0.1:1" // never assigned to a test server
	if err := client.Send(t.Context(), note("pay_7", "x")); retrytype.OutcomeOf(err) != retrytype.NotDone {
		t.Errorf("closed port: %v, want NotDone", err)
	}
}

func TestClient_ClassifiesResponses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		status int
		body   string
		want   retrytype.Outcome
		code   retrytype.Code
	}{
		{200, "", retrytype.Done, ""},
		{307, "", retrytype.Unknown, retrytype.CodeUnknown},
		{400, `{"code":"invalid"}`, retrytype.NotDone, retrytype.CodeInvalid},
		{400, "", retrytype.NotDone, retrytype.CodeInvalid},
		{401, `{"code":"permanent"}`, retrytype.NotDone, retrytype.CodeUnauthorized},
		{403, "", retrytype.NotDone, retrytype.CodeUnavailable},
		{404, "no such page", retrytype.NotDone, retrytype.CodeUnavailable},
		{410, "", retrytype.NotDone, retrytype.CodePermanent},
		{413, "", retrytype.NotDone, retrytype.CodeInvalid},
		{422, `{"code":"invalid"}`, retrytype.NotDone, retrytype.CodeInvalid},
		{408, "", retrytype.Unknown, retrytype.CodeUnknown},
		{429, "", retrytype.NotDone, retrytype.CodeRateLimited},
		{500, `{"code":"unknown"}`, retrytype.Unknown, retrytype.CodeUnknown},
		{502, "", retrytype.Unknown, retrytype.CodeUnknown},
		{503, "", retrytype.Unknown, retrytype.CodeUnknown},
		{503, `{"code":"unavailable"}`, retrytype.NotDone, retrytype.CodeUnavailable},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "/send")
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.body)
		}))
		err := (&emulator.Client{BaseURL: s.URL, HTTP: s.Client()}).Send(t.Context(), note("pay_7", "x"))
		s.Close()
		if got := retrytype.OutcomeOf(err); got != c.want || retrytype.CodeOf(err) != c.code {
			t.Errorf("%d %s: %v %s, want %v %s", c.status, c.body, got, retrytype.CodeOf(err), c.want, c.code)
		}
	}

	for _, url := range []string{"", "ftp://x", "http://", "://"} {
		if err := (&emulator.Client{BaseURL: url}).Send(t.Context(), push.Notification{To: "u1", Title: "x"}); retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("base URL %q: %v, want NotDone", url, err)
		}
	}
}

func TestClient_CancelInFlightIsUnknown(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	release := make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		cancel()
		<-release
	}))

	t.Cleanup(s.Close)
	t.Cleanup(func() { close(release) })
	client := &emulator.Client{BaseURL: s.URL, HTTP: s.Client()}
	if err := client.Send(ctx, note("pay_7", "x")); err == nil || retrytype.OutcomeOf(err) != retrytype.Unknown {
		t.Errorf("canceled during the send: %v, want Unknown", err)
	}
	if err := client.Send(ctx, note("pay_7", "x")); retrytype.OutcomeOf(err) != retrytype.NotDone {
		t.Errorf("canceled before the send: %v, want NotDone", err)
	}
}

func FuzzHandler(f *testing.F) {
	f.Add([]byte(`{"to":"u1","replace_id":"pay_7","title":"Paid","body":"x"}`))
	f.Add([]byte(`{"kind":"reject"}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		e := open(t, emulator.Config{})
		for _, path := range []string{"/send", "/_emulator/faults"} {
			r := httptest.NewRequest("POST", path, strings.NewReader(string(body)))
			r.Header.Set("Content-Type", "application/json")
			w := httptest.NewRecorder()
			e.Handler().ServeHTTP(w, r)
			if w.Code >= 500 {
				t.Errorf("%s: %d %s", path, w.Code, w.Body)
			}
		}
	})
}

// ownClient avoids the default transport, whose idle connections every httptest.Server closes.
var ownClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
