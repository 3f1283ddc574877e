package outbox

import (
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// expire calls ExpireKept until it reports no more, and returns the number of calls.
func (p *process) expire() (calls int) {
	p.Helper()
	for more := true; more && calls < 100; calls++ {
		var err error
		more, err = p.ExpireKept(p.Context())
		p.must(err)
	}
	return calls
}

// erase deletes a caller's kept events, and returns how many of them no subscription had received.
func (p *process) erase(caller string) (total int) {
	p.Helper()
	cursor := ""
	for range 100 {
		erased, next, err := p.EraseKept(p.Context(), caller, cursor)
		p.must(err)
		if total, cursor = total+erased, next; cursor == "" {
			return total
		}
	}
	p.Fatal("the erasure does not end")
	return 0
}

// relayFor is like [process.relay] for events that a caller's request has published.
func (p *process) relayFor(callers map[string]string) {
	p.Helper()
	var list []core.Event
	for id, caller := range callers {
		e := p.event(id)
		e.Headers = map[string]string{}
		core.Callers{Latest: core.HashCaller(caller)}.AddTo(e.Headers)
		list = append(list, e)
	}
	p.must(p.move(p.Context(), p.publish(list...)))
}

func TestPacks_AreLimitedInEventsAndBytes(t *testing.T) {
	t.Parallel()
	const half = packBytes / 2
	for want, sizes := range map[string][]int{
		"[]":        nil,
		"[50]":      make([]int, packEvents),
		"[50 50 1]": make([]int, 2*packEvents+1),
		"[2 2 1]":   {half, half, 1, half, half},
		"[1 1 1]":   {3 * half, 1, 3 * half},
	} {
		var list []keptEvent
		for _, size := range sizes {
			list = append(list, keptEvent{Headers: make([]byte, size/2), Body: make([]byte, size-size/2)})
		}

		var got []int
		for _, events := range inPacks(list) {
			got = append(got, len(events))
		}
		equal(t, "events per pack", fmt.Sprint(got), want)
	}
}

func TestExpiry_DeletesEveryPackOfAnOldTypeInSteps(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	for i := range 2*packsPerUpdate + 1 {
		p.relay(fmt.Sprint("shipped-", i))
	}
	p.clock.Advance(time.Hour)
	p.relay("shipped-late", "refunded-1")

	p.clock.Advance(newFor - time.Hour)
	equal(t, "queries", p.queries(func() { equal(t, "steps", p.expire(), 3) }), 6)
	p.wantKept("shipped-late", "refunded-1")

	p.clock.Advance(time.Hour)
	equal(t, "steps", p.expire(), 1)
	p.wantKept()
	equal(t, "queries afterwards", p.queries(func() { p.expire() }), 1)
}

func TestExpiry_ReadsRarelyButIsOnTime(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-1")
	expire := func() { p.expire() }

	equal(t, "queries at first", p.queries(expire), 1)
	p.clock.Advance(maxExpiryPause - time.Second)
	equal(t, "queries soon afterwards", p.queries(expire), 0)

	p.clock.Advance(newFor - maxExpiryPause)
	equal(t, "queries just before the end", p.queries(expire), 1)
	p.wantKept("shipped-1")

	p.clock.Advance(time.Second)
	expire()
	p.wantKept()
}

func TestExpiry_PauseEndsIfTheClockIsSetBack(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.nextExpiry.Store(p.clock.Now().Add(24 * time.Hour).UnixMicro())
	equal(t, "queries", p.queries(func() { p.expire() }), 1)
}

func TestExpiry_StopsAtAPackThatIsStillNeeded(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("old-1")
	p.clock.Advance(time.Hour)
	for range packsPerUpdate + 1 {
		p.relay("shipped-1", "old-2")
	}

	p.clock.Advance(newFor - time.Hour)
	equal(t, "steps", p.expire(), 1)
	p.wantNoWrite(p.keptKey(0), func() { p.expire() })
}

func TestExpiry_DeletesThePacksOfATypeThatHasMadeRoom(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-1")
	p.changeCatalog(func(c *catalog) { clear(c.Types) })
	p.expire()
	p.wantKept()
}

func TestExpiry_RemovesWhatTheCatalogKnowsOfSubscriptions(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("shipped-1")
	p.clock.Advance(time.Hour)
	p.wantHanded(p.subscribe("shipping", "shipped"), 1)

	wantAfter := func(d time.Duration, taken, newcomers int) {
		t.Helper()
		p.clock.Advance(d)
		p.expire()
		c, err := p.readCatalog(t.Context())
		p.must(err)
		equal(t, "positions", len(c.Types["shipped"].Taken), taken)
		equal(t, "newcomers", len(c.Newcomers), newcomers)
	}
	wantAfter(0, 1, 1)
	wantAfter(newFor-time.Hour, 0, 1)
	wantAfter(time.Hour, 0, 0)
}

func TestErase_ReachesEveryPackAndOnlyTheCallersEvents(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.relay("old-1")
	p.relay("old-2")
	p.clock.Advance(newFor)
	p.expire()

	const packs = 2*packsPerUpdate + 1
	var others []string
	for i := range packs {
		others = append(others, fmt.Sprint("shipped-bob", i))
		p.relayFor(map[string]string{fmt.Sprint("shipped-ann", i): "ann", others[i]: "bob"})
	}

	p.wantNoWrite(p.keptKey(packs), func() { equal(t, "erased for another caller", p.erase("cid"), 0) })
	equal(t, "queries", p.queries(func() { equal(t, "erased", p.erase("ann"), packs) }), 6)
	p.wantKept(others...)
	p.wantHanded(p.subscribe("shipping", "shipped"), packs)
}

func TestErase_CountsOnlyEventsThatNoSubscriptionHasReceived(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	equal(t, "queries without packs", p.queries(func() { p.erase("ann") }), 1)

	p.subscribe("shipping", "shipped")
	p.relayFor(map[string]string{"shipped-1": "ann", "refunded-1": "ann"})
	equal(t, "erased", p.erase("ann"), 1)
	p.wantKept()
}

func TestKeep_FailedQueriesAreReported(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(*process) error{
		"queue.hand_over": func(p *process) error {
			_, err := p.handover("shipping", "shipped").Next(p.Context())
			return err
		},
		"queue.expire": func(p *process) error {
			p.clock.Advance(newFor)
			_, err := p.ExpireKept(p.Context())
			return err
		},
		"queue.erase": func(p *process) error {
			_, _, err := p.EraseKept(p.Context(), "ann", "")
			return err
		},
	} {
		p := newProcess(t)
		p.relay("shipped-1")
		p.db.on[name] = func(store.Op) error { return errDown }
		equal(t, "error of "+name, call(p), errDown)

		clear(p.db.on)
		p.db.readErr = errDown
		equal(t, "error of the read before "+name, call(p), errDown)
	}
}
