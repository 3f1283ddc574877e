package routers_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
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

	"github.com/retryproof/retryproof/examples/routers"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store/memory"
)

func init() { gin.SetMode(gin.ReleaseMode) }

func newKeys(t *testing.T) *idempotency.Middleware {
	t.Helper()
	engine, err := effect.New(effect.In(memory.New()), effect.Config{})
	if err != nil {
		t.Fatal(err)
	}
	keys, err := idempotency.NewMiddleware(engine, idempotency.Config{Caller: func(*http.Request) (string, error) { return "u1", nil }})
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

// shop is one service in some router: it counts what its handlers do.
type shop struct{ runs atomic.Int64 }

// pay, stream and refuse are the handlers, in net/http's own words.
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

func (s *shop) refuse(w http.ResponseWriter, _ *http.Request) {
	s.runs.Add(1)
	http.Error(w, "amount", http.StatusUnprocessableEntity)
}

// muxOf has the shop's routes, each wrapped.
func (s *shop) muxOf(wrap func(http.Handler) http.Handler) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.pay(w, r.PathValue("id")) })))
	mux.Handle("POST /stream", wrap(http.HandlerFunc(s.stream)))
	mux.Handle("POST /refuse", wrap(http.HandlerFunc(s.refuse)))
	return mux
}

func plain(h http.Handler) http.Handler { return h }

func (s *shop) chiRoutes(r chi.Router) {
	r.Post("/orders/{id}", func(w http.ResponseWriter, r *http.Request) { s.pay(w, chi.URLParam(r, "id")) })
	r.Post("/stream", s.stream)
	r.Post("/refuse", s.refuse)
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
	post("/refuse", func(c *gin.Context) {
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
	post("/refuse", func(*echo.Context) error {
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
		s.ginRoutes(r, routers.Gin(keys))
		return r
	},
	"gin/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		s.ginRoutes(r.Group("/", routers.Gin(keys)))
		return r
	},
	"gin/router": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		r.Use(routers.Gin(keys))
		s.ginRoutes(r)
		return r
	},
	"gin/around": func(s *shop, keys *idempotency.Middleware) http.Handler {
		r := gin.New()
		s.ginRoutes(r)
		return keys.Handler(r)
	},
	"echo/route": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.POST, routers.Echo(keys))
		return e
	},
	"echo/group": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.Group("", routers.Echo(keys)).POST)
		return e
	},
	"echo/router": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		e.Use(routers.Echo(keys))
		s.echoRoutes(e.POST)
		return e
	},
	"echo/around": func(s *shop, keys *idempotency.Middleware) http.Handler {
		e := echo.New()
		s.echoRoutes(e.POST)
		return keys.Handler(e)
	},
}

// answer is what a client sees of one.
type answer struct {
	status                   int
	body, location, replayed string
}

func post(t *testing.T, url, key string, header ...string) (answer, http.Header) {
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
	return answer{resp.StatusCode, string(bytes.TrimSpace(body)), resp.Header.Get("Location"), resp.Header.Get(idempotency.HeaderReplayed)}, resp.Header
}

// case 100
func TestAReplayIsWholeWhereverTheMiddlewareIsMounted(t *testing.T) {
	t.Parallel()
	for name, mount := range mounts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &shop{}
			server := httptest.NewServer(mount(s, newKeys(t)))
			defer server.Close()
			for path, want := range map[string]answer{
				"/orders/42": {status: 201, body: "paid 42", location: "/orders/42/payment"},
				"/stream":    {status: 200, body: "part 0;part 1;part 2;"},
				"/refuse":    {status: 422},
			} {
				before := s.runs.Load()
				first, _ := post(t, server.URL+path, "K1")
				again, _ := post(t, server.URL+path, "K1")
				if path == "/refuse" {
					want.body = first.body // the framework's own words
				}
				if first != want {
					t.Errorf("%s: got %+v, want %+v", path, first, want)
				}
				if want.replayed = "true"; again != want {
					t.Errorf("%s, the repeat: got %+v, want %+v", path, again, want)
				}
				if got := s.runs.Load() - before; got != 1 {
					t.Errorf("%s: the handler ran %d times, want once", path, got)
				}
			}
		})
	}
}

// case 74, with a middleware that people use
func TestCORSAroundTheMiddlewareFitsEachPage(t *testing.T) {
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

// A handler that answers past the middleware, in gin by using the context's own writer,
// leaves no empty answer in the record.
func TestAnAnswerPastTheMiddlewareIsNotReplayedAsEmpty(t *testing.T) { // case 100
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
	s.ginRoutes(r, careless)
	server := httptest.NewServer(r)
	defer server.Close()
	if first, _ := post(t, server.URL+"/orders/42", "K1"); first.status != 201 || first.body != "paid 42" {
		t.Errorf("got %+v, want the handler's answer", first)
	}
	again, header := post(t, server.URL+"/orders/42", "K1")
	if again.status != 201 || again.location == "" || !strings.Contains(again.body, "SUCCEEDED") || header.Get(idempotency.HeaderBody) != "not-kept" {
		t.Errorf("got %+v, want its status and headers, and that the body was not kept", again)
	}
	for range 2 {
		if got, _ := post(t, server.URL+"/refuse", "K1"); got.status != 422 {
			t.Errorf("got %+v, want the refusal", got)
		}
	}
	if got := s.runs.Load(); got != 2 {
		t.Errorf("handlers ran %d times, want each once", got)
	}
}

// A handler that panics is recovered by the framework, and its key is not free.
func TestAPanicIsTheFrameworksToAnswer(t *testing.T) { // case 5
	t.Parallel()
	keys := newKeys(t)
	r := gin.New()
	r.Use(gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.AbortWithStatus(http.StatusInternalServerError) }), routers.Gin(keys))
	r.POST("/panic", func(*gin.Context) { panic(errors.New("after the charge")) })
	server := httptest.NewServer(r)
	defer server.Close()
	for _, want := range []int{500, 202} {
		if got, _ := post(t, server.URL+"/panic", "K1"); got.status != want {
			t.Errorf("got %+v, want %d", got, want)
		}
	}
}
