package admin_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const (
	jsonType  = "application/json"
	formType  = "application/x-www-form-urlencoded"
	eraseJSON = `{"kind":"erase","targets":["ann"],"reason":"r"}`
	eraseForm = "kind=erase&target=ann&reason=r"
)

func as(name string, err error) func(*http.Request) (string, error) {
	return func(*http.Request) (string, error) { return name, err }
}

func (s *shop) console() http.Handler {
	return must(s.Handler(admin.Config{Authorize: as("olga", nil)}))
}

func (s *shop) keys() *idempotency.Keys[store.DB] {
	return idempotency.New(s.client, idempotency.Config{Caller: as("ann", nil)})
}

func send(h http.Handler, request, body string, headers ...string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(request, " ")
	r, w := httptest.NewRequest(method, target, strings.NewReader(body)), httptest.NewRecorder()
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	h.ServeHTTP(w, r)
	return w
}

// post submits a form, as a browser does.
func post(h http.Handler, page, form string) *httptest.ResponseRecorder {
	return send(h, "POST /"+page, form, "Content-Type", formType, "Sec-Fetch-Site", "same-origin")
}

func wantPage(t *testing.T, w *httptest.ResponseRecorder, status int, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(w.Body.String(), text) {
			t.Fatalf("the page lacks %q: %s", text, w.Body)
		}
	}
	equal(t, "status", w.Code, status)
}

// CORS middleware that allows every origin is common, and would let any site read stored requests.
func TestHandler_OverridesCORS(t *testing.T) {
	t.Parallel()
	console := must(newShop(t).Handler(admin.Config{Authorize: as("olga", nil)}))
	cors := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Access-Control-Allow-Origin", r.Header.Get("Origin"))
		console.ServeHTTP(w, r)
	})

	w := send(cors, "GET /work.json", "", "Origin", "https://other.example")
	equal(t, "status", w.Code, http.StatusOK)
	equal(t, "allowed origin", w.Header().Get("Access-Control-Allow-Origin"), "")
}

func TestHandler_RequiresAuthorization(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	equal(t, "zero config", codeOf(s.Handler(admin.Config{})), retrytype.CodeInvalid)

	for _, c := range []struct {
		actor string
		err   error
		want  int
	}{
		{"", nil, 401},
		{"olga", errTimeout, 401},
		{"olga", retrytype.Reject(retrytype.CodeForbidden, "read only", nil), 403},
	} {
		h := must(s.Handler(admin.Config{Authorize: as(c.actor, c.err), Challenge: "Basic"}))
		for _, request := range []string{"GET /", "GET /work.json", "GET /console.js", "POST /actions.json"} {
			w := send(h, request, eraseJSON, "Content-Type", jsonType)
			equal(t, request, w.Code, c.want)
			equal(t, "challenge", w.Header().Get("WWW-Authenticate"), "Basic")
		}
	}
	equal(t, "actions", len(all(s, s.Actions, admin.Filter{})), 0)
}

func TestHandler_RejectsForgedRequests(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	h := s.console()
	form := func(headers ...string) int {
		return send(h, "POST /a/actions", eraseForm+"&actor=eve", append(headers, "Content-Type", formType)...).Code
	}
	api := func(contentType, body string) int {
		return send(h, "POST /a/actions.json", body, "Content-Type", contentType).Code
	}

	equal(t, "other site", form("Sec-Fetch-Site", "cross-site"), 403)
	equal(t, "sibling domain", form("Sec-Fetch-Site", "same-site"), 403)
	equal(t, "other origin", form("Origin", "https://evil.example"), 403)
	equal(t, "opaque origin", form("Origin", "null"), 403)
	equal(t, "no origin", form(), 400)
	equal(t, "JSON in a text form", api("text/plain", eraseJSON), 400)
	equal(t, "chosen actor", api(jsonType, `{"Actor":"eve",`+eraseJSON[1:]), 400)
	equal(t, "huge body", api(jsonType, eraseJSON+strings.Repeat(" ", 1<<20)), 400)
	send(h, "GET /a/actions?"+eraseForm, "")
	equal(t, "actions", len(all(s, s.Actions, admin.Filter{})), 0)

	equal(t, "own form", form("Sec-Fetch-Site", "same-origin"), 303)
	equal(t, "script", api(jsonType, eraseJSON), 200)
	equal(t, "actions", len(all(s, s.Actions, admin.Filter{Contains: "olga"})), 2)
}

