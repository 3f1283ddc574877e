package idempotency_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/memory"
)

// routed is a middleware inside of a mux, around one handler per pattern; the handlers
// answer with the pattern.
func routed(w *world, patterns ...string) *http.ServeMux {
	mux := http.NewServeMux()
	for _, p := range patterns {
		mux.Handle(p, w.mw.Handler(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) {
			w.runs.Add(1)
			_, _ = rw.Write([]byte(p))
		})))
	}
	return mux
}

// runsOf sends one key to all URLs and counts the handler's runs.
func runsOf(t *testing.T, w *world, h http.Handler, urls ...string) int64 {
	t.Helper()
	before := w.runs.Load()
	for _, url := range urls {
		rec := httptest.NewRecorder()
		h.ServeHTTP(rec, ask{key: "K1", url: url}.request())
		if rec.Code != http.StatusOK {
			t.Errorf("%s: got %d", url, rec.Code)
		}
	}
	return w.runs.Load() - before
}

// case 59
func TestSpellingsOfOneResourceAreOneEffect(t *testing.T) {
	t.Parallel()
	for name, urls := range map[string][]string{
		"escapes":                            {"/orders/user:42~a/pay", "/orders/user%3A42~a/pay", "/orders/user%3a42~a/pay", "/orders/%75ser:42%7Ea/p%61y"},
		"delimiters":                         {"/orders/a;b,(c)!/pay", "/orders/a%3Bb%2C%28c%29%21/pay", "/orders/a%3bb,%28c)!/pay"},
		"letters":                            {"/orders/caf%C3%A9/pay", "/orders/caf%c3%a9/pay"},
		"slash":                              {"/orders/a%2Fb/pay", "/orders/a%2fb/pay"},
		"query":                              {"/orders/1/pay?b=%3a&a=1+2&b=", "/orders/1/pay?a=1%202&b=:&b", "/orders/1/pay?b=%3A&&b&a=1%202"},
		"no query":                           {"/orders/1/pay", "/orders/1/pay?", "/orders/1/pay?&"},
		"half a query that no handler reads": {"/orders/1/pay?x;y&a=%7E", "/orders/1/pay?a=~&x;y"},
	} {
		inside := newWorld(t, idempotency.Config{}, ok("paid"))
		if got := runsOf(t, inside, routed(inside, "POST /orders/{id}/pay"), urls...); got != 1 {
			t.Errorf("%s, inside of the router: got %d runs, want 1", name, got)
		}
		outside := newWorld(t, idempotency.Config{}, ok("paid"))
		if got := runsOf(t, outside, outside.next, urls...); got != 1 {
			t.Errorf("%s, outside of the router: got %d runs, want 1", name, got)
		}
	}
}

// case 59, case 11
func TestTwoResourcesNeverShareAnEffect(t *testing.T) {
	t.Parallel()
	urls := []string{"/orders/a/b/pay", "/orders/a%2Fb/pay", "/orders/a%252Fb/pay", "/orders/A%2Fb/pay", "/orders/1/pay", "/orders/1/pay/", "/orders/1%3Fx=1/pay"}
	w := newWorld(t, idempotency.Config{}, ok("paid"))
	if got, want := runsOf(t, w, routed(w, "POST /orders/{rest...}"), urls...), int64(len(urls)); got != want {
		t.Errorf("got %d runs, want %d", got, want)
	}
}

// case 11: a retry that counts itself must not pay again.
func TestAnotherQueryIsAnotherMeaningAndRunsNothing(t *testing.T) {
	t.Parallel()
	queries := []string{"", "?x=1", "?X=1", "?x=1&x=2", "?x=2&x=1", "?x=1%26x=2", "?x=a+b", "?x=a%2Bb"}
	for _, first := range queries {
		w := newWorld(t, idempotency.Config{}, ok("paid"))
		if got := runsOf(t, w, w.next, "/pay"+first); got != 1 {
			t.Errorf("%q: got %d runs, want 1", first, got)
		}
		for _, query := range queries {
			rec := httptest.NewRecorder()
			w.next.ServeHTTP(rec, ask{key: "K1", url: "/pay" + query}.request())
			want := http.StatusUnprocessableEntity
			if query == first {
				want = http.StatusOK
			}
			if rec.Code != want || w.runs.Load() != 1 {
				t.Errorf("%q, then %q: got %d and %d runs, want %d and 1", first, query, rec.Code, w.runs.Load(), want)
			}
		}
	}
}

// case 59: http.StripPrefix shows the handler the end of the path only.
func TestAHandlerThatIsMountedTwiceIsTwoResources(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok("paid"))
	root := http.NewServeMux()
	for _, prefix := range []string{"/shop", "/bank", "/shop/shop"} {
		root.Handle(prefix+"/", http.StripPrefix(prefix, routed(w, "POST /pay", "POST /shop/pay")))
	}
	if got := runsOf(t, w, root, "/shop/pay", "/bank/pay", "/shop/shop/pay", "/shop/p%61y?"); got != 3 {
		t.Errorf("got %d runs, want 3", got)
	}
}

