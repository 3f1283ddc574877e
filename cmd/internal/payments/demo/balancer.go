package demo

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
)

// faultsHeader is the header of POST /payments that lists the payment's faults. Unlike a switch in
// the server, it is never applied to another visitor's payment.
const faultsHeader = "Demo-Faults"

var hopsByFault = map[string]string{
	"balancer":  hopBalancer,
	"processor": hopProcessor,
	"webhook":   hopWebhook,
	"ledger":    hopLedger,
	"relay":     hopRelay,
	"queue":     hopQueue,
	"worker":    hopWorker,
	"push":      hopPush,
	"unknown":   hopRecovery,

	"no-order-guard": orderGuard,
}

// brokenHops parses the comma-separated fault names in the Demo-Faults header. It returns the
// components (hops) in which the demo should inject a fault for this payment.
func brokenHops(header http.Header) ([]string, error) {
	var hops []string
	for name := range strings.SplitSeq(strings.Join(header.Values(faultsHeader), ","), ",") {
		name = strings.TrimSpace(name)
		if name == "" {
			continue
		}
		hop, known := hopsByFault[name]
		if !known {
			names := slices.Sorted(maps.Keys(hopsByFault))
			return nil, fmt.Errorf("%s: unknown fault %q; use %s", faultsHeader, name, strings.Join(names, ", "))
		}
		hops = append(hops, hop)
	}
	return hops, nil
}

// Balancer simulates the load balancer in front of POST /payments. It reads the faults to inject from
// each request's Demo-Faults header, and records them for that payment. With the fault "balancer", it
// discards the API's response once and forwards the request again. callerOf authenticates a request.
func (in *Injector) Balancer(api http.Handler, callerOf func(*http.Request) (string, bool)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, known := callerOf(r)
		key, err := retrytype.KeyFromHeader(r.Header.Values("Idempotency-Key"))
		if !known || err != nil {
			api.ServeHTTP(w, r) // which rejects it
			return
		}
		broken, err := brokenHops(r.Header)
		if err != nil {
			cli.Reject(w, retrytype.CodeInvalid, err.Error())
			return
		}

		id := payments.PaymentID(retrytype.Scope{Endpoint: "payments", Caller: caller, Key: key})
		p := in.track(id, broken)
		p.count(hopBalancer, "received")
		forward := func(w http.ResponseWriter, r *http.Request) {
			p.count(hopBalancer, "forwarded")
			p.count(hopAPI, "requests")
			api.ServeHTTP(w, r)
		}

		// Forward the request an extra time and discard that response. The body is kept for the
		// resend.
		if p.inject(hopBalancer) {
			var read bytes.Buffer // the API limits how much it reads
			forward(lostResponse{}, withBody(r, io.TeeReader(r.Body, &read)))
			r = withBody(r, io.MultiReader(&read, r.Body))
		}
		forward(w, r)
	})
}

func withBody(r *http.Request, body io.Reader) *http.Request {
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(body)
	return r
}

// lostResponse is a ResponseWriter that discards the response.
type lostResponse http.Header

func (l lostResponse) Header() http.Header       { return http.Header(l) }
func (lostResponse) Write(b []byte) (int, error) { return len(b), nil }
func (lostResponse) WriteHeader(int)             {}
