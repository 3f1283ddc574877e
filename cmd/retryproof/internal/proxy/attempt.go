package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// attempt is one run of a protected request, while it holds the key's lease.
//
// Neither a response nor a closed connection proves that the upstream has stopped working. Only its
// deadline does, so each request that is sent has a durable busyUntil, before which nothing is sent
// again. For the first attempt it follows from the time of the claim. A rerun stores it as a mark.
type attempt struct {
	*exchange
	claim  *idempotency.Attempt
	search search

	busyUntil time.Time
	sentAt    time.Time
	graphQL   bool
	found     *idempotency.Response // by the lookup, after an inconclusive response
	connected atomic.Bool           // the request may have reached the upstream
}

// serveAttempt is the handler inside the idempotency middleware.
func serveAttempt(w http.ResponseWriter, r *http.Request) {
	x := exchangeOf(r)
	current, _ := retryproof.AttemptFromContext(r.Context())

	a := &attempt{exchange: x, claim: idempotency.AttemptFrom(r.Context())}
	a.search = search{proxy: x.proxy, match: x.match, from: x.request, key: a.claim.DerivedKey()}
	a.busyUntil = current.CreatedAt.Add(max(current.FirstTimeout, x.proxy.config.lease()))

	if !a.claim.Rerun || a.recover(w, r) {
		a.send(w, r)
	}
}

// recover handles the retry of an unknown outcome. It reports true if the request may be sent again,
// and otherwise responds.
func (a *attempt) recover(w http.ResponseWriter, r *http.Request) bool {
	ctx, p := r.Context(), a.proxy
	began := time.Now() // an empty result says nothing about work that ends after the lookup began

	if a.lookup == nil && !a.rerun {
		a.writeUnknown(w, "no_policy", nil)
		return false
	}

	if a.lookup != nil {
		found, none, err := a.search.run(ctx)
		switch {
		case found != nil:
			a.writeFound(w, found)
			return false
		case err != nil:
			a.writeUnknown(w, "lookup_error", err)
			return false
		}

		if verified, err := a.search.verified(ctx, none); !verified {
			a.writeUnknown(w, "lookup_unverified", err)
			return false
		}
	}

	quietSince, next := began.Add(-p.config.ClockSkew), time.Now().Add(p.config.lease())
	if a.busyUntil.After(quietSince) {
		a.writeUnknown(w, "before_deadline", nil)
		return false
	}
	if reserved, err := p.state.advanceFrom(ctx, markBusyUntil, string(a.claim.ID), quietSince, next); !reserved {
		a.writeUnknown(w, "before_deadline", err)
		return false
	}

	a.busyUntil = next
	p.count(metricRecoveries, "route", a.text, "result", "rerun")
	return true
}

var errSendWindow = errors.New("the database or the connection to the upstream took too long")

// send forwards the request once, on a new connection. An idle one could be closed by the upstream
// at that moment, which is indistinguishable from a crash after the request arrived.
func (a *attempt) send(w http.ResponseWriter, r *http.Request) {
	a.sentAt = time.Now()
	remaining := a.busyUntil.Sub(a.sentAt) - a.proxy.config.Upstream.Deadline
	if remaining <= 0 {
		a.handleError(w, r, errSendWindow)
		return
	}

	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)

	// Exactly one of the two happens, so a request that is too late is known to be unsent.
	var decide sync.Once
	tooLate := time.AfterFunc(remaining, func() { decide.Do(func() { cancel(errSendWindow) }) })
	defer tooLate.Stop()

	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		decide.Do(func() { a.connected.Store(time.Since(a.sentAt) < remaining) })
		if !a.connected.Load() {
			_ = got.Conn.Close()
		}
	}})

	body, _ := io.ReadAll(r.Body) // the middleware has buffered it
	a.graphQL = isGraphQL(body)
	out := r.WithContext(ctx)
	out.Header, out.Body = a.request.Header, io.NopCloser(bytes.NewReader(body))

	forwarder := *a.proxy.plain
	forwarder.Transport = a.proxy.singleUse
	forwarder.Rewrite = a.rewrite
	forwarder.ModifyResponse = a.inspect
	forwarder.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) { a.handleError(w, r, err) }

	// Hiding Flush keeps the response buffered until it is stored.
	forwarder.ServeHTTP(struct{ http.ResponseWriter }{w}, out)
}

// headerDeadline carries busyUntil in Unix milliseconds, for an upstream that can check it.
const headerDeadline = "Idempotency-Deadline"

// rewrite replaces the client's key with the derived key, which is unique across callers.
func (a *attempt) rewrite(r *httputil.ProxyRequest) {
	h := r.Out.Header
	for _, name := range [...]string{idempotency.HeaderKey, "Connection", "Expect", "Upgrade"} {
		h.Del(name)
	}
	h.Set(a.proxy.config.Upstream.KeyHeader, a.search.key)
	h.Set(headerDeadline, strconv.FormatInt(a.busyUntil.UnixMilli(), 10))

	if a.graphQL || slices.ContainsFunc(a.rules, func(r rule) bool { return r.find != nil }) {
		h.Del("Accept-Encoding") // the body decides the outcome
	}
	a.proxy.rewrite(r)
}

var errInconclusive = errors.New("the upstream's response does not show whether the request took effect")