// case 59: wrapped around a router and again inside of it, the handler runs once.
func TestWrappedTwiceAroundAMountIsOneEffect(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok(""))
	outer := w.mw.Handler(http.StripPrefix("/shop", routed(w, "POST /orders/{id}/pay")))
	if got := runsOf(t, w, outer, "/shop/orders/a%3ab/pay", "/shop/orders/a:b/pay"); got != 1 {
		t.Errorf("got %d runs, want 1", got)
	}
	if got := w.seen.of(effect.ObservedFirst); got != 1 {
		t.Errorf("claims: got %d, want 1", got)
	}
}

// Two URLs have one name exactly when a router reads the same values from them.
func FuzzDefaultEndpoint(f *testing.F) {
	for _, s := range [][2]string{{"/a:b", "/a%3Ab"}, {"/a%2Fb", "/a/b"}, {"/a?b=1&a=2", "/a?a=%32&b=1"}, {"/a?b;c", "/a?b%3Bc"}, {"/%25", "/%"}, {"//a", "/a"}} {
		f.Add(s[0], s[1])
	}
	f.Fuzz(func(t *testing.T, a, b string) {
		var names [2]string
		var read [2][]string
		for i, text := range []string{a, b} {
			u, err := url.ParseRequestURI(text)
			if err != nil || u.Path == "" || u.Path[0] != '/' {
				return
			}
			for segment := range strings.SplitSeq(u.EscapedPath(), "/") {
				value, err := url.PathUnescape(segment)
				if err != nil {
					t.Fatal(err)
				}
				read[i] = append(read[i], value)
			}
			names[i] = idempotency.DefaultEndpoint(&http.Request{Method: http.MethodPost, URL: u, RequestURI: text})
		}
		if got, want := names[0] == names[1], slices.Equal(read[0], read[1]); got != want {
			t.Errorf("%q and %q: got %v for %q and %q, want %v", a, b, got, names[0], names[1], want)
		}
	})
}

// case 59: a router's redirect runs nothing, and the path that it leads to is one resource.
func TestAPathThatTheRouterCleansIsTheResourceThatItLeadsTo(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok(""))
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders/{id}/pay/", func(http.ResponseWriter, *http.Request) { w.runs.Add(1) })
	server := httptest.NewServer(w.mw.Handler(mux))
	defer server.Close()
	for _, path := range []string{"//orders/1/pay/", "/orders/./1/pay/", "/x/../orders/1/pay/", "/orders/1/pay", "/orders/1/pay/"} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+path, strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer u1")
		r.Header.Set(idempotency.HeaderKey, "K1")
		resp, err := server.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("%s: got %d, want 200", path, resp.StatusCode)
		}
	}
	w.wantRuns(1)
}

// case 59: who asks about a key must find the effect of the request that had it.
func TestAQuestionFindsTheEffectWhateverItsSpelling(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok("paid"))
	engine, err := effect.New(w.store, effect.Config{Clock: w.clock})
	if err != nil {
		t.Fatal(err)
	}
	mux := routed(w, "POST /orders/{id}/pay")
	mux.HandleFunc("POST /orders/{id}/pay/resolve", func(rw http.ResponseWriter, r *http.Request) {
		about, err := http.NewRequestWithContext(r.Context(), http.MethodPost, strings.TrimSuffix(r.URL.EscapedPath(), "/resolve"), nil)
		if err != nil {
			t.Fatal(err)
		}
		scope := scopeOf(idempotency.DefaultEndpoint(about), "u1", "K1")
		d, err := engine.Resolve(r.Context(), effect.Request{Scope: scope, GuardID: retryproof.DeriveScoped("effect", scope)})
		if err != nil || d.Verdict != effect.Replay {
			t.Errorf("%s: got %+v %v, want the recorded answer", r.URL, d, err)
		}
		_, _ = rw.Write([]byte("asked"))
	})
	runsOf(t, w, mux, "/orders/user:42~a/pay", "/orders/user%3a42~a/pay/resolve")
	w.wantRuns(1)
}

// case 99
func TestMethodsAreProtectedWhateverTheirCase(t *testing.T) {
	t.Parallel()
	w := newWorld(t, idempotency.Config{}, ok("done"))
	for _, method := range []string{"patch", "PATCH", "Patch"} {
		wantAnswer(t, w.send(ask{method: method}), 400, retryproof.CodeKeyMissing)
		wantAnswer(t, w.send(ask{method: method, key: "K1"}), 200, "")
	}
	w.wantRuns(1)
	w = newWorld(t, idempotency.Config{Methods: []string{"post"}}, ok("done"))
	wantAnswer(t, w.send(ask{}), 400, retryproof.CodeKeyMissing)
	wantAnswer(t, w.send(ask{method: http.MethodPut}), 200, "")
}

// case 99
func TestAMethodThatNoRequestHasIsRefusedAtTheStart(t *testing.T) {
	t.Parallel()
	engine, err := effect.New(effect.In(memory.New()), effect.Config{})
	if err != nil {
		t.Fatal(err)
	}
	for _, bad := range []string{"", " POST", "POST,PATCH", "POST PATCH", "POST /payments", "*", "PÖST"} {
		if _, err := idempotency.NewMiddleware(engine, idempotency.Config{Caller: bearer, Methods: []string{http.MethodPut, bad}}); err == nil {
			t.Errorf("the middleware takes %q", bad)
		}
		if _, err := idempotency.NewTransport(idempotency.ClientConfig{Methods: []string{bad}}); err == nil {
			t.Errorf("the client takes %q", bad)
		}
	}
}
