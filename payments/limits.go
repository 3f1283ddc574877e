package payments

import (
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// limitWindow is how long a caller's empty token bucket, which limits declined payments or
	// voided idempotency keys, takes to refill completely. Tokens return at an even rate.
	limitWindow = 10 * time.Minute

	// maxLimited is the most callers that one rate limiter tracks in memory.
	maxLimited = 100_000
)

// limits holds this process's per-caller rate limits on declined payments and on voiding
// (permanently blocking) unused idempotency keys. They are in memory, so that a flood of requests
// costs no database writes.
type limits struct {
	declines         allowance // limits declined payments, per buyer
	merchantDeclines allowance // limits declines of the payments that a merchant creates, per merchant
	voids            allowance // limits how many unused idempotency keys each caller can void (block)
}

// allowance is a token bucket per caller, which holds size tokens and refills in limitWindow. A
// negative size means no limit.
type allowance struct {
	size int

	mu     sync.Mutex
	fullAt map[string]time.Time // when each caller's token bucket will be full again; full ones are absent
}

// wait returns how long the caller must wait for a token, which is 0 if it has one.
func (a *allowance) wait(caller string, now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.waitLocked(caller, now)
}

func (a *allowance) waitLocked(caller string, now time.Time) time.Duration {
	fullAt, used := a.fullAt[caller]
	if !used {
		return 0
	}
	return max(0, fullAt.Sub(now)+limitWindow/time.Duration(a.size)-limitWindow)
}

// take removes a token from the caller's bucket and returns 0. If the bucket is empty, it returns
// how long the caller must wait.
func (a *allowance) take(caller string, now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()

	wait := a.waitLocked(caller, now)
	if wait == 0 {
		a.useLocked(caller, now, 1)
	}
	return wait
}

// use takes n tokens from the caller's bucket, or puts tokens back if n is negative. Concurrent
// requests can overdraw a bucket by up to its size.
func (a *allowance) use(caller string, now time.Time, n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.useLocked(caller, now, n)
}

func (a *allowance) useLocked(caller string, now time.Time, n int) {
	if a.size < 0 {
		return
	}

	used := max(0, a.fullAt[caller].Sub(now)) + time.Duration(n)*(limitWindow/time.Duration(a.size))
	if used <= 0 {
		delete(a.fullAt, caller)
		return
	}

	if len(a.fullAt) >= maxLimited { // keep the callers that are near their limit
		maps.DeleteFunc(a.fullAt, func(_ string, at time.Time) bool { return at.Sub(now) < limitWindow/2 })
		if len(a.fullAt) > maxLimited/2 {
			a.fullAt = nil
		}
	}
	if a.fullAt == nil {
		a.fullAt = map[string]time.Time{}
	}
	a.fullAt[caller] = now.Add(min(used, 2*limitWindow))
}

// declineKey returns the rate-limit key under which a buyer's declines are counted. A newline is a
// safe separator, because names contain no control characters.
func declineKey(caller, buyer string) string { return caller + "\n" + buyer }

// CheckDeclines rejects a new payment of a buyer or merchant with too many recent declines, which
// can mean that an attacker is testing stolen cards. caller and buyer are as in [Payment].
func (s *System) CheckDeclines(caller, buyer string) error {
	now := s.deps.Clock.Now()
	if wait := s.limits.declines.wait(declineKey(caller, buyer), now); wait > 0 {
		return s.limited("declines", "too many of this buyer's recent payments were declined", wait)
	}
	if wait := s.limits.merchantDeclines.wait(caller, now); wait > 0 {
		return s.limited("merchant_declines", "too many of this merchant's recent payments were declined", wait)
	}
	return nil
}

// countDecline updates the rate limits on declined card charges with the result of charge. A
// decline counts against the buyer, and also against the merchant if the merchant created the
// payment. A successful merchant-created charge subtracts one from the merchant's count, so that a
// busy shop with a normal decline rate is not blocked.
func (s *System) countDecline(t Transfer, charge psp.Charge) {
	now := s.deps.Clock.Now()
	switch {
	case charge.Replayed:
	case charge.State == psp.Declined:
		s.limits.declines.use(declineKey(t.caller(), t.namedBuyer()), now, 1)
		if t.ByMerchant {
			s.limits.merchantDeclines.use(t.caller(), now, 1)
		}
	case charge.State == psp.Succeeded && t.ByMerchant:
		s.limits.merchantDeclines.use(t.caller(), now, -1)
	}
}

func (s *System) limited(limit, message string, wait time.Duration) error {
	s.deps.Metrics.Add("retryproof_rate_limited_total", 1, "limit", limit)
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeRateLimited,
		Message:    message,
		Hint:       "nothing was changed; retry later with the same idempotency key",
		RetryAfter: wait,
	}
}
