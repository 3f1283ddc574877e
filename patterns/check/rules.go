package check

import (
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

// memory checks that the guard outlives the last retry.
func (b *builder) memory() {
	s := b.c.Server
	guard := term{"server.guard_memory", s.GuardMemory}
	begins := side{{"client.retry_horizon", b.c.Client.RetryHorizon}, {"server.deadline", s.Deadline}}
	switch {
	case s.Guard == "none" && b.c.PSP == nil:
		b.find(Refuse, CodeFormula1, "server.guard_memory ≥ client.retry_horizon", "server.guard is none and there is no psp", "every retry is executed again")
		return
	case s.Guard == "none":
		begins = append(begins, b.call())
		if window := b.c.PSP.KeyWindow; guard.value == 0 || guard.value > window {
			guard = term{"psp.key_window (the only guard)", window}
		}
	case guard.value > 0:
	case s.Guard == "window":
		guard = term{"server.answer_ttl (the only guard)", s.ResponseTTL}
	default:
		guard = term{"server.guard_memory (durable)", deadline.Forever}
	}
	horizon := begins[0]
	forgets := func() bool { return deadline.Formula1(guard.value, horizon.value) != nil }
	b.judge(formula{code: CodeFormula1, severity: Refuse, left: side{guard}, op: "≥", right: side{horizon},
		harm: "a late retry is executed as a new request; keep a durable row that is unique on caller and key", fails: forgets})
	if guard.value != deadline.Forever && horizon.value > 0 && !forgets() {
		b.judge(formula{code: CodeGuardMemory, severity: Refuse, left: side{guard}, op: "≥", right: begins,
			harm: "the last retry can arrive in time but start after its key has expired, and is executed again"})
	}
}

// offset returns the maximum clock skew. If it is not set, at least one second is assumed, so that
// a small margin cannot justify itself.
func (b *builder) offset() term {
	s := b.c.Server
	if s.ClockOffset > 0 {
		return term{"server.clock_offset", s.ClockOffset}
	}
	return term{"server.clock_offset (assumed)", max(s.Margin, time.Second)}
}

// beforeStamp returns the longest delay before the arrival timestamp. Load shedding limits only the
// server's own queue, so the delay before that queue is added.
func (b *builder) beforeStamp() side {
	s := b.c.Server
	all, queue, shed := term{"server.wait_before_stamp", s.WaitBeforeStamp}, term{"server.wait_before_queue", s.WaitBeforeQueue}, term{"server.shed_after", s.ShedAfter}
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
		return side{queue} // the total wait includes this one
	}
	return side{all}
}

// arrival checks that no request can start after its client has timed out.
func (b *builder) arrival() {
	s, timeout, wait := b.c.Server, b.c.Client.Timeout, b.beforeStamp()
	harm := "a request can start after its client has timed out and retried with a new key; timestamp at the load balancer, shed queued requests, or shorten the deadline"
	if s.Stamp == "pickup" && s.ShedAfter > 0 && s.WaitBeforeQueue == 0 {
		harm += "; server.shed_after counts only once server.wait_before_queue is stated, because it does not limit that wait"
	}
	left := append(side{{"server.deadline", s.Deadline}}, wait...)
	var offset time.Duration
	if s.Stamp == "balancer" { // the timestamp comes from another machine's clock
		left, offset = append(left, b.offset()), b.offset().value
	}
	b.judge(formula{code: CodeFormula2, severity: Refuse, left: left, op: "<", right: side{{"client.timeout", timeout}}, harm: harm,
		fails: func() bool { return deadline.Formula2(s.Deadline, wait.sum(), offset, timeout) != nil }})
	if s.ShedAfter > 0 && s.Stamp != "pickup" { // with pickup, the deadline starts after the queue
		b.judge(formula{code: CodeShedding, severity: Warn, left: side{{"server.shed_after", s.ShedAfter}}, op: "<", right: side{{"server.deadline", s.Deadline}},
			harm: "load shedding has no effect, because the deadline rejects those requests first"})
	}
}

