package payments

import (
	"context"
	"sync"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// lagWindow is how long messages must keep arriving with a queue delay above Config.MaxLag before
	// new payments are rejected. It outlasts the burst of old messages that follows a restart. It is
	// also the Retry-After of a rejected payment.
	lagWindow = 5 * time.Second

	// maxLateMerchants limits the number of merchants whose queue lag is tracked individually.
	maxLateMerchants = 10_000

	// allMerchants is the map key under which the queue lag of all merchants together is tracked.
	allMerchants = ""
)

// pressure is this process's in-memory view of the event backlog and the queue lag. New payments
// are checked against it without I/O, and rejected during overload.
type pressure struct {
	mu sync.Mutex
	// late holds, by merchant ID, the current period in which every message has waited in the queue
	// for longer than Config.MaxLag.
	late     map[string]latePeriod
	lagging  map[string]bool // merchants whose new payments are rejected because of queue lag
	full     bool
	admitted int   // payments accepted since the outbox and queue backlog was last counted
	queued   int64 // messages in the queue when the broker last responded

	worstLag   time.Duration
	worstLagAt time.Time
}

// latePeriod is a period in which every delivered message had waited in the queue for longer than
// Config.MaxLag.
type latePeriod struct{ first, last time.Time }

// admit rejects a new payment if its merchant is unknown or the service is overloaded.
// It runs when the idempotency key is claimed, so a rejection charges
// nothing, leaves the key unused and never affects retries of accepted payments.
func (s *System) admit(t Transfer) error {
	if !s.deps.IsMerchant(t.MerchantID) {
		return ErrUnknownMerchant
	}

	p := &s.pressure
	p.mu.Lock()
	defer p.mu.Unlock()

	switch {
	case p.full || p.lagging[allMerchants]:
		return overloaded(retrytype.CodeUnavailable, "the service is overloaded")
	case p.lagging[t.MerchantID]:
		return overloaded(retrytype.CodeRateLimited,
			"this merchant has too many payments waiting to be credited to its balance")
	}
	p.admitted++
	return nil
}

func overloaded(code retrytype.Code, message string) error {
	return &retrytype.Error{
		Outcome:    retrytype.NotDone,
		Code:       code,
		Message:    message,
		Hint:       "nothing was charged; retry with the same idempotency key",
		RetryAfter: lagWindow,
	}
}

// recordLag notes how long a message waited in the queue. It keeps the recent peak for ConsumerLag.
// For checkPressure, it also tracks since when every message has waited longer than Config.MaxLag,
// both for this merchant and for all together. Redeliveries are ignored, because their age reflects
// retry delays rather than load.
func (s *System) recordLag(m retryproof.Message, merchantID string) {
	if m.Attempt > 1 || m.SentAt.IsZero() {
		return
	}
	now := s.deps.Clock.Now()
	lag := max(0, now.Sub(m.SentAt))

	p := &s.pressure
	p.mu.Lock()
	defer p.mu.Unlock()
	if lag >= p.worstLag || now.Sub(p.worstLagAt) > lagMemory {
		p.worstLag, p.worstLagAt = lag, now
	}

	for _, key := range []string{allMerchants, merchantID} {
		period, known := p.late[key]
		switch {
		case lag <= s.config.MaxLag:
			delete(p.late, key)
		case known && now.Sub(period.last) <= lagWindow:
			p.late[key] = latePeriod{first: period.first, last: now}
		case key == allMerchants || len(p.late) < maxLateMerchants:
			p.late[key] = latePeriod{first: now, last: now}
		}
	}
}

// lagMemory is how long ConsumerLag keeps reporting a peak, so that a metrics scrape does not miss
// it.
const lagMemory = 30 * time.Second

// ConsumerLag returns the longest time that a recently received message waited in the queue. It is
// 0 if this process has received none for 30 seconds.
func (s *System) ConsumerLag() time.Duration {
	now := s.deps.Clock.Now()

	p := &s.pressure
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.worstLagAt) > lagMemory {
		return 0
	}
	return p.worstLag
}

// checkPressure is the background task that determines whether the service is overloaded, so that
// admit can reject new payments. It recounts the backlog of events in the outbox and the queue only
// if the last count reached Config.MaxBacklog, or if more than 1% of that many payments have been
// accepted since, so an idle service makes no query.
func (s *System) checkPressure(ctx context.Context) (int, error) {
	now := s.deps.Clock.Now()

	p := &s.pressure
	p.mu.Lock()

	// A merchant is lagging once its messages have been late for a whole lagWindow. It recovers when
	// no late message has arrived for that long.
	p.lagging = map[string]bool{}
	for key, period := range p.late { // order: entries are independent
		if now.Sub(period.last) > lagWindow {
			delete(p.late, key)
		} else if period.last.Sub(period.first) >= lagWindow {
			p.lagging[key] = true
		}
	}
	rejecting := p.full || len(p.lagging) > 0
	recount := p.full || p.admitted > s.config.MaxBacklog/100
	p.mu.Unlock()

	if rejecting {
		s.deps.Metrics.Add("retryproof_overload_checks_total", 1)
	}
	if !recount {
		return 0, nil
	}

	stats, err := admin.New(s.client).Stats(ctx)
	if err != nil {
		return 0, err
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	// A negative value means that the queue's size is unknown, so the last known size stands.
	if stats.ConsumerLag >= 0 {
		p.queued = stats.ConsumerLag
	}
	p.full = stats.OutboxEvents+p.queued >= int64(s.config.MaxBacklog)
	p.admitted = 0
	return 0, nil
}
