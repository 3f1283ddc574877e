package check

import (
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// retention checks that the server still recognizes a duplicate request when the client's last
// retry arrives.
func (b *builder) retention() {
	s := b.c.Server
	guard := term{"server.guard_memory", s.GuardMemory}
	begins := side{{"client.retry_horizon", b.c.Client.RetryHorizon}, {"server.deadline", s.Deadline}}
	switch {
	case s.Guard == "none" && b.c.PSP == nil:
		b.find(Error, CodeRetryHorizon, "server.guard_memory ≥ client.retry_horizon",
			"server.guard is none and there is no psp section",
			"nothing deduplicates requests, so every retry is executed again")
		return

	case s.Guard == "none":
		begins = append(begins, b.call())
		if window := b.c.PSP.KeyWindow; guard.value == 0 || guard.value > window {
			guard = term{"psp.key_window (the only deduplication)", window}
		}

	case guard.value > 0:
	case s.Guard == "window":
		guard = term{"server.answer_ttl (the only deduplication)", s.ResponseTTL}

	default:
		guard = term{"server.guard_memory (durable)", deadline.Forever}
	}

	horizon := begins[0]
	expires := func() bool { return deadline.CheckRetention(guard.value, horizon.value) != nil }
	b.evaluate(formula{
		code:     CodeRetryHorizon,
		severity: Error,
		left:     side{guard},
		op:       "≥",
		right:    side{horizon},
		impact:   "a late retry is executed as a new request; store each request permanently, with a unique constraint on caller and idempotency key",
		fails:    expires,
	})

	if guard.value != deadline.Forever && horizon.value > 0 && !expires() {
		b.evaluate(formula{
			code:     CodeGuardMemory,
			severity: Error,
			left:     side{guard},
			op:       "≥",
			right:    begins,
			impact: "a retry can arrive just before its idempotency key expires but start afterwards, " +
				"so the request is executed twice",
		})
	}
}

// offset returns the maximum clock skew. If Server.ClockOffset is not set, it assumes the larger of
// Server.Margin and one second, so that a tiny margin does not pass the skew check by default.
func (b *builder) offset() term {
	s := b.c.Server
	if s.ClockOffset > 0 {
		return term{"server.clock_offset", s.ClockOffset}
	}
	return term{"server.clock_offset (assumed)", max(s.Margin, time.Second)}
}

// beforeStamp returns the settings that add up to the longest delay between a client sending a
// request and its arrival time being recorded. Depending on the configuration, that is
// Server.WaitBeforeStamp, or Server.WaitBeforeQueue with or without Server.ShedAfter.
func (b *builder) beforeStamp() side {
	s := b.c.Server
	all := term{"server.wait_before_stamp", s.WaitBeforeStamp}
	queue := term{"server.wait_before_queue", s.WaitBeforeQueue}
	shed := term{"server.shed_after", s.ShedAfter}
	if s.Stamp == "balancer" {
		return side{all}
	}
	if s.Stamp == "pickup" && shed.value > 0 {
		parts := side{queue, shed}
		if all.value == 0 || queue.value > 0 && (parts.sum() < all.value || all.value < queue.value) {
			return parts
		}
		return side{all}
	}

	if queue.value > all.value && (all.value > 0 || s.Stamp == "accept") {
		return side{queue} // the total wait is at least the wait before the queue
	}

	return side{all}
}

// arrival checks that no request can start after its client has timed out.
func (b *builder) arrival() {
	s, timeout, wait := b.c.Server, b.c.Client.Timeout, b.beforeStamp()
	impact := "a request can start after its client has timed out and retried with a new key; " +
		"record arrival times at the load balancer, shed queued requests, or shorten server.deadline"
	if s.Stamp == "pickup" && s.ShedAfter > 0 && s.WaitBeforeQueue == 0 {
		impact += "; this check ignores server.shed_after until server.wait_before_queue is set, " +
			"because load shedding limits only the wait in the server's own queue"
	}

	left := append(side{{"server.deadline", s.Deadline}}, wait...)
	var offset time.Duration
	if s.Stamp == "balancer" { // the timestamp comes from another machine's clock
		left, offset = append(left, b.offset()), b.offset().value
	}

	b.evaluate(formula{
		code:     CodeClientTimeout,
		severity: Error,
		left:     left,
		op:       "<",
		right:    side{{"client.timeout", timeout}},
		impact:   impact,
		fails:    func() bool { return deadline.CheckTimeouts(s.Deadline, wait.sum(), offset, timeout) != nil },
	})

	if s.ShedAfter > 0 && s.Stamp != "pickup" { // with pickup, the deadline starts after the queue
		b.evaluate(formula{
			code:     CodeShedding,
			severity: Warn,
			left:     side{{"server.shed_after", s.ShedAfter}},
			op:       "<",
			right:    side{{"server.deadline", s.Deadline}},
			impact:   "load shedding has no effect, because queued requests reach server.deadline before server.shed_after",
		})
	}
}

func (b *builder) server() {
	s := b.c.Server
	lease, margin := term{"server.lease", s.Lease}, term{"server.margin", s.Margin}
	b.evaluate(formula{
		code:     CodeLease,
		severity: Error,
		left:     side{lease},
		op:       "≥",
		right:    side{{"server.deadline", s.Deadline}},
		impact:   "another process can take over a request while the original process may still start a side effect",
	})

	b.requireFinite(CodeLease, lease, margin)
	b.evaluate(formula{
		code:     CodeClockMargin,
		severity: Error,
		left:     side{margin},
		op:       "≥",
		right:    side{b.offset()},
		impact:   "a server with a fast clock can take over a lease that has not expired",
	})

	b.evaluate(formula{
		code:     CodeResponseTTL,
		severity: Error,
		left:     side{{"server.answer_ttl", s.ResponseTTL}},
		op:       "≥",
		right:    side{lease, margin},
		impact: "a stored response can expire before its request's lease and the clock skew margin have passed; " +
			"raise server.answer_ttl",
	})

	if s.BalancerTimeout > 0 {
		right := side{{"server.deadline", s.Deadline}}
		if wait := b.beforeStamp(); s.Stamp != "balancer" && !wait.unstated() { // the balancer's timeout starts earlier
			right = append(right, wait...)
		}

		b.evaluate(formula{
			code:     CodeBalancerTimeout,
			severity: Warn,
			left:     side{{"server.balancer_timeout", s.BalancerTimeout}},
			op:       ">",
			right:    right,
			impact:   "the load balancer returns 504 for requests that are still running",
		})
	}
}

// requireFinite adds a finding for each of the given lease settings that is unlimited.
func (b *builder) requireFinite(code string, leases ...term) {
	for _, l := range leases {
		if l.value == deadline.Forever {
			b.find(Error, code, l.field+" < forever", "forever",
				"the lease never expires, so the work of a crashed process is never taken over")
		}
	}
}

// call returns the longest time that the server waits for one provider call.
func (b *builder) call() term {
	p, s := b.c.PSP, b.c.Server
	if p.CutOff == "lease" && (p.Timeout == 0 || p.Timeout > s.Lease) {
		return term{"server.lease", s.Lease}
	}
	return term{"psp.timeout", p.Timeout}
}

func (b *builder) cutOff(code string, lease term) {
	b.report.Passed = append(b.report.Passed, Result{
		code, "psp.cut_off = lease",
		"provider calls are cancelled after " + lease.field + ", " + deadline.FormatDuration(lease.value),
	})
}

func (b *builder) psp() {
	p, s, r := b.c.PSP, b.c.Server, b.c.Resolver
	if p == nil {
		return
	}

	timeout, window := term{"psp.timeout", p.Timeout}, term{"psp.key_window", p.KeyWindow}
	windowMargin := term{"psp.window_margin", p.WindowMargin}
	margin := term{"server.margin", s.Margin}
	if lease := (term{"server.lease", s.Lease}); p.CutOff == "lease" {
		b.cutOff(CodePSPTimeout, lease)
	} else {
		b.evaluate(formula{
			code:     CodePSPTimeout,
			severity: Error,
			left:     side{lease},
			op:       "≥",
			right:    side{{"server.deadline", s.Deadline}, timeout},
			impact: "a provider call started just before server.deadline can outlast the lease, so another process " +
				"takes over and repeats it; cancel calls when the lease ends (psp.cut_off), or extend the lease",
		})
	}

	b.evaluate(formula{
		code:     CodePSPWindow,
		severity: Error,
		left:     side{window},
		op:       ">",
		right:    side{windowMargin, {"server.lease", s.Lease}, margin},
		impact:   "a call can be retried after its idempotency key has expired at the provider, so it is executed twice",
	})

	b.evaluate(formula{
		code:     CodePSPWindowMargin,
		severity: Error,
		left:     side{windowMargin},
		op:       "≥",
		right:    side{b.call(), margin},
		impact:   "a call retried after a lease takeover can arrive after the provider expires its key, and run twice",
	})

	if r == nil {
		return
	}

	resolverLease := term{"resolver.lease", r.Lease}
	b.evaluate(formula{
		code:     CodePSPWindowMargin,
		severity: Error,
		left:     side{windowMargin},
		op:       "≥",
		right:    side{resolverLease, margin},
		impact:   "a call retried by background recovery can arrive after the provider expires its key, and run twice",
	})

	if p.CutOff == "lease" {
		b.cutOff(CodeResolverLease, resolverLease)
	} else {
		b.evaluate(formula{
			code:     CodeResolverLease,
			severity: Error,
			left:     side{resolverLease},
			op:       ">",
			right:    side{timeout},
			impact:   "a second recovery worker can take over an operation while the first still waits for the provider",
		})
	}
	b.resolverRate()
}

func (b *builder) resolverRate() {
	if p, r := b.c.PSP, b.c.Resolver; p.Rate > 0 {
		expression, half := "resolver.rate ≤ psp.rate / 2", p.Rate/2
		if r.Rate > half {
			b.find(Warn, CodeResolverRate, expression,
				decimal(r.Rate)+" > "+decimal(p.Rate)+" / 2 = "+decimal(half),
				"after an outage, background recovery uses up the provider's rate limit, which new payments need")
		} else {
			b.report.Passed = append(b.report.Passed, Result{
				CodeResolverRate, expression,
				decimal(r.Rate) + " ≤ " + decimal(p.Rate) + " / 2 = " + decimal(half),
			})
		}
	}
}

func (b *builder) relayLease() {
	if relay := b.c.Relay; relay != nil {
		b.evaluate(formula{
			code:     CodeRelayLease,
			severity: Error,
			left:     side{{"relay.lease", relay.Lease}},
			op:       ">",
			right:    side{{"relay.send_timeout", relay.SendTimeout}},
			impact: "an outbox relay's lease can expire during a send, " +
				"so a second relay publishes the same events, out of order",
		})
		b.requireFinite(CodeRelayLease, term{"relay.lease", relay.Lease})
	}
}

func (b *builder) queue() {
	relay, q, inbox := b.c.Relay, b.c.Queue, b.c.Inbox
	duplicates := Error // severity of duplicates, which an inbox makes harmless
	if inbox != nil {
		duplicates = Warn
	}

	b.relayLease()
	if q == nil {
		return
	}

	window := term{"queue.dedup_window", q.DedupWindow}
	retention := side{{"queue.retention", q.Retention}}
	if q.RedriveWithin > 0 {
		retention = append(retention, term{"queue.redrive_within", q.RedriveWithin})
	}
	if relay != nil && q.DedupWindow > 0 { // without a window, only the inbox rule below applies
		b.evaluate(formula{
			code:     CodeRelayWindow,
			severity: duplicates,
			left:     side{window},
			op:       ">",
			right:    side{{"relay.lease", relay.Lease}, {"relay.send_timeout", relay.SendTimeout}},
			impact:   "an event resent after the outbox relay crashes is not deduplicated by the queue",
		})
	}

	if inbox == nil {
		has := "no queue.dedup_window"
		if q.DedupWindow > 0 {
			has = "queue.dedup_window " + deadline.FormatDuration(q.DedupWindow)
		}
		b.find(Error, CodeWindowOnly, "the configuration must have an inbox section", has+" and no inbox",
			"a deduplication window drops duplicate sends but not redeliveries, so a worker that crashes before acknowledging applies the message twice; record message IDs in an inbox, in the handler's transaction")
	} else {
		b.evaluate(formula{
			code:     CodeInboxRetention,
			severity: Error,
			left:     side{{"inbox.retention", inbox.Retention}},
			op:       "≥",
			right:    retention,
			impact:   "a message delivered after its inbox entry has expired is applied again",
		})
	}

	if q.Retention > 0 { // a missing value was reported above
		b.evaluate(formula{
			code:     CodeRedelivery,
			severity: Error,
			left:     side{{"queue.visibility", q.Visibility}},
			op:       "<",
			right:    retention[:1],
			impact:   "if a worker crashes, its message expires before redelivery and is lost",
		})
	}

	if w := b.c.Worker; w != nil {
		b.evaluate(formula{
			code:     CodeVisibility,
			severity: duplicates,
			left:     side{{"queue.visibility", q.Visibility}},
			op:       ">",
			right:    side{{"worker.time", w.Time}},
			impact:   "a message is redelivered while it is still being processed",
		})
	}
}

func (b *builder) cache() {
	k := b.c.Cache
	if k == nil {
		return
	}

	const expression = "dedup_cache.maxmemory_policy = noeviction"
	switch {
	case k.MaxMemoryPolicy == "":
		b.find(Warn, CodeNotStated, expression, "dedup_cache.maxmemory_policy not stated",
			CodeCacheEviction+" was not checked; get the value with CONFIG GET maxmemory-policy")

	case k.MaxMemoryPolicy == "noeviction":
		b.report.Passed = append(b.report.Passed, Result{CodeCacheEviction, expression, k.MaxMemoryPolicy})
	case k.Holds == "responses":
		b.report.Passed = append(b.report.Passed, Result{
			CodeCacheEviction, "dedup_cache.holds = responses, which can be rebuilt",
			k.MaxMemoryPolicy,
		})

	default:
		b.find(Error, CodeCacheEviction, expression, k.MaxMemoryPolicy,
			"under memory pressure the cache evicts deduplication records, and duplicates are executed")
	}
}
