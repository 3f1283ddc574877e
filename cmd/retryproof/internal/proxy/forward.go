package proxy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/store"
)

// forwarder forwards requests to one service. Those to a route of its own run once per key.
//
// A crash before the claim leaves nothing. After it, the service may have the request or not:
// when the lease has ended, the next repeat does what the route says.
type forwarder struct {
	upstream  *url.URL
	transport http.RoundTripper
	plain     *httputil.ReverseProxy
	keyHeader string
	callers   []string
	log       *slog.Logger
	match     http.ServeMux
	routes    map[string]http.Handler // by pattern
}

// ServeHTTP implements http.Handler.
func (k *forwarder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Only asked: a multiplexer that served would redirect paths that are not clean. A service may
	// take "post" for POST.
	_, pattern := k.match.Handler(&http.Request{Method: strings.ToUpper(r.Method), URL: r.URL, Host: r.Host})
	if keyed := k.routes[pattern]; keyed != nil {
		keyed.ServeHTTP(w, r)
		return
	}
	k.plain.ServeHTTP(w, r)
}

// add protects a route.
func (k *forwarder) add(r route, db store.DB, times effect.Config, optional bool) (err error) {
	defer func() {
		if bad := recover(); bad != nil { // how a multiplexer refuses a pattern
			err = fmt.Errorf("--route %q: %v", r.pattern, bad)
		}
	}()

	k.match.Handle(r.pattern, http.NotFoundHandler())
	if r.rerun || r.question != nil {
		times.Rerun = effect.RerunAlways
	}

	engine, err := effect.New(effect.In(db), times)
	if err != nil {
		return err
	}

	method, _, _ := strings.Cut(r.pattern, " ")
	keys, err := idempotency.NewMiddleware(engine, idempotency.Config{
		Caller:   k.caller,
		Methods:  []string{method},
		Optional: optional,
		Classify: classify,
	})
	if err != nil {
		return err
	}

	k.routes[r.pattern] = keys.Handler(http.HandlerFunc(func(w http.ResponseWriter, in *http.Request) { k.forward(r, w, in) }))
	return nil
}

// caller tells callers apart by their credentials, which the service checks. Only a digest is kept.
func (k *forwarder) caller(r *http.Request) (string, error) {
	digest := sha256.New()
	for _, name := range k.callers {
		values := r.Header.Values(name)
		if cookie, ok := strings.CutPrefix(name, "cookie:"); ok {
			values = nil
			for _, c := range r.CookiesNamed(cookie) {
				values = append(values, c.Value)
			}
		}
		fmt.Fprintf(digest, "%q", values)
	}

	return hex.EncodeToString(digest.Sum(nil)), nil
}

// classify takes a refusal for one that came before anything was done, and 202 for the last word:
// what else the service says of its work, it says elsewhere.
func classify(given effect.Response, _ bool) idempotency.Ending {
	if given.Status == http.StatusAccepted {
		return idempotency.EndSucceeded
	}
	return idempotency.DefaultClassify(given, false)
}

type routeKey struct{}

// forward sends a request whose claim is recorded.
func (k *forwarder) forward(r route, w http.ResponseWriter, in *http.Request) {
	a := effect.FromContext(in.Context())
	if a == nil { // without a key, as --optional allows
		k.plain.ServeHTTP(w, in)
		return
	}

	a.MarkSideEffect()
	if r.question != nil && a.TookOver() {
		if found, err := k.ask(in, r.question, a); err != nil || found != nil {
			k.resp(w, a, found, err)
			return
		}
	}

	// Without Flush the answer is held until it is recorded.
	k.plain.ServeHTTP(struct{ http.ResponseWriter }{w},
		in.WithContext(context.WithValue(in.Context(), routeKey{}, r)))
}

// rewrite makes the request that the service gets.
func (k *forwarder) rewrite(p *httputil.ProxyRequest) {
	p.SetURL(k.upstream)
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()
	if a := effect.FromContext(p.In.Context()); a != nil {
		p.Out.Header.Del(idempotency.HeaderKey)
		p.Out.Header.Set(k.keyHeader, a.Key())
	}

	// http.Transport sends a request without a body again by itself when it sees one of these
	// headers. The service behind does not know what they mean. In lower case it does not see them.
	for _, name := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := p.Out.Header[name]; ok {
			delete(p.Out.Header, name)
			p.Out.Header[strings.ToLower(name)] = values
		}
	}
}

// errGaveUp is a gateway's answer in front of the service: it may still be at work.
var errGaveUp = errors.New("a gateway on the way has given up")

// checkAnswer takes the answer of a gateway for none where the service can be asked.
func checkAnswer(resp *http.Response) error {
	r, _ := resp.Request.Context().Value(routeKey{}).(route)
	if r.question != nil && (resp.StatusCode == http.StatusBadGateway ||
		resp.StatusCode == http.StatusGatewayTimeout) {
		return errGaveUp
	}
	return nil
}

// noAnswer answers when the service did not.
func (k *forwarder) noAnswer(w http.ResponseWriter, r *http.Request, err error) {
	var dial *net.OpError
	if errors.As(err, &dial) && dial.Op == "dial" {
		idempotency.NotDone(r.Context())
		cli.Reject(w, retryproof.CodeUnavailable, "the service cannot be reached; nothing was done")
		return
	}

	a := effect.FromContext(r.Context())
	if a == nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	// It may still be at work, so that only what it has done is an answer before the lease ends.
	if route, _ := r.Context().Value(routeKey{}).(route); route.question != nil {
		var found []byte
		for pause := 50 * time.Millisecond; found == nil &&
			r.Context().Err() == nil; pause = min(2*pause, 2*time.Second) {
			select {
			case <-time.After(pause):
			case <-r.Context().Done():
			}
			found, _ = k.ask(r, route.question, a)
		}

		if found != nil {
			k.resp(w, a, found, nil)
			return
		}
	}

	k.resp(w, a, nil, err)
}

// resp gives what the service has of an earlier request, or says that it is not known.
func (k *forwarder) resp(w http.ResponseWriter, a *effect.Attempt, found []byte, err error) {
	if err != nil {
		k.log.Warn("the service's answer was lost", "effect", a.ID(), "error", err)
		cli.Reject(w, retryproof.CodeUnknown,
			"the service's answer was lost; send the request again with the same key")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(found) //nolint:gosec // the service's own JSON, and declared so
}

// observe tells a person what waits for them.
func (k *forwarder) observe(o effect.Observation) {
	if o.What == effect.ObservedUnknown || o.What == effect.ObservedAbandon {
		k.log.Warn("it is not known what became of a request", "effect", o.GuardID, "endpoint", o.Endpoint)
	}
}
