package emulator

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
)

// manualClock is a clock whose time the test sets.
type manualClock struct {
	clock.Clock
	now time.Time
}

func (s *manualClock) Now() time.Time { return s.now }

// failingDeliverer fails every webhook delivery.
type failingDeliverer struct{}

func (failingDeliverer) Deliver(context.Context, []byte, string) error {
	return context.DeadlineExceeded
}

func TestKey_ExpiredResponsesArePruned(t *testing.T) {
	t.Parallel()
	at := &manualClock{clock.System(), time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
	journal := &MemoryJournal{}
	start := func() *Core {
		c, err := New(t.Context(), Config{Clock: at, Journal: journal, KeyRetention: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}

	core := start()
	pay := func(key string) Response {
		form := url.Values{"amount": {"3000"}, "currency": {"usd"}, "payment_method": {"pm_1"}, "confirm": {"true"}, "off_session": {"true"}}
		resp, err := core.Do(t.Context(), Request{Method: "POST", Path: "/v1/payment_intents", Key: key, Form: form})
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}

	kept := func() (n int) {
		for _, k := range core.keys { // order: a count
			if k.Body != nil {
				n++
			}
		}
		return n
	}

	for i := range 10 {
		pay("k" + strconv.Itoa(i))
		at.now = at.now.Add(10 * time.Minute)
	}

	for range 2 {
		if got := kept(); got != 6 {
			t.Errorf("stored responses: got %d, want those of the last hour, 6", got)
		}
		if got := pay("k9"); !got.Replayed || len(got.Body) == 0 {
			t.Errorf("unexpired key: got %+v, want a replay", got)
		}
		core = start()
	}

	// A pruned key stays expired even if the clock moves backwards.
	at.now = at.now.Add(-90 * time.Minute)
	if got := pay("k0"); got.Replayed || got.Status != 200 || core.keys["k0"].Generation != 2 {
		t.Errorf("expired key: got %+v, want a new charge in generation 2", got)
	}
}

func TestRunOnce_SummarizesFailures(t *testing.T) {
	t.Parallel()
	core, err := New(t.Context(), Config{Deliverer: failingDeliverer{}})
	if err != nil {
		t.Fatal(err)
	}

	form := url.Values{"amount": {"3000"}, "currency": {"usd"}, "payment_method": {"pm_1"}, "confirm": {"true"}, "off_session": {"true"}}
	for range 50 {
		if _, err := core.Do(t.Context(), Request{Method: "POST", Path: "/v1/payment_intents", Form: form}); err != nil {
			t.Fatal(err)
		}
	}

	_, err = core.RunOnce(t.Context())
	if err == nil || !strings.Contains(err.Error(), "47 more deliveries failed") || strings.Count(err.Error(), "\n") > 3 {
		t.Errorf("got %v, want three of them and a count", err)
	}
}
