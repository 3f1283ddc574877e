package webhook

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/store"
)

const (
	// maxRequests limits the concurrent webhook requests of a process. Once the number in progress
	// reaches sharedRequests, new requests go only to endpoints that have none in progress, so that a
	// few slow endpoints cannot use up the limit.
	maxRequests    = 1024
	sharedRequests = 256

	// After failureThreshold consecutive failures, an endpoint gets one request at a time, with a
	// pause of failurePause after each. It then gets at most one attempt per second, however many
	// events are waiting for it.
	failureThreshold = 5
	failurePause     = time.Second

	// maxFailing is the number of endpoints with a failure count at which all counts are cleared.
	// Otherwise only a successful request from this process removes a count, so it would stay
	// forever if another process delivered the endpoint's last event.
	maxFailing = 10_000

	// One scan for due deliveries reads at most maxPages pages of pageSize rows.
	pageSize = 64
	maxPages = 32
)

// scheduler decides which webhook deliveries this process may start, within its concurrency limits
// per endpoint and in total.
type scheduler struct {
	concurrency int // maximum concurrent requests per endpoint

	mu       sync.Mutex
	running  map[string]*delivery // attempts in progress, by delivery ID
	requests map[string]int       // number of attempts in progress, by endpoint
	failing  map[string]streak    // consecutive failures, by endpoint
	cursor   string               // the next scan for due deliveries starts after this endpoint
}

// streak counts an endpoint's consecutive failed requests and records the time of the latest.
type streak struct {
	failures int
	lastAt   time.Time
}

// start reports whether the rate and concurrency limits allow an attempt of d now. If so, d counts
// as in progress until the caller calls finish.
func (s *scheduler) start(d *delivery, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		s.running, s.requests, s.failing = map[string]*delivery{}, map[string]int{}, map[string]streak{}
	}

	endpoint, limit := d.event.Group, s.concurrency
	streak := s.failing[endpoint]
	switch {
	case len(s.running) >= maxRequests:
		limit = 0
	case streak.failures >= failureThreshold && now.Sub(streak.lastAt) < failurePause:
		limit = 0
	case streak.failures >= failureThreshold || len(s.running) >= sharedRequests:
		limit = 1
	}
	if s.running[d.id] != nil || s.requests[endpoint] >= limit {
		return false
	}

	s.running[d.id] = d
	s.requests[endpoint]++
	return true
}

// finish removes d from the attempts in progress, so that it no longer counts toward the
// concurrency limits. Further calls do nothing.
func (s *scheduler) finish(d *delivery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[d.id] != d {
		return
	}

	delete(s.running, d.id)
	if s.requests[d.event.Group]--; s.requests[d.event.Group] == 0 {
		delete(s.requests, d.event.Group)
	}
}

// record updates the endpoint's count of consecutive failures with the result of a request. It
// returns the new count and the previous one.
func (s *scheduler) record(d *delivery, ok bool, now time.Time) (failures, before int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	before = s.failing[d.event.Group].failures
	if ok {
		delete(s.failing, d.event.Group)
		return 0, before
	}

	if before == 0 && len(s.failing) >= maxFailing {
		clear(s.failing)
	}
	s.failing[d.event.Group] = streak{before + 1, now}
	return before + 1, before
}

// swapCursor sets the endpoint after which the next scan for due deliveries starts, and returns the
// previous value.
func (s *scheduler) swapCursor(next string) (previous string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	previous, s.cursor = s.cursor, next
	return previous
}

// findDue returns the due deliveries that fit within the concurrency limits. They already count as
// in progress, so the caller must attempt each one. It reads the deliveries in pages, ordered by
// endpoint and due time, and skips the rest of an endpoint that fills a page. One endpoint's
// backlog therefore costs at most two queries.
func (p *publisher) findDue(ctx context.Context) (due []*delivery, _ error) {
	ctx, cancel := p.client.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	service, now := store.S(p.client.Service), p.client.Clock.Now()
	first := p.scheduler.swapCursor("")
	after := first
	for range maxPages {
		list := store.List{Index: "due", Prefix: []store.Value{service}, Limit: pageSize, MaxBlob: 1}
		if after != "" {
			list.After = []store.Value{service, store.S(after)}
		}
		page, err := deliveries.Rows(ctx, p.db, list)
		if err != nil {
			return due, err
		}

		for _, d := range page {
			if !d.nextAt.After(now) && p.scheduler.start(d, now) {
				due = append(due, d)
			}
		}
		if len(page) < pageSize {
			after = ""
			break
		}
		after = lastSeenEndpoint(page)
	}

	if p.scheduler.swapCursor(after); after != "" || first != "" { // only some endpoints were seen
		worker.Expect(ctx, 100*time.Millisecond)
	}
	return due, nil
}

// lastSeenEndpoint returns the endpoint after which the next page of deliveries begins. The end of
// a page may cut off its last endpoint's deliveries, so this is the second-to-last endpoint, unless
// one endpoint filled the whole page.
func lastSeenEndpoint(page []*delivery) string {
	last := page[len(page)-1].event.Group
	for _, d := range slices.Backward(page) {
		if d.event.Group != last {
			return d.event.Group
		}
	}
	return last
}