func (b *builder) server() {
	s := b.c.Server
	lease, margin := term{"server.lease", s.Lease}, term{"server.margin", s.Margin}
	b.judge(formula{code: CodeLease, severity: Refuse, left: side{lease}, op: "≥", right: side{{"server.deadline", s.Deadline}},
		harm: "another process can take over while the first owner may still start a side effect"})
	b.ends(CodeLease, lease, margin)
	b.judge(formula{code: CodeClockMargin, severity: Refuse, left: side{margin}, op: "≥", right: side{b.offset()},
		harm: "a server with a fast clock can take over a lease that has not expired"})
	b.judge(formula{code: CodeAnswerTTL, severity: Refuse, left: side{{"server.answer_ttl", s.ResponseTTL}}, op: "≥", right: side{lease, margin},
		harm: "a stored response can expire while its request can still be taken over"})
	if s.BalancerTimeout > 0 {
		right := side{{"server.deadline", s.Deadline}}
		if wait := b.beforeStamp(); s.Stamp != "balancer" && !wait.unstated() { // the balancer's timeout starts earlier
			right = append(right, wait...)
		}
		b.judge(formula{code: CodeBalancerTimeout, severity: Warn, left: side{{"server.balancer_timeout", s.BalancerTimeout}}, op: ">", right: right,
			harm: "the load balancer returns 504 for requests that are still running"})
	}
}

