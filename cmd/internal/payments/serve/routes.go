package serve

import (
	"net/http"
	"path"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/web"
	"github.com/retryproof/retryproof/retrytype"
)

// routes returns the handler for --listen and starts the --admin-listen server, if configured.
func (s *service) routes() (_ http.Handler, err error) {
	api := traced(s.traces, s.metrics.Measure(s.system.Handler()))
	if s.console, err = s.system.Console(server.Console(s.tokens.Tokens, s.metrics)); err != nil {
		return nil, err
	}

	public := s.guarded(s.inRegion(s.public(api)))
	if s.flags.AdminListen != "" {
		listener, err := cli.Listen("--admin-listen", s.flags.AdminListen)
		if err != nil {
			return nil, err
		}
		stop := s.server.ServePrivate(listener, s.tokens.Tokens, s.guarded(s.admin(api)))
		s.closers = append(s.closers, stop)
		public = s.withoutOperators(public)
	}
	return s.shed(public)
}

// guarded wraps h with the checks that apply to every listener: it rejects paths that are not
// canonical and, in the demo, cross-site requests.
func (s *service) guarded(h http.Handler) http.Handler {
	if s.tokens.demo { // loopback only, checked at start
		return requireSameOrigin(onlyCleanPaths(h))
	}
	return onlyCleanPaths(h)
}

// admin returns the handler for --admin-listen: the operator API and console, metrics, and health
// checks. The public listener serves the health checks too.
func (s *service) admin(api http.Handler) http.Handler {
	mux := http.NewServeMux()
	for _, pattern := range []string{
		"/currencies", "/healthz", "/readyz",
		"/payments/", "/merchants/", // operators refund and read balances here
	} {
		mux.Handle(pattern, api)
	}
	mux.Handle("/admin/", s.console)
	mux.Handle("GET /metrics", s.metrics.Handler())
	mux.Handle("/", withProblemErrors(http.NotFoundHandler()))
	return mux
}

// public returns the handler for --listen, which combines the API, the web pages and, in demo mode,
// the emulators. Without --admin-listen, it also serves the operator API and console, and metrics.
func (s *service) public(api http.Handler) http.Handler {
	// rest has the routes whose plain-text errors and redirects are converted to problem documents.
	mux, rest := http.NewServeMux(), http.NewServeMux()
	for _, pattern := range []string{
		"/payments", "/payments/", "/merchants/", "/webhooks/", "/devices/", "/currencies",
		"/openapi.yaml", "/healthz", "/readyz",
	} {
		mux.Handle(pattern, api)
	}

	if s.flags.AdminListen == "" {
		mux.Handle("/admin/", s.console)
		rest.Handle("GET /metrics", s.metrics.Handler())
	}

	pages := http.NotFoundHandler()
	if s.tokens.demo {
		pages = web.Handler()
		s.mountDemo(rest)
		mux.Handle("POST /payments", s.faults.Balancer(api, s.tokens.payer))
	} else if s.emulators.sharedKey {
		rest.Handle("/v1/", s.emulators.pspAPI)
		rest.Handle("/outside/psp/v1/", http.StripPrefix("/outside/psp", s.emulators.pspAPI))
	}

	mux.Handle("/", withProblemErrors(either(rest, pages)))
	return mux
}

// onlyCleanPaths returns 404 for paths that http.ServeMux would redirect, because API clients do
// not expect redirects.
func onlyCleanPaths(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p := r.URL.Path; p != "/" &&
			(!strings.HasPrefix(p, "/") || path.Clean(p) != strings.TrimSuffix(p, "/")) {
			cli.Reject(w, retrytype.CodeNotFound, "endpoint not found")
			return
		}
		next.ServeHTTP(w, r)
	})
}

// either dispatches to mux if it has a GET, POST or DELETE route for the path, and to pages otherwise. A
// request with the wrong method for a known path thus gets a 405 from mux.
func either(mux *http.ServeMux, pages http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
			if _, pattern := mux.Handler(&http.Request{Method: method, URL: r.URL, Host: r.Host}); pattern != "" {
				mux.ServeHTTP(w, r)
				return
			}
		}
		pages.ServeHTTP(w, r)
	})
}

// withProblemErrors converts plain-text 404 and 405 responses, and redirects, to problem+json errors.
func withProblemErrors(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(&problemWriter{ResponseWriter: w}, r)
	})
}

// problemWriter is a ResponseWriter that replaces redirects and plain-text 404 and 405 responses
// with problem+json errors. It passes other responses through.
type problemWriter struct {
	http.ResponseWriter
	begun, replaced bool
}

// Unwrap supports http.ResponseController.
func (p *problemWriter) Unwrap() http.ResponseWriter { return p.ResponseWriter }

// WriteHeader implements http.ResponseWriter. For a redirect or a plain-text 404 or 405, it writes
// a problem+json error instead.
func (p *problemWriter) WriteHeader(status int) {
	if p.begun || status < 200 {
		p.ResponseWriter.WriteHeader(status)
		return
	}

	p.begun = true
	h := p.Header()
	plain := strings.HasPrefix(h.Get("Content-Type"), "text/plain")
	switch {
	case status == http.StatusNotFound && plain || status < 400 && h.Get("Location") != "":
		p.replaced = true
		h.Del("Location")
		cli.Reject(p.ResponseWriter, retrytype.CodeNotFound, "endpoint not found")

	case status == http.StatusMethodNotAllowed && plain:
		p.replaced = true
		code := retrytype.Code("method-not-allowed")
		idempotency.Problem{
			Type:   idempotency.ProblemBase + string(code),
			Title:  "Method not allowed",
			Status: status,
			Code:   code,
			Detail: "use " + strings.ReplaceAll(h.Get("Allow"), ", ", " or "),
		}.Write(p.ResponseWriter)

	default:
		p.ResponseWriter.WriteHeader(status)
	}
}

// Write implements http.ResponseWriter. It discards the body if WriteHeader has replaced the
// response with a problem+json error.
func (p *problemWriter) Write(b []byte) (int, error) {
	if p.replaced {
		return len(b), nil
	}
	p.begun = true
	return p.ResponseWriter.Write(b)
}
