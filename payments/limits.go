package payments

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// limitWindow is how long a caller's empty token bucket, which limits declined payments or
	// voided idempotency keys, takes to refill completely. Tokens return at an even rate.
	limitWindow = 10 * time.Minute

	// maxLimited is the most callers that one rate limiter tracks in memory.
	maxLimited = 100_000

	// cardTestingAlert is the number of a merchant's declined payments within limitWindow that raises
	// an alert. Each successful payment offsets one decline.
	cardTestingAlert = 50
)

// limits holds this process's per-caller rate limits on declined payments and on voiding
// (permanently blocking) unused idempotency keys. They are in memory, so that a flood of requests
// costs no database writes.
type limits struct {
	declines         allowance // limits declined payments, per buyer
	merchantDeclines allowance // only alerts: with a limit per merchant, an attacker could close the shop
	voids            allowance // limits how many unused idempotency keys each caller can void (block)
}

// allowance is a token bucket per caller, which holds size tokens and refills in limitWindow. A
// negative size means no limit.
type allowance struct {
	size int

	mu     sync.Mutex
	fullAt map[string]time.Time // when each caller's token bucket will be full again; full ones are absent
	held   map[string]int       // the tokens that each caller's running requests have reserved
}

// wait returns how long the caller must wait for a token, which is 0 if it has one.
func (a *allowance) wait(caller string, now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()

	fullAt, used := a.fullAt[caller]
	if !used {
		return 0
	}

	// An empty bucket is full after limitWindow, and has its first token after limitWindow/size.
	return max(0, fullAt.Sub(now)+limitWindow/time.Duration(a.size)-limitWindow)
}

// hold reserves a token for a request that may use it, and reports whether there was one. If so, call
// release when the request has ended.
func (a *allowance) hold(caller string, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	// Tokens are measured in refill time: one is worth limitWindow/size. The used and the reserved
	// tokens, including this one, must fit in the bucket.
	held := time.Duration(a.held[caller]+1) * (limitWindow / time.Duration(a.size))
	if max(0, a.fullAt[caller].Sub(now))+held > limitWindow {
		return false
	}
	if a.held == nil {
		a.held = map[string]int{}
	}
	a.held[caller]++
	return true
}

func (a *allowance) release(caller string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.held[caller]--
	if a.held[caller] == 0 {
		delete(a.held, caller)
	}
}

// use takes n tokens from the caller's bucket, or puts tokens back if n is negative.
func (a *allowance) use(caller string, now time.Time, n int) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.size < 0 {
		return
	}

	// Tokens are measured in refill time: used is how long the bucket now needs to become full.
	used := max(0, a.fullAt[caller].Sub(now)) + time.Duration(n)*(limitWindow/time.Duration(a.size))
	if used <= 0 {
		delete(a.fullAt, caller)
		return
	}

	// To bound memory, drop the callers whose buckets are over half full. If that frees too little,
	// drop them all.
	if len(a.fullAt) >= maxLimited {
		maps.DeleteFunc(a.fullAt, func(_ string, at time.Time) bool { return at.Sub(now) < limitWindow/2 })
		if len(a.fullAt) > maxLimited/2 {
			a.fullAt = nil
		}
	}
	if a.fullAt == nil {
		a.fullAt = map[string]time.Time{}
	}
	a.fullAt[caller] = now.Add(min(used, limitWindow))
}

// declineKey returns the key under which the declines of t's buyer are counted. A newline is a safe
// separator, because names contain no control characters.
func (t Transfer) declineKey() string { return t.caller() + "\n" + t.namedBuyer() }

// ReserveAttempt limits the testing of stolen cards. Config.MaxDeclines allows each buyer a number of
// declines, and ReserveAttempt reserves one of them for the request t. Otherwise a buyer could exceed
// the limit by sending many requests concurrently. Call release when the request has ended.
//
// If the buyer's running requests have reserved all remaining declines, it waits up to a fifth of
// Config.Deadline for one of those requests to end. If no decline is available, it returns
// CodeRateLimited. A retry of a recorded payment is never limited.
func (s *System) ReserveAttempt(ctx context.Context, t Transfer) (release func(), _ error) {
	const poll = 10 * time.Millisecond

	declines := &s.limits.declines
	buyer := t.declineKey()
	clock := s.deps.Clock
	began := clock.Now()

	for first := true; ; first = false {
		if declines.hold(buyer, clock.Now()) {
			return func() { declines.release(buyer) }, nil
		}

		// A positive wait means that declines have used up the limit. Otherwise running requests hold
		// the remaining tokens, and may release one soon.
		wait := declines.wait(buyer, clock.Now())
		giveUp := wait > 0 || clock.Now().Sub(began) >= s.config.Deadline/5

		// Check for a retry before waiting and again before rejecting, because a concurrent
		// request with the same key may have been recorded in between.
		if first || giveUp {
			isRetry, err := s.hasRecord(ctx, t.PaymentID)
			switch {
			case err != nil:
				return func() {}, err
			case isRetry:
				return func() {}, nil
			case giveUp:
				const message = "too many of this buyer's payments were declined or are in progress"
				return func() {}, s.limited("declines", message, wait)
			}
		}
		_ = clock.Sleep(context.WithoutCancel(ctx), poll) // it cannot fail
	}
}

// hasRecord reports whether the idempotency key of the request id has been used.
func (s *System) hasRecord(ctx context.Context, id retrytype.ID) (bool, error) {
	_, err := extend.Record(ctx, s.client, id)
	if errs.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, &retrytype.Error{
			Code:       retrytype.CodeUnavailable,
			Message:    "the database is unavailable",
			RetryAfter: time.Second,
			Err:        err,
		}
	}
	return true, nil
}

// countDecline updates the limits that detect card testing with the processor's response to the
// charge t. A decline uses a token of both the buyer and the merchant, and so does a 3-D Secure
// challenge until it is passed. A success returns one of the merchant's tokens, so that a busy shop
// raises no alert.
func (s *System) countDecline(t Transfer, charge psp.Charge) {
	now := s.deps.Clock.Now()
	merchants := &s.limits.merchantDeclines
	switch {
	case charge.Replayed: // only the first response counts
	case charge.State == psp.Declined || charge.State == psp.RequiresAction:
		s.limits.declines.use(t.declineKey(), now, 1)
		merchants.use(t.MerchantID, now, 1)
	case charge.State == psp.Succeeded:
		merchants.use(t.MerchantID, now, -1)
	}

	// The merchant's bucket is empty. Alert, and refill it so that the next decline does not alert
	// again.
	if merchants.wait(t.MerchantID, now) > 0 {
		merchants.use(t.MerchantID, now, -cardTestingAlert)
		s.deps.Metrics.Add("retryproof_card_testing_alerts_total", 1)
		s.deps.Logger.Error("many payments were declined; an attacker may be testing cards",
			"merchant", t.MerchantID)
	}
}

// countPassed returns one token each to the buyer and the merchant of t, after the buyer has passed a
// 3-D Secure challenge. countDecline took those tokens when the challenge began.
func (s *System) countPassed(t Transfer) {
	s.limits.declines.use(t.declineKey(), s.deps.Clock.Now(), -1)
	s.limits.merchantDeclines.use(t.MerchantID, s.deps.Clock.Now(), -1)
}

func (s *System) limited(limit, message string, wait time.Duration) error {
	s.deps.Metrics.Add("retryproof_rate_limited_total", 1, "limit", limit)
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       retrytype.CodeRateLimited,
		Message:    message,
		Hint:       "nothing was changed; retry later with the same idempotency key",
		RetryAfter: max(wait, time.Second),
	}
}
