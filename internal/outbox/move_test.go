package outbox

import (
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/store"
)

// A mover is a process with a relay to the database's queue.
type mover struct {
	*process
	*Relay
	sent int // as observed
}

func newMover(t *testing.T) *mover {
	t.Helper()
	m := &mover{process: newProcess(t)}
	m.Relay = m.Queue.Relay(Config{
		Lease:   time.Minute,
		Switch:  &scheduler.PauseSwitch{Scheduler: &scheduler.Scheduler{DB: m.DB, Clock: m.clock}},
		Policy:  new(poison.Policy),
		Observe: func(string, core.Event) { m.sent++ },
		Logger:  m.Logger,
		Clock:   m.clock,
		Rand:    m.Rand,
	})
	return m
}

// wantDirect checks the result of a direct move. Unless it is done, the relay leases the events instead.
func (m *mover) wantDirect(found []Row, wantMoved int, wantDone bool) {
	m.Helper()
	if moved, done := m.moveDirectly(m.Context(), found); moved != wantMoved || done != wantDone {
		m.Errorf("moved %d events and is done: %v; want %d, %v", moved, done, wantMoved, wantDone)
	}
}

func TestDirect_MovesEventsInOneTransaction(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	found := m.publish(m.event("paid-1"), m.event("shipped-1"), m.event("paid-2"))
	equal(t, "queries", m.queries(func() { m.wantDirect(found, 3, true) }), 1)

	m.wantQueued("billing", "paid-1", "paid-2")
	m.wantKept("shipped-1")
	equal(t, "events left", len(m.publish()), 0)
	equal(t, "observed", m.sent, 3)
	equal(t, "the consumer is woken", wasNotified(m.Signal("shop/billing")), true)

	m.wantNoWrite(topics.At(store.S("shop")), func() { m.wantDirect(found, 0, true) }) // as by a slower relay
	m.wantQueued("billing", "paid-1", "paid-2")
}

func TestDirect_LeavesLargeAndFailingWorkToALease(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func([]Row) []Row{
		"many events": func(found []Row) []Row { return append(found, make([]Row, maxDirect)...) },
		"large event": func(found []Row) []Row {
			found[0].size = maxListedBlob + 1
			return found
		},
		"failed event": func(found []Row) []Row {
			found[0].retries.NextAt = found[0].At
			return found
		},
	} {
		m := newMover(t)
		found := change(m.publish(m.event("paid-1")))
		equal(t, "queries for "+name, m.queries(func() { m.wantDirect(found, 0, false) }), 0)
	}
}

func TestDirect_IsNotUsedOnAShard(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.local = m.On("1", m.DB) // its transaction cannot read whether the relay is paused
	m.wantDirect(m.publish(m.event("paid-1")), 0, false)
}

func TestDirect_DoesNotOvertakeAnEventThatTheScanHasMissed(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	found := m.publish(m.event("paid-1"), m.event("paid-2"))
	m.wantDirect(found[1:], 0, false)
	m.wantQueued("billing")
	equal(t, "log", m.log.String(), "")
}

func TestDirect_LeavesAnEventThatHasFailedSinceTheScan(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	found := m.publish(m.event("paid-1"))
	m.must(m.DB.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		row := events.Get(tx, found[0].key()...)
		row.retries.NextAt = m.clock.Now().Add(time.Minute)
		events.Put(tx, row)
		return nil
	}}))
	m.wantDirect(found, 0, false)
}

func TestDirect_LeavesTheSlotsOfOtherRelaysAlone(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.publish(m.event("paid-leased"))
	now := m.clock.Now()
	_, err := m.store.Claim(t.Context(), ClaimParams{Relay: "other", Now: now, Until: now.Add(time.Minute), Limit: 1})
	m.must(err)

	free := m.event("paid-free")
	free.Group = "another"
	m.wantDirect(m.publish(free), 1, true)
	m.wantQueued("billing", "paid-free")
}

