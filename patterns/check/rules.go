package check

import (
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// retention checks that the server still recognizes a duplicate request when the client's last
// retry arrives.
func (b *builder) retention() {
	s := b.c.Server
	guard := setting("server.guard_memory", s.GuardMemory)
	horizon := setting("client.retry_horizon", b.c.Client.RetryHorizon)
	lastStart := horizon.plus(b.deadline)

	// Find guard, the setting that determines how long a retry is recognized as a duplicate.
	switch {
	case s.Guard == "none" && b.c.PSP == nil:
		b.find(Error, CodeRetryHorizon, "server.guard_memory ≥ client.retry_horizon",
			"server.guard is none and there is no psp section",
			"nothing deduplicates requests, so every retry is executed again")
		return

	case s.Guard == "none":
		lastStart = lastStart.plus(b.call())
		if window := b.c.PSP.KeyWindow; s.GuardMemory == 0 || s.GuardMemory > window {
			guard = setting("psp.key_window (the only deduplication)", window)
		}

	case s.GuardMemory > 0: // it is stated explicitly
	case s.Guard == "window":
		guard = setting("server.response_ttl (the only deduplication)", s.ResponseTTL)

	default:
		guard = setting("server.guard_memory (durable)", deadline.Forever)
	}

	b.require(CodeRetryHorizon, Error, guard, "≥", horizon,
		"a late retry is executed as a new request; store each request permanently, with a unique constraint on caller and idempotency key")

	// The last retry can start some time after it arrives (lastStart), so the key must be retained
	// until then too. Skip that stricter rule if keys never expire, or if the rule above has already
	// failed.
	if memory := guard.total(); memory != deadline.Forever && deadline.CheckRetention(memory, horizon.total()) == nil {
		b.require(CodeGuardMemory, Error, guard, "≥", lastStart,
			"a retry can arrive just before its idempotency key expires but start afterwards, so the request is executed twice")
	}
}

// offset returns the maximum clock skew. If Server.ClockOffset is not set, it assumes the larger of
// Server.Margin and one second, so that a tiny margin does not pass the skew check by default.
func (b *builder) offset() sum {
	s := b.c.Server
	if s.ClockOffset > 0 {
		return setting("server.clock_offset", s.ClockOffset)
	}
	return setting("server.clock_offset (assumed)", max(s.Margin, time.Second))
}

// beforeStamp returns the longest delay between a client sending a request and its arrival time being
// recorded. That is normally Server.WaitBeforeStamp, called total below. The settings for parts of
// that delay, Server.WaitBeforeQueue and Server.ShedAfter, can replace a total that is missing or that
// disagrees with them.
func (b *builder) beforeStamp() sum {
	s := b.c.Server
	total, beforeQueue := s.WaitBeforeStamp, s.WaitBeforeQueue // 0 if not stated
	queue := setting("server.wait_before_queue", beforeQueue)
	switch {
	case s.Stamp == "balancer": // the time is recorded before any queue
	case s.Stamp == "pickup" && s.ShedAfter > 0:
		parts := queue.plus(setting("server.shed_after", s.ShedAfter))

		// With load shedding, the delay is at most the sum of the two parts. Use that sum if total is
		// not stated. If beforeQueue is stated, also use the sum if it is smaller than total, or if
		// total is less than beforeQueue, because total includes that wait and so must be wrong.
		if total == 0 || beforeQueue > 0 && (parts.total() < total || total < beforeQueue) {
			return parts
		}
	case beforeQueue > total && (total > 0 || s.Stamp == "accept"):
		return queue // the total wait is at least the wait before the queue
	}
	return setting("server.wait_before_stamp", total)
}

// arrival checks that no request can start after its client has timed out.
func (b *builder) arrival() {
	s := b.c.Server
	impact := "a request can start after its client has timed out and retried with a new key; " +
		"record arrival times at the load balancer, shed queued requests, or shorten server.deadline"
	if s.Stamp == "pickup" && s.ShedAfter > 0 && s.WaitBeforeQueue == 0 {
		impact += "; this check ignores server.shed_after until server.wait_before_queue is set, " +
			"because load shedding limits only the wait in the server's own queue"
	}

	lastStart := b.deadline.plus(b.beforeStamp())
	if s.Stamp == "balancer" { // the timestamp comes from another machine's clock
		lastStart = lastStart.plus(b.offset())
	}
	b.require(CodeClientTimeout, Error, lastStart, "<", setting("client.timeout", b.c.Client.Timeout), impact)

	if s.ShedAfter > 0 && s.Stamp != "pickup" { // with pickup, the deadline starts after the queue
		b.require(CodeShedding, Warn, setting("server.shed_after", s.ShedAfter), "<", b.deadline,
			"load shedding has no effect, because queued requests reach server.deadline before server.shed_after")
	}
}

// server checks the rules about a request's lease on its idempotency key, and about the load
// balancer's timeout.
func (b *builder) server() {
	s, held := b.c.Server, b.lease.plus(b.margin)
	b.require(CodeLease, Error, b.lease, "≥", b.deadline,
		"another process can take over a request while the original process may still start a side effect")
	b.requireFinite(CodeLease, held)

	b.require(CodeClockMargin, Error, b.margin, "≥", b.offset(),
		"a server with a fast clock can take over a lease that has not expired")
	b.require(CodeResponseTTL, Error, setting("server.response_ttl", s.ResponseTTL), "≥", held,
		"a stored response can expire before its request's lease and the clock skew margin have passed; raise server.response_ttl")

	if s.BalancerTimeout > 0 {
		running := b.deadline
		// The load balancer's timeout starts when the request reaches the balancer. If the server
		// records the arrival time, its deadline starts later, so add that delay if it is stated.
		if wait := b.beforeStamp(); s.Stamp != "balancer" && wait.unstated() == nil {
			running = running.plus(wait)
		}
		b.require(CodeBalancerTimeout, Warn, setting("server.balancer_timeout", s.BalancerTimeout), ">", running,
			"the load balancer returns 504 for requests that are still running")
	}
}

// requireFinite adds a finding for each of a lease's settings that is unlimited.
func (b *builder) requireFinite(code string, lease sum) {
	for _, t := range lease {
		if t.value == deadline.Forever {
			b.find(Error, code, t.field+" < forever", "forever",
				"the lease never expires, so the work of a crashed process is never taken over")
		}
	}
}

// call returns the longest time that the server waits for one provider call.
func (b *builder) call() sum {
	p := b.c.PSP
	if p.CutOff == "lease" && (p.Timeout == 0 || p.Timeout > b.lease.total()) {
		return b.lease
	}
	return setting("psp.timeout", p.Timeout)
}

// requireCallEnds checks that a provider call ends before a lease does, by requiring "lease op end",
// where end is the latest time at which the call can end. If PSP.CutOff is "lease", calls are
// cancelled when the lease expires, so the rule always passes.
func (b *builder) requireCallEnds(code string, lease sum, op string, end sum, impact string) {
	if b.c.PSP.CutOff != "lease" {
		b.require(code, Error, lease, op, end, impact)
		return
	}
	field, value := lease.describe()
	b.pass(code, "psp.cut_off = lease", "provider calls are cancelled after "+field+", "+value)
}

// psp checks the rules about calls to the external provider. A call must end within its lease, and be
// retried only while the provider retains its idempotency key. If a resolver (background recovery) is
// configured, the same rules apply to the resolver's calls, which should also use at most half of the
// provider's rate limit.
func (b *builder) psp() {
	p, r := b.c.PSP, b.c.Resolver
	if p == nil {
		return
	}

	timeout, windowMargin := setting("psp.timeout", p.Timeout), setting("psp.window_margin", p.WindowMargin)
	b.requireCallEnds(CodePSPTimeout, b.lease, "≥", b.deadline.plus(timeout),
		"a provider call started just before server.deadline can outlast the lease, so another process "+
			"takes over and repeats it; cancel calls when the lease ends (psp.cut_off), or extend the lease")
	b.require(CodePSPWindow, Error, setting("psp.key_window", p.KeyWindow), ">", windowMargin.plus(b.lease).plus(b.margin),
		"a call can be retried after its idempotency key has expired at the provider, so it is executed twice")
	b.require(CodePSPWindowMargin, Error, windowMargin, "≥", b.call().plus(b.margin),
		"a call retried after a lease takeover can arrive after the provider expires its key, and run twice")
	if r == nil {
		return
	}

	lease := setting("resolver.lease", r.Lease)
	b.require(CodePSPWindowMargin, Error, windowMargin, "≥", lease.plus(b.margin),
		"a call retried by background recovery can arrive after the provider expires its key, and run twice")
	b.requireCallEnds(CodeResolverLease, lease, ">", timeout,
		"a second recovery worker can take over an operation while the first still waits for the provider")

	const formula = "resolver.rate ≤ psp.rate / 2"
	switch half := decimal(p.Rate) + " / 2 = " + decimal(p.Rate/2); {
	case p.Rate == 0: // unlimited
	case r.Rate > p.Rate/2:
		b.find(Warn, CodeResolverRate, formula, decimal(r.Rate)+" > "+half,
			"after an outage, background recovery uses up the provider's rate limit, which new payments need")
	default:
		b.pass(CodeResolverRate, formula, decimal(r.Rate)+" ≤ "+half)
	}
}

// duplicates returns the severity for a rule whose violation causes duplicate messages. It is only a
// warning if the consumer has an inbox, which skips the duplicates.
func (b *builder) duplicates() Severity {
	if b.c.Inbox != nil {
		return Warn
	}
	return Error
}

// relay checks that the outbox relay's lease outlasts a send, and that the queue's deduplication
// window, if it has one, covers a resend after a crash.
func (b *builder) relay() {
	r := b.c.Relay
	if r == nil {
		return
	}

	lease, send := setting("relay.lease", r.Lease), setting("relay.send_timeout", r.SendTimeout)
	b.require(CodeRelayLease, Error, lease, ">", send,
		"an outbox relay's lease can expire during a send, so a second relay publishes the same events, out of order")
	b.requireFinite(CodeRelayLease, lease)

	if q := b.c.Queue; q != nil && q.DedupWindow > 0 { // without a window, only the inbox rule applies
		b.require(CodeRelayWindow, b.duplicates(), setting("queue.dedup_window", q.DedupWindow), ">", lease.plus(send),
			"an event resent after the outbox relay crashes is not deduplicated by the queue")
	}
}

// queue checks that the consumer has an inbox that outlasts every delivery, and that the visibility
// timeout is shorter than the queue's retention but longer than the worker needs.
func (b *builder) queue() {
	q := b.c.Queue
	if q == nil {
		return
	}

	retention, visibility := setting("queue.retention", q.Retention), setting("queue.visibility", q.Visibility)
	lastDelivery := retention
	if q.RedriveWithin > 0 {
		lastDelivery = retention.plus(setting("queue.redrive_within", q.RedriveWithin))
	}

	if inbox := b.c.Inbox; inbox != nil {
		b.require(CodeInboxRetention, Error, setting("inbox.retention", inbox.Retention), "≥", lastDelivery,
			"a message delivered after its inbox entry has expired is applied again")
	} else {
		has := "no queue.dedup_window"
		if q.DedupWindow > 0 {
			has = "queue.dedup_window " + deadline.FormatDuration(q.DedupWindow)
		}
		b.find(Error, CodeWindowOnly, "the configuration must have an inbox section", has+" and no inbox",
			"a deduplication window drops duplicate sends but not redeliveries, so a worker that crashes before acknowledging applies the message twice; record message IDs in an inbox, in the handler's transaction")
	}

	if q.Retention > 0 { // a missing value was reported above
		b.require(CodeRedelivery, Error, visibility, "<", retention,
			"if a worker crashes, its message expires before redelivery and is lost")
	}
	if w := b.c.Worker; w != nil {
		b.require(CodeVisibility, b.duplicates(), visibility, ">", setting("worker.time", w.Time),
			"a message is redelivered while it is still being processed")
	}
}

// cache checks that the cache, if there is one, cannot evict the only record that work was done.
func (b *builder) cache() {
	const formula = "dedup_cache.maxmemory_policy = noeviction"
	switch k := b.c.Cache; {
	case k == nil:
	case k.MaxMemoryPolicy == "":
		b.find(Warn, CodeNotStated, formula, "dedup_cache.maxmemory_policy not stated",
			CodeCacheEviction+" was not checked; get the value with CONFIG GET maxmemory-policy")
	case k.MaxMemoryPolicy == "noeviction":
		b.pass(CodeCacheEviction, formula, k.MaxMemoryPolicy)
	case k.Holds == "responses":
		b.pass(CodeCacheEviction, "dedup_cache.holds = responses, which can be rebuilt", k.MaxMemoryPolicy)
	default:
		b.find(Error, CodeCacheEviction, formula, k.MaxMemoryPolicy,
			"under memory pressure the cache evicts deduplication records, and duplicates are executed")
	}
}
