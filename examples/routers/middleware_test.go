package routers_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	"github.com/go-chi/cors"
	"github.com/labstack/echo/v5"

	"github.com/retryproof/retryproof"
	retryecho "github.com/retryproof/retryproof/contrib/echo"
	retrygin "github.com/retryproof/retryproof/contrib/gin"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/store/memory"
)

func init() { gin.SetMode(gin.ReleaseMode) }

var config = retryproof.Config{Service: "shop", Logger: slog.New(slog.DiscardHandler)}

func ann(*http.Request) (string, error) { return "ann", nil }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newKeys(t *testing.T) *idempotency.Middleware {
	t.Helper()
	client, err := retryproof.New(memory.New(), config)
	check(t, err)

	keys := idempotency.New(client, idempotency.Config{Caller: ann})
	middleware, err := keys.Middleware("payments", idempotency.External{Repeat: retryproof.Never()})
	check(t, err)
	return middleware
}

// shop counts the runs of its handlers.
type shop struct{ runs atomic.Int64 }

func (s *shop) pay(w http.ResponseWriter, id string) {
	s.runs.Add(1)
	w.Header().Set("Location", "/orders/"+id+"/payment")
	w.WriteHeader(http.StatusCreated)
	_, _ = io.WriteString(w, "paid "+id)
}

func (s *shop) stream(w http.ResponseWriter, _ *http.Request) {
	s.runs.Add(1)
	for n := range 3 {
		_, _ = fmt.Fprintf(w, "part %d;", n)
		w.(http.Flusher).Flush()
	}
}

func (s *shop) reject(w http.ResponseWriter, _ *http.Request) {
	s.runs.Add(1)
	http.Error(w, "amount", http.StatusUnprocessableEntity)
}

// muxOf returns the shop's routes, each wrapped.
func (s *shop) muxOf(wrap func(http.Handler) http.Handler) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.pay(w, r.PathValue("id")) })))
	mux.Handle("POST /stream", wrap(http.HandlerFunc(s.stream)))
	mux.Handle("POST /reject", wrap(http.HandlerFunc(s.reject)))
	return mux
}

func plain(h http.Handler) http.Handler { return h }

func (s *shop) chiRoutes(r chi.Router) {
	r.Post("/orders/{id}", func(w http.ResponseWriter, r *http.Request) { s.pay(w, chi.URLParam(r, "id")) })
	r.Post("/stream", s.stream)
	r.Post("/reject", s.reject)
}

func (s *shop) ginRoutes(r gin.IRoutes, each ...gin.HandlerFunc) {
	post := func(path string, h gin.HandlerFunc) { r.POST(path, append(slices.Clone(each), h)...) }
	post("/orders/:id", func(c *gin.Context) {
		s.runs.Add(1)
		c.Header("Location", "/orders/"+c.Param("id")+"/payment")
		c.String(http.StatusCreated, "paid %s", c.Param("id"))
	})
	post("/stream", func(c *gin.Context) {
		s.runs.Add(1)
		n := 0
		c.Stream(func(w io.Writer) bool {
			_, _ = fmt.Fprintf(w, "part %d;", n)
			n++
			return n < 3
		})
	})
	post("/reject", func(c *gin.Context) {
		s.runs.Add(1)
		c.AbortWithStatus(http.StatusUnprocessableEntity) // no body
	})
}

func (s *shop) echoRoutes(post func(path string, h echo.HandlerFunc, m ...echo.MiddlewareFunc) echo.RouteInfo, each ...echo.MiddlewareFunc) {
	post("/orders/:id", func(c *echo.Context) error {
		s.runs.Add(1)
		c.Response().Header().Set("Location", "/orders/"+c.Param("id")+"/payment")
		return c.String(http.StatusCreated, "paid "+c.Param("id"))
	}, each...)
	post("/stream", func(c *echo.Context) error { s.stream(c.Response(), c.Request()); return nil }, each...)
	post("/reject", func(*echo.Context) error {
		s.runs.Add(1)
		return echo.NewHTTPError(http.StatusUnprocessableEntity, "amount")
	}, each...)
}

// mounts are all ways to put the middleware into a router.
var mounts = map[string]func(*shop, *idempotency.Middleware) http.Handler{
	"net-http/route": func(s *shop, keys *idempotency.Middleware) http.Handler { return s.muxOf(keys.Handler) },
	"net-http/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		mux := http.NewServeMux()
		mux.Handle("/", keys.Handler(s.muxOf(plain)))
		return mux
	},
	"net-http/router": func(s *shop, keys *idempotency.Middleware) http.Handler { return keys.Handler(s.muxOf(plain)) },
	"chi/route": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := chi.NewRouter()
		s.chiRoutes(r.With(keys.Handler))
		return r
	},
	"chi/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := chi.NewRouter()
		r.Group(func(r chi.Router) {
			r.Use(keys.Handler)
			s.chiRoutes(r)
		})
		return r
	},
	"chi/router": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := chi.NewRouter()
		r.Use(keys.Handler)
		s.chiRoutes(r)
		return r
	},
	"gin/route": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		r.ContextWithFallback = true
		s.ginRoutes(r, retrygin.Middleware(keys))
		return r
	},
	"gin/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		r.ContextWithFallback = true
		s.ginRoutes(r.Group("/", retrygin.Middleware(keys)))
		return r
	},
	"gin/router": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		r.ContextWithFallback = true
		r.Use(retrygin.Middleware(keys))
		s.ginRoutes(r)
		return r
	},
	"gin/around": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		r.ContextWithFallback = true
		s.ginRoutes(r)
		return keys.Handler(r)
	},
	"echo/route": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.POST, retryecho.Middleware(keys))
		return e
	},
	"echo/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.Group("", retryecho.Middleware(keys)).POST)
		return e
	},
	"echo/router": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		e.Use(retryecho.Middleware(keys))
		s.echoRoutes(e.POST)
		return e
	},
	"echo/around": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.POST)
		return keys.Handler(e)
	},
}

