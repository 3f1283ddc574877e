package deadline

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

// CodeKeyExpired reports a request that was first sent so long ago that its idempotency key may
// have expired. The HTTP status is 412, following OASIS "Repeatable Requests". The client must
// keep the key, because an earlier attempt may have succeeded.
const CodeKeyExpired retrytype.Code = "key-expired"

// GateConfig configures a [Gate]. At least one of Arrived and Retention is required.
type GateConfig struct {
	// MaxWait is how long a request may wait after its arrival. Once it has waited that long, it is
	// rejected with status 503 and the code too-late. Defaults to 2 s.
	MaxWait time.Duration

	// Arrived returns the arrival time of a request. Use [Arrivals.Arrived], and install
	// [Arrivals.Handler] ahead of any middleware that queues requests. If nil, MaxWait is not
	// enforced.
	Arrived func(*http.Request) time.Time

	// RetryAfter is the Retry-After value for a request rejected because of MaxWait. Defaults to
	// 1 s.
	RetryAfter time.Duration

	// Retention is how long the service stores idempotency keys. A request with an older
	// Repeatability-First-Sent header is rejected with 412, because a retry can no longer be
	// distinguished from a new request. A malformed header gets 400; a missing or future one is
	// allowed. Services that store their keys permanently do not need this. Defaults to 0, which
	// ignores the header.
	Retention time.Duration

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Observe is called for each rejected request, with ObservedShed (it waited too long),
	// ObservedExpired (its key may have expired) or ObservedMalformed (its Repeatability-First-Sent
	// header is invalid). It must not block. Optional.
	Observe func(Observation)
}

func (c GateConfig) withDefaults() GateConfig {
	c.MaxWait = cmp.Or(c.MaxWait, 2*time.Second)
	c.RetryAfter = cmp.Or(c.RetryAfter, time.Second)
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Observe == nil {
		c.Observe = func(Observation) {}
	}
	return c
}

// Validate reports all problems with the configuration.
func (c GateConfig) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.MaxWait < 0 || c.RetryAfter < 0 || c.Retention < 0 {
		errs = append(errs, fmt.Errorf(
			"deadline: MaxWait (%v), RetryAfter (%v) and Retention (%v) must not be negative",
			c.MaxWait, c.RetryAfter, c.Retention))
	}
	if c.Arrived == nil && c.Retention == 0 {
		errs = append(errs, errors.New("deadline: GateConfig.Arrived or GateConfig.Retention must be set"))
	}
	return errors.Join(errs...)
}

// Gate is middleware that rejects requests that are too old to start. It has no queue; install it
// after the limiter or other component that queues requests. It is safe for concurrent use.
type Gate struct{ config GateConfig }

// NewGate validates c and returns a Gate.
func NewGate(c GateConfig) (*Gate, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	return &Gate{config: c.withDefaults()}, nil
}

// Handler calls next unless the request has waited too long or its Repeatability-First-Sent header
// is too old or malformed. It rejects those requests with a problem document (RFC 9457).
func (g *Gate) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p, rejected := g.evaluate(r); rejected {
			if p.Code != retrytype.CodeTooLate {
				w.Header().Set(headerRepeatable, "rejected")
			}
			p.Write(w)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// evaluate returns the problem to respond with, and true, if r must be rejected: it has queued for
// longer than MaxWait, or its first-sent time is malformed or so old that its idempotency key may
// have expired.
func (g *Gate) evaluate(r *http.Request) (idempotency.Problem, bool) {
	now := g.config.Clock.Now()
	if g.config.Arrived != nil {
		if arrived := g.config.Arrived(r); timelimit.TooLate(arrived.Add(g.config.MaxWait), now) {
			wait := now.Sub(arrived)
			g.config.Observe(Observation{What: ObservedShed, Age: wait})
			return idempotency.ProblemOf(&retrytype.Error{
				Outcome:    retrytype.NotDone,
				Code:       retrytype.CodeTooLate,
				RetryAfter: g.config.RetryAfter,
				Message:    fmt.Sprintf("the request was queued for at least %v", g.config.MaxWait),
				Hint:       "retry with the same key",
			}), true
		}
	}

	if g.config.Retention == 0 {
		return idempotency.Problem{}, false
	}

	first, err := parseFirstSent(r.Header.Values(HeaderFirstSent))
	if err != nil {
		g.config.Observe(Observation{What: ObservedMalformed, Header: HeaderFirstSent})
		return idempotency.ProblemOf(retrytype.Reject(retrytype.CodeInvalid,
			HeaderFirstSent+" must be one HTTP date; this request did not run", err)), true
	}

	age := now.Sub(first)
	if first.IsZero() || !timelimit.Expired(first.Add(g.config.Retention), now) {
		return idempotency.Problem{}, false
	}

	g.config.Observe(Observation{What: ObservedExpired, Header: HeaderFirstSent, Age: age})
	return idempotency.Problem{
		Type:   idempotency.ProblemBase + string(CodeKeyExpired),
		Title:  "The idempotency key may have expired",
		Status: http.StatusPreconditionFailed,
		Code:   CodeKeyExpired,
		Detail: fmt.Sprintf("idempotency keys expire after %v; this attempt did not run, but an earlier one "+
			"may have (check its status before using a new key)", g.config.Retention),
	}, true
}