// inspect reads the upstream's response and reports its outcome. After an error, handleError
// responds instead.
func (a *attempt) inspect(resp *http.Response) error {
	body, err := io.ReadAll(io.LimitReader(resp.Body, int64(a.proxy.config.Limits.ResponseBytes)+1))
	if err != nil {
		return err
	}
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(body), resp.Body), resp.Body}

	content, readable := uncompressed(resp.Header, body, a.proxy.config.Limits.ResponseBytes)
	received := upstreamResult{
		path:     a.request.URL.Path,
		graphQL:  a.graphQL,
		status:   resp.StatusCode,
		location: locationOf(resp, a.request.URL),
		body:     content,
		opaque:   !readable,
	}
	result := classify(a.rules, received)

	if result == succeeded && isAmbiguousLogin(a.rules, received) {
		a.proxy.warn("a redirect to a login page was stored as a success; add an outcomes rule for it, "+
			"with rejected if it means that the session has expired", "route", a.text, "location", received.location.Path)
	}

	// A rerun cannot release its key. Here the lookup has shown that nothing happened before.
	if result == byStatus && a.claim.Rerun && a.lookup != nil && resp.StatusCode == http.StatusBadRequest {
		result = failed
	}

	switch {
	case result == unknown && resp.StatusCode < http.StatusInternalServerError:
		return errInconclusive
	case result == unknown:
		if a.found = a.await(resp.Request.Context()); a.found != nil {
			return errInconclusive
		}
		a.proxy.count(metricRecoveries, "route", a.text, "result", "inconclusive")

		// With a new session, the retry would come from another caller and run at once.
		if a.proxy.config.Caller.Cookie != "" || a.caller == anonymousCaller {
			resp.Header.Del("Set-Cookie")
		}
	case a.lookup != nil && (result == succeeded || result == byStatus && resp.StatusCode/100 == 2):
		a.search.verifyLater(a.busyUntil)
	}

	if result != byStatus {
		a.claim.Report(reports[result])
	}
	a.relay(resp)
	return nil
}

// relay prepares a response of the upstream for the client and the store.
func (a *attempt) relay(resp *http.Response) {
	a.relayedStatus = resp.StatusCode
	if exposed := resp.Header.Values(exposeHeaders); len(exposed) > 0 {
		resp.Header.Set(storedExpose, strings.Join(exposed, ", "))
	}

	name := a.proxy.config.Caller.Cookie
	old := cookieValues(a.request, name)
	for _, c := range resp.Cookies() {
		if c.Name == name && c.Value != "" && (len(old) == 0 || strings.Trim(old[0], `"`) != c.Value) {
			a.proxy.warn("the upstream changed the caller's cookie, so a retry with the new value would run again; "+
				"use caller.forward_auth", "route", a.text)
		}
	}
}

// overduePeriods is how many more deadlines pass before the rerun of a request that timed out.
const overduePeriods = 10

// handleError responds when the upstream's response is missing or cannot be relayed.
func (a *attempt) handleError(w http.ResponseWriter, r *http.Request, cause error) {
	ctx, p := r.Context(), a.proxy

	if !a.connected.Load() {
		p.warn("cannot reach the upstream", "route", a.text, "error", cause)
		if a.claim.Rerun {
			a.writeUnknown(w, "unreachable", cause)
			return
		}

		a.claim.Report(reports[rejected])
		const message = "the upstream is unreachable; the request was not sent"
		idempotency.ProblemOf(retryproof.Reject(retryproof.CodeUnavailable, message, nil)).Write(w)
		return
	}

	// An upstream that keeps the connection open this long may still be working.
	if a.found == nil && ctx.Err() != nil && time.Since(a.sentAt) >= p.config.Upstream.Deadline {
		later := time.Now().Add(overduePeriods * p.config.Upstream.Deadline)
		err := p.state.advance(ctx, markBusyUntil, string(a.claim.ID), later)
		p.log.Error("upstream exceeded upstream.deadline; raise it, or the request may run twice",
			"route", a.text, "id", a.claim.ID)
		a.writeUnknown(w, "overdue", err)
		return
	}

	if a.found == nil {
		a.found = a.await(ctx)
	}
	if a.found != nil {
		a.writeFound(w, a.found)
		return
	}
	a.writeUnknown(w, "inconclusive", cause)
}

// await polls the lookup for a short time, which spares the client a retry if the upstream finishes
// its work after an error. It returns nil if the outcome is still unknown.
func (a *attempt) await(ctx context.Context) *idempotency.Response {
	if a.lookup == nil {
		return nil
	}

	// Ending before the lease does leaves time to respond and store the result.
	wait := min(a.proxy.config.Duplicates.Wait, time.Until(a.busyUntil)-sendWindow/2)
	found, _, _ := a.search.poll(ctx, time.Now().Add(wait))
	return found
}

func (a *attempt) writeFound(w http.ResponseWriter, found *idempotency.Response) {
	a.proxy.count(metricRecoveries, "route", a.text, "result", "found")
	a.claim.Report(reports[succeeded])
	a.search.verifyLater(a.busyUntil)

	maps.Copy(w.Header(), found.Header)
	w.WriteHeader(found.Status)
	_, _ = w.Write(found.Body)
}

// writeUnknown responds with 503, which stock clients retry and never take for a success.
func (a *attempt) writeUnknown(w http.ResponseWriter, reason string, cause error) {
	a.proxy.count(metricRecoveries, "route", a.text, "result", reason)
	a.proxy.warn("outcome of a request is unknown", "id", a.claim.ID, "reason", reason, "error", cause)
	a.claim.Report(reports[unknown])

	// Clients have few retries, so the delay grows with the time that remains.
	problem := idempotency.ProblemOf(&retryproof.Error{
		Code:       retryproof.CodeUnknown,
		Message:    "the request may have taken effect",
		Hint:       "retry with the same key",
		RetryAfter: time.Until(a.busyUntil) / 2,
	})
	problem.Operation = a.claim.ID
	problem.Write(w)
}