type response struct {
	status                   int
	body, location, replayed string
}

func post(t *testing.T, url, key string, header ...string) (response, http.Header) {
	t.Helper()
	r, err := http.NewRequest(http.MethodPost, url, strings.NewReader(`{"amount":3000}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set(idempotency.HeaderKey, key)
	for i := 0; i+1 < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Error(err)
	}
	return response{resp.StatusCode, string(bytes.TrimSpace(body)), resp.Header.Get("Location"), resp.Header.Get(idempotency.HeaderReplayed)}, resp.Header
}

func TestMiddleware_ReplaysWhereverMounted(t *testing.T) {
	t.Parallel()
	for name, mount := range mounts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &shop{}
			server := httptest.NewServer(mount(s, newKeys(t)))
			defer server.Close()
			for path, want := range map[string]response{
				"/orders/42": {status: 201, body: "paid 42", location: "/orders/42/payment"},
				"/stream":    {status: 200, body: "part 0;part 1;part 2;"},
				"/reject":    {status: 422},
			} {
				before := s.runs.Load()
				first, _ := post(t, server.URL+path, "K1")
				again, _ := post(t, server.URL+path, "K1")
				if path == "/reject" {
					want.body = first.body // differs between frameworks
				}
				if first != want {
					t.Errorf("%s: got %+v, want %+v", path, first, want)
				}
				if want.replayed = "true"; again != want {
					t.Errorf("%s, retry: got %+v, want %+v", path, again, want)
				}
				if got := s.runs.Load() - before; got != 1 {
					t.Errorf("%s: the handler ran %d times, want once", path, got)
				}
			}
		})
	}
}

func TestMiddleware_CORSHeadersMatchEachOrigin(t *testing.T) {
	t.Parallel()
	s := &shop{}
	r := chi.NewRouter()
	r.Use(cors.Handler(cors.Options{AllowedOrigins: []string{"https://a.example", "https://b.example"}}), newKeys(t).Handler)
	s.chiRoutes(r)
	server := httptest.NewServer(r)
	defer server.Close()
	for _, page := range []string{"https://a.example", "https://b.example"} {
		_, header := post(t, server.URL+"/orders/42", "K1", "Origin", page)
		if got := header.Values("Access-Control-Allow-Origin"); !slices.Equal(got, []string{page}) {
			t.Errorf("got %q allowed, want %s", got, page)
		}
	}
	if got := s.runs.Load(); got != 1 {
		t.Errorf("the handler ran %d times, want once", got)
	}
}

func TestMiddleware_BypassedWriterIsNotReplayedAsEmpty(t *testing.T) {
	t.Parallel()
	keys, s := newKeys(t), &shop{}
	careless := func(c *gin.Context) {
		ran := false
		keys.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			c.Request, ran = r, true
			c.Next()
		})).ServeHTTP(c.Writer, c.Request)
		if !ran {
			c.Abort()
		}
	}
	r := gin.New()
	r.ContextWithFallback = true
	s.ginRoutes(r, careless)
	server := httptest.NewServer(r)
	defer server.Close()
	if first, _ := post(t, server.URL+"/orders/42", "K1"); first.status != 201 || first.body != "paid 42" {
		t.Errorf("got %+v, want the handler's response", first)
	}
	again, header := post(t, server.URL+"/orders/42", "K1")
	if again.status != 201 || again.location == "" || !strings.Contains(again.body, "SUCCEEDED") || header.Get(idempotency.HeaderBody) != "not-kept" {
		t.Errorf("got %+v, want its status and headers, and that the body was not kept", again)
	}
	for range 2 {
		if got, _ := post(t, server.URL+"/reject", "K1"); got.status != 422 {
			t.Errorf("got %+v, want the rejection", got)
		}
	}
	if got := s.runs.Load(); got != 2 {
		t.Errorf("handlers ran %d times, want each once", got)
	}
}

func TestMiddleware_PanicLeavesOutcomeUnknown(t *testing.T) {
	t.Parallel()
	keys := newKeys(t)
	r := gin.New()
	r.ContextWithFallback = true
	r.Use(gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.AbortWithStatus(http.StatusInternalServerError) }), retrygin.Middleware(keys))
	r.POST("/panic", func(*gin.Context) { panic(errors.New("after the charge")) })
	server := httptest.NewServer(r)
	defer server.Close()
	for _, want := range []int{500, 503} {
		if got, _ := post(t, server.URL+"/panic", "K1"); got.status != want {
			t.Errorf("got %+v, want %d", got, want)
		}
	}
}