// A slot without a row cannot be locked, so only a write makes the move conflict with a claim.
func TestDirect_WritesTheSlotsThatItEmpties(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	found := m.publish(m.event("paid-1"))
	m.wantDirect(found, 1, true)

	slot, err := leases.Find(t.Context(), m.DB, store.S("shop"), store.N(found[0].Slot))
	m.must(err)
	equal(t, "the slot is written and free", slot != nil && !slot.held(m.clock.Now()), true)
}

func TestDirect_MovesNothingWhileTheRelayIsPaused(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.must(m.config.Switch.Scheduler.SetPaused(t.Context(), "", "", true))
	m.wantDirect(m.publish(m.event("paid-1")), 0, true)
	m.wantQueued("billing")
}

func TestDirect_IsNotTriedAgainIfTheDriverCannotList(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.db.on[opMove] = func(op store.Op) error {
		op.Lists = nil
		return m.db.DB.Update(t.Context(), op)
	}

	found := m.publish(m.event("paid-1"))
	m.wantDirect(found, 0, false)
	equal(t, "queries of the next", m.queries(func() { m.wantDirect(found, 0, false) }), 0)
}

func TestDirect_UnconfirmedCommitIsLoggedAndWakesTheConsumer(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.db.on[opMove] = func(op store.Op) error { return store.Unconfirmed(m.db.DB.Update(t.Context(), op)) }

	m.wantDirect(m.publish(m.event("paid-1")), 0, false)
	m.wantLog("could not move events")
	equal(t, "the consumer is woken", wasNotified(m.Signal("shop/billing")), true)
}

func TestMove_EventsStayInTheOutboxUnlessTheyCanBeDelivered(t *testing.T) {
	t.Parallel()
	for name, prevent := range map[string]func(*mover){
		"failover since the scan":   func(m *mover) { m.db.lineage = "promoted" },
		"subscription that is lost": func(m *mover) { m.Verify = func(Subscriptions) bool { return false } },
		"no subscription": func(m *mover) {
			m.clock.Advance(liveFor)
			m.must(m.Unsubscribe(t.Context(), "shop/billing"))
		},
		"database that is down": func(m *mover) { m.db.on[opMove] = func(store.Op) error { return errDown } },
	} {
		m := newMover(t)
		m.db.lineage = "primary"
		ctx := core.PinLineage(t.Context(), m.DB)
		found := m.publish(m.event("paid-1"))
		prevent(m)

		_, done := m.moveDirectly(ctx, found)
		equal(t, name+": the direct move is done", done, false)
		equal(t, name+": the move fails", m.move(ctx, found) != nil, true)
		equal(t, name+": events left", len(m.publish()), 1)
	}
}

func TestMove_WakesOnlyTheSubscriptionsThatGetAMessage(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	p.subscribe("shipping", "shipped")
	p.relay("paid-1")
	equal(t, "billing is woken", wasNotified(p.Signal("shop/billing")), true)
	equal(t, "shipping is woken", wasNotified(p.Signal("shop/shipping")), false)
}

func TestMove_RetiredReleaseGetsWhatWasPublishedInItsTime(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	before := p.clock.Now()
	p.clock.Advance(liveFor)
	p.subscribe("billing", "refunded") // retires the release that wants "paid"
	p.clock.Advance(time.Second)

	early, backdated, undated := p.event("paid-early"), p.event("paid-backdated"), p.event("paid-undated")
	early.Headers = map[string]string{core.OriginHeader: before.Format(time.RFC3339)}
	backdated.Headers = map[string]string{core.OriginHeader: p.clock.Now().Format(time.RFC3339)}
	backdated.At = before
	undated.Headers = map[string]string{core.OriginHeader: "no time"}
	p.must(p.move(t.Context(), p.publish(early, backdated, undated)))
	p.wantQueued("billing", "paid-early")
}

func TestMove_MessageStaysOnTheShardOfItsEvent(t *testing.T) {
	t.Parallel()
	p := newProcess(t)
	e := p.event("paid-1")
	e.Headers = map[string]string{core.ShardKeyHeader: "ann"}
	p.must(p.move(t.Context(), p.publish(e)))
	equal(t, "shard key", p.queuedRows("billing")[0].shardKey, "ann")
}