// ends reports leases that never expire.
func (b *builder) ends(code string, leases ...term) {
	for _, l := range leases {
		if l.value == deadline.Forever {
			b.find(Refuse, code, l.member+" < forever", "forever", "work held by a crashed owner is never taken over")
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

func (b *builder) psp() {
	p, s, r := b.c.PSP, b.c.Server, b.c.Resolver
	if p == nil {
		return
	}
	timeout, window := term{"psp.timeout", p.Timeout}, term{"psp.key_window", p.KeyWindow}
	keep, margin := term{"psp.window_margin", p.WindowMargin}, term{"server.margin", s.Margin}
	cutOff := func(code string, lease term) {
		b.report.Held = append(b.report.Held, Result{code, "psp.cut_off = lease", "calls are cancelled after " + lease.member + ", " + deadline.Show(lease.value)})
	}
	if lease := (term{"server.lease", s.Lease}); p.CutOff == "lease" {
		cutOff(CodePSPTimeout, lease)
	} else {
		b.judge(formula{code: CodePSPTimeout, severity: Refuse, left: side{lease}, op: "≥", right: side{{"server.deadline", s.Deadline}, timeout},
			harm: "a call that starts just before the deadline outlasts the lease, so a second owner calls too; cancel calls when the lease ends (psp.cut_off), or extend the lease"})
	}
	b.judge(formula{code: CodePSPWindow, severity: Refuse, left: side{window}, op: ">", right: side{keep, {"server.lease", s.Lease}, margin},
		harm: "a call can be retried after the provider has expired its key, and is executed twice"})
	b.judge(formula{code: CodePSPWindowMargin, severity: Refuse, left: side{keep}, op: "≥", right: side{b.call(), margin},
		harm: "a takeover's retry can be sent within the provider's key window but arrive after it, and is executed twice"})
	if r == nil {
		return
	}
	asks := term{"resolver.lease", r.Lease}
	b.judge(formula{code: CodePSPWindowMargin, severity: Refuse, left: side{keep}, op: "≥", right: side{asks, margin},
		harm: "a recovery retry can be sent within the provider's key window but arrive after it, and is executed twice"})
	if p.CutOff == "lease" {
		cutOff(CodeResolverLease, asks)
	} else {
		b.judge(formula{code: CodeResolverLease, severity: Refuse, left: side{asks}, op: ">", right: side{timeout},
			harm: "a second resolver can query the same operation while the first is still waiting"})
	}
	if p.Rate > 0 {
		words, half := "resolver.rate ≤ psp.rate / 2", p.Rate/2
		if r.Rate > half {
			b.find(Warn, CodeResolverRate, words, decimal(r.Rate)+" > "+decimal(p.Rate)+" / 2 = "+decimal(half), "after an outage, recovery uses up the rate limit needed for new payments")
		} else {
			b.report.Held = append(b.report.Held, Result{CodeResolverRate, words, decimal(r.Rate) + " ≤ " + decimal(p.Rate) + " / 2 = " + decimal(half)})
		}
	}
}

func (b *builder) queue() {
	relay, q, inbox := b.c.Relay, b.c.Queue, b.c.Inbox
	without := Refuse // severity of duplicates, which an inbox makes harmless
	if inbox != nil {
		without = Warn
	}
	if relay != nil {
		b.judge(formula{code: CodeRelayLease, severity: Refuse, left: side{{"relay.lease", relay.Lease}}, op: ">", right: side{{"relay.send_timeout", relay.SendTimeout}},
			harm: "the lease can expire during a send, so two relays publish one batch out of order"})
		b.ends(CodeRelayLease, term{"relay.lease", relay.Lease})
	}
	if q == nil {
		return
	}
	window, keeps := term{"queue.dedup_window", q.DedupWindow}, side{{"queue.retention", q.Retention}}
	if q.RedriveWithin > 0 {
		keeps = append(keeps, term{"queue.redrive_within", q.RedriveWithin})
	}
	if relay != nil && q.DedupWindow > 0 { // without a window, only the inbox rule below applies
		b.judge(formula{code: CodeRelayWindow, severity: without, left: side{window}, op: ">", right: side{{"relay.lease", relay.Lease}, {"relay.send_timeout", relay.SendTimeout}},
			harm: "an event resent after a relay crash is not deduplicated by the queue"})
	}
	if inbox == nil {
		has := "no queue.dedup_window"
		if q.DedupWindow > 0 {
			has = "queue.dedup_window " + deadline.FormatDuration(q.DedupWindow)
		}
		b.find(Refuse, CodeWindowOnly, "an inbox is described", has+" and no inbox",
			"a deduplication window drops duplicate sends but not redeliveries, so a worker that crashes before acknowledging applies the message twice; record message IDs in an inbox, in the handler's transaction")
	} else {
		b.judge(formula{code: CodeInboxRetention, severity: Refuse, left: side{{"inbox.retention", inbox.Retention}}, op: "≥", right: keeps,
			harm: "a message delivered after its inbox entry has expired is applied again"})
	}
	if q.Retention > 0 { // a missing value was reported above
		b.judge(formula{code: CodeRedelivery, severity: Refuse, left: side{{"queue.visibility", q.Visibility}}, op: "<", right: keeps[:1],
			harm: "if a worker crashes, its message expires before redelivery and is lost"})
	}
	if w := b.c.Worker; w != nil {
		b.judge(formula{code: CodeVisibility, severity: without, left: side{{"queue.visibility", q.Visibility}}, op: ">", right: side{{"worker.time", w.Time}},
			harm: "a message is redelivered while it is still being processed"})
	}
}

func (b *builder) cache() {
	k := b.c.Cache
	if k == nil {
		return
	}
	const words = "dedup_cache.maxmemory_policy = noeviction"
	switch {
	case k.MaxMemoryPolicy == "":
		b.find(Warn, CodeNotStated, words, "dedup_cache.maxmemory_policy not stated", CodeCacheEviction+" was not checked; get the value with CONFIG GET maxmemory-policy")
	case k.MaxMemoryPolicy == "noeviction":
		b.report.Held = append(b.report.Held, Result{CodeCacheEviction, words, k.MaxMemoryPolicy})
	case k.Holds == "responses":
		b.report.Held = append(b.report.Held, Result{CodeCacheEviction, "dedup_cache.holds = responses, which can be rebuilt", k.MaxMemoryPolicy})
	default:
		b.find(Refuse, CodeCacheEviction, words, k.MaxMemoryPolicy, "under memory pressure the server evicts deduplication records, and duplicates are executed")
	}
}
