package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// exchange holds the state of one client request on a deduplicated route. It also wraps the
// ResponseWriter, to add CORS headers and set the status for concurrent duplicates.
type exchange struct {
	http.ResponseWriter
	match
	proxy   *Proxy
	request *http.Request // the request as the client sent it, before the proxy added headers
	caller  string

	relayedStatus int  // status of the upstream's response to this request, or 0 if there is none
	addedWait     bool // true if the proxy, not the client, set the "Prefer: wait" header

	// inProgress is true if the response is the 409 for a duplicate of a request that is still
	// running. WriteHeader does not send it, so that Write can use the configured status instead.
	inProgress bool
}

type exchangeKey struct{}

func exchangeOf(r *http.Request) *exchange { return r.Context().Value(exchangeKey{}).(*exchange) }

// minAnonymousKey is the minimum length of an idempotency key from a caller without credentials.
// All such callers share one set of keys, so a client that guesses a key gets its stored response.
const minAnonymousKey = 16

func (x *exchange) serve() {
	if err := x.authenticate(); err != nil {
		x.reject(err)
		return
	}

	r := x.request.WithContext(context.WithValue(x.request.Context(), exchangeKey{}, x))
	if wait := x.proxy.config.Duplicates.Wait; wait > 0 && !strings.Contains(r.Header.Get("Prefer"), "wait") {
		r.Header = r.Header.Clone()
		r.Header.Add("Prefer", fmt.Sprintf("wait=%d", wait/time.Second))
		x.addedWait = true
	}
	x.proxy.protected.ServeHTTP(x, r)
}

func (x *exchange) authenticate() (err error) {
	if x.caller, err = x.proxy.identify(x.request); err != nil || x.caller != "" {
		return err
	}
	if !x.anonymous {
		return unauthorized("the request has no valid credentials", nil)
	}

	x.caller = anonymousCaller
	if key := x.request.Header.Get(idempotency.HeaderKey); key != "" && len(key) < minAnonymousKey {
		message := fmt.Sprintf("an anonymous caller's Idempotency-Key must have at least %d characters; send a UUID", minAnonymousKey)
		return retrytype.Reject(retrytype.CodeKeyMalformed, message, nil)
	}
	return nil
}

func (x *exchange) reject(err error) {
	p, problem := x.proxy, idempotency.ProblemOf(err)

	switch problem.Code {
	case retrytype.CodeUnavailable:
		p.warn("cannot verify callers' credentials; their requests get 503", "route", x.text, "error", err)
	case retrytype.CodeUnauthorized:
		p.count(metricUnauthorized)
		p.log.Debug("rejected a request with missing or invalid credentials", "route", x.text, "error", err)
		if p.config.Caller.JWT != nil {
			x.Header().Set("WWW-Authenticate", "Bearer")
		}
	}
	problem.Write(x)
}

// endpoint returns the method and path that, together with the caller and the idempotency key,
// identify the request. With upstream.keys_per_host, it also includes the host.
func (x *exchange) endpoint() string {
	if !x.proxy.config.Upstream.KeysPerHost {
		return x.method + " " + x.path
	}

	// The upstream may select the tenant by either name.
	host := hostName(x.request.Host)
	if _, trusted := x.proxy.peer(x.request); trusted {
		forwarded := hostName(strings.Join(x.request.Header["X-Forwarded-Host"], ","))
		if forwarded != "" && forwarded != host {
			host += forwardedMark + forwarded
		}
	}
	return x.method + " " + host + x.path
}

// forwardedMark separates the Host from the X-Forwarded-Host in the string that scopes an
// idempotency key to an endpoint, as in "POST a.example|b.example/orders". It cannot occur in
// either host name, because hostName escapes it.
const forwardedMark = "|"

func hostName(host string) string {
	return url.PathEscape(strings.ToLower((&url.URL{Host: host}).Hostname()))
}

// WriteHeader implements http.ResponseWriter: it adds CORS headers and sends the status. The
// exception is the 409 for a duplicate of a request that is still in progress: Write sends that
// response, with the status configured in duplicates.status.
func (x *exchange) WriteHeader(status int) {
	if status < http.StatusOK {
		x.ResponseWriter.WriteHeader(status)
		return
	}

	h := x.Header()
	replayed := h.Get(idempotency.HeaderReplayed) != ""
	relayed := status == x.relayedStatus && !replayed
	x.proxy.addCORS(h, x.request, x.route, relayed)
	if x.addedWait && strings.HasPrefix(h.Get("Preference-Applied"), "wait=") {
		h.Del("Preference-Applied")
	}

	// Standard HTTP clients retry a 503, but treat a 409 as a failure and start over with a new
	// key.
	x.inProgress = status == http.StatusConflict && !relayed && !replayed && h.Get("Retry-After") != ""
	if !x.inProgress {
		x.ResponseWriter.WriteHeader(status)
	}
}

// Write implements http.ResponseWriter. If body is the error for a duplicate of a request still in
// progress, Write sends it with the HTTP status configured in duplicates.status. Other bodies pass
// through. It relies on the idempotency middleware calling WriteHeader first and writing an error
// body in one call.
func (x *exchange) Write(body []byte) (int, error) {
	if !x.inProgress {
		return x.ResponseWriter.Write(body)
	}

	problem, _ := idempotency.ParseProblem(body)
	problem.Status = x.proxy.config.Duplicates.Status
	problem.Write(x.ResponseWriter)
	return len(body), nil
}