func TestHandler_EscapesStoredText(t *testing.T) {
	t.Parallel()
	const markup = `"'></textarea><xss>`
	s := newShop(t)
	h := s.console()
	s.callErr, s.handleErr = errors.New(markup), retrytype.Reject(retrytype.CodePermanent, markup, nil)

	id := s.unknown(markup, markup)
	must(admin.New(s.client).RecordConflict(t.Context(), retrytype.ID(id), markup, markup))
	s.deadLetters(retryproof.Event{ID: markup, Type: markup, Group: markup, Body: []byte(markup + "\xff")})
	s.submit(s.Admin, admin.Command{Kind: admin.Retry, Targets: []string{markup}, Actor: markup, Reason: markup}, admin.Failed)

	s.callErr = retryproof.NoEffect(s.callErr)
	s.start("rejected", 0)
	s.step("recover:pay")

	letter := s.deadLetters()[0]
	pages := []string{
		"overview", "work", "work?state=retrying", "work?state=unknown", "conflicts", "dead-letters", "actions",
		"search?key=" + url.QueryEscape(markup), "search?contains=" + url.QueryEscape(markup),
		"request?id=" + id, "request?id=" + url.QueryEscape(letter),
	}
	for _, page := range pages {
		name, query, _ := strings.Cut(page, "?")
		for _, suffix := range []string{"", ".json"} {
			w := send(h, "GET /"+name+suffix+"?"+query, "")
			equal(t, page+suffix, w.Code, 200)
			equal(t, page+" shows the text", strings.Contains(w.Body.String(), "xss"), true)
			equal(t, page+" contains markup", strings.Contains(w.Body.String(), "<xss"), false)
		}
	}
}

func FuzzHandler_Query(f *testing.F) {
	for _, query := range []string{"", "contains=%00%ff", "limit=x", "limit=-1", "after=!", "after=eyJuIjoiXHUwMDAwIiwiaSI6IiUifQ", "name=%ff", "id=%00", "id=%00/%ff", "id=/", "caller=a", "state=sagas&name=%ff", "action=%00"} {
		f.Add(query)
	}
	f.Fuzz(func(t *testing.T, query string) {
		values, _ := url.ParseQuery(query)
		h := newShop(t).console()
		for _, page := range []string{"", "search", "queues", "work", "conflicts", "dead-letters", "request", "actions", "layout", "error"} {
			if w := send(h, "GET /"+page+"?"+values.Encode(), ""); w.Code >= 500 {
				t.Errorf("%s: got %d: %s", page, w.Code, w.Body)
			}
		}
	})
}

func TestOverview_CoversTheLastHour(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	h := s.console()
	for range 3 {
		must(s.once("ann", "k"))
	}

	type minute struct{ Handled, Duplicates int }
	for _, want := range []minute{{1, 2}, {}} {
		var got struct{ Minutes [60]minute }
		equal(t, "decode", json.Unmarshal(send(h, "GET /overview.json", "").Body.Bytes(), &got), nil)
		equal(t, "minutes", got.Minutes, [60]minute{59: want})
		s.clock.Advance(time.Hour)
	}
}

func TestResolve_SuppliesMiddlewareResponse(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	gateway := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	route := must(s.keys().Middleware("legacy", idempotency.External{Repeat: retryproof.Never()})).Handler(gateway)
	send(route, "POST /orders", "", "Idempotency-Key", "k")

	id := string(all(s, s.Unknown, admin.Filter{})[0].ID)
	s.submit(s.Admin, resolution("SUCCEEDED", `{"status":500}`, id), admin.Failed)
	s.submit(s.Admin, resolution("SUCCEEDED", `{"status":201,"body":"order 7"}`, id), admin.Done)

	w := send(route, "POST /orders", "", "Idempotency-Key", "k")
	equal(t, "status", w.Code, 201)
	equal(t, "body", w.Body.String(), "order 7")
}

func TestReadyHandler_NeedsWritableDatabase(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	h := s.ReadyHandler()
	equal(t, "healthy", send(h, "GET /", "").Code, 200)

	s.db.update = func(string, func() error) error { return store.Unavailable(errTimeout) }
	equal(t, "cached", send(h, "GET /", "").Code, 200)
	s.clock.Advance(time.Second)
	equal(t, "read-only", send(h, "GET /", "").Code, 503)
}

// Over plain HTTP, a browser sends no Sec-Fetch-Site, so its Origin is compared with the Host header.
func TestHandler_NamesTheRemedyForAReplacedHost(t *testing.T) {
	t.Parallel()
	console := newShop(t).console()

	for _, accept := range []string{"text/html", jsonType} {
		w := send(console, "POST /actions", eraseForm,
			"Content-Type", formType, "Accept", accept, "Origin", "http://proxy.example")
		wantPage(t, w, http.StatusForbidden, "Host header")
		equal(t, "asks to sign in", strings.Contains(w.Body.String(), "Sign in"), false)
	}
}
