package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof/payments/sim/replicas"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// Regions configures a simulation with two Regions (data centers). The second has its own
// processes, queue and asynchronous database replica. All processes write to the first Region, the
// home, until it fails and the replica is promoted.
type Regions struct {
	// Lag is the replication lag.
	Lag time.Duration
	// FailsAt is when the first (primary) Region fails. Zero means never.
	FailsAt time.Duration
	// Route gives each merchant a home Region, to which the other Region forwards its requests. In
	// [Run], a simulated operator keeps moving merchants between the Regions. By default each
	// Region serves the requests that it receives.
	Route bool
	// PromoteAfter is the delay between the first Region's failure and the promotion of the second
	// Region's replica.
	PromoteAfter time.Duration
	// QueueDownFor is how long the failed Region's queue and its messages stay unreachable after
	// the second Region is promoted.
	QueueDownFor time.Duration
}

// site holds the database and the queue of one simulated Region.
type site struct {
	db     store.DB
	queue  *queuememory.Queue
	failed bool
}

// createSites creates each Region's database and queue.
func (w *World) createSites(o Options) (err error) {
	switch {
	case o.Regions != nil:
		w.replicas = replicas.New(2, o.Regions.Lag, w.Now, func() rand.Source { return FixedRand{} })
		w.sites = []*site{{db: w.replicas.Replica(0)}, {db: w.replicas.Replica(1)}}
	case o.DB != nil:
		w.sites = []*site{{db: o.DB}}
	default:
		w.sites = []*site{{db: memory.NewFrom(FixedRand{})}}
	}
	w.home = w.sites[0].db

	for _, s := range w.sites {
		if s.queue, err = queuememory.New(w.outside.Clock(), o.Queue); err != nil {
			return err
		}
	}
	return nil
}

// Database returns a Region's database without fault injection. Regions are numbered from 0.
func (w *World) Database(region int) store.DB { return w.sites[region].db }

// Replicas returns the replicated database, or nil without Options.Regions.
func (w *World) Replicas() *replicas.Database { return w.replicas }

// HomeFailed reports whether the first (primary) Region has failed.
func (w *World) HomeFailed() bool { return w.homeFailed }

// FailHome takes down the first (primary) Region: its processes die, its unreplicated commits are
// lost and its queue becomes unreachable. The second Region is promoted automatically if its nodes
// run their own background loops; see [World.Boot]. FailHome does nothing if there is only one
// Region.
func (w *World) FailHome() {
	r := w.options.Regions
	if w.homeFailed || r == nil {
		return
	}
	w.counts.RegionsFailed++
	w.record("R1", "region", "fails", "")

	w.replicas.Replica(0).Fail()
	w.sites[0].failed, w.homeFailed, w.home = true, true, w.sites[1].db
	w.audit.failover(w.now - r.Lag)
	w.seenChanges = nil // the replica cannot redeliver a change that it never received
	w.After(r.PromoteAfter, w.promote)

	// Killing the running process unwinds this call, so that process has to be killed last.
	var last *Process
	for _, n := range w.nodes {
		switch {
		case n.region != 0:
		case w.current != nil && w.current.process == n.p:
			last = n.p
		default:
			n.p.Kill()
		}
	}
	if last != nil {
		last.Kill() // does not return
	}
}

// promote completes a failover: it restarts the second Region's nodes so that they use their local
// replica as the primary database.
func (w *World) promote() {
	if !w.Node("api R2").loops {
		return // manually driven nodes are also rebooted manually
	}
	w.record("R2", "region", "promoted", "")
	for _, n := range w.nodes {
		if n.region == 1 {
			w.Reboot(n)
		}
	}
	must(w.Boot(1, true, "resolver R2", "notifier R2", "totals R2"))
	w.watchCredits("resolver R2")

	// When the failed Region's queue returns, a worker drains it into the new home.
	w.After(w.options.Regions.QueueDownFor, func() {
		w.sites[0].failed = false
		must(w.Boot(0, true, "w back"))
	})
}

// watchCredits simulates an operator who replays events every minute while a successful payment has
// not been credited to its merchant. That happens when a failover loses a credit whose message was
// already acknowledged.
func (w *World) watchCredits(node string) {
	w.After(time.Minute, func() {
		w.watchCredits(node) // schedules the next check
		n := w.Node(node)
		missing := func(t *transfer) bool { return t.settledAs == retrytype.StateSucceeded && t.credits == 0 }
		if slices.ContainsFunc(w.audit.transfers, missing) && !n.p.dead {
			w.Go(n.p, 0, func() {
				// After an error, the next check replays again.
				_, _ = n.System.Repair.Replay(background, Epoch.Add(-time.Minute), n.p.clockNow().Add(time.Minute))
			})
		}
	})
}

// needsSingleRegion reports whether the plan is unsafe with a Region failover because it relies on
// data that asynchronous replication can lose: a voided idempotency key, a request fingerprint, a
// refund, or the record of a charge whose key has expired at the payment processor.
func (p *Plan) needsSingleRegion() bool {
	h := p.Behavior
	clientsRelyOnState := h.Edit+h.CheckStatus+h.CheckStatusFirst+h.TrustNotDone+h.Refund > 0 || h.TrustDeadline
	return clientsRelyOnState || p.KeyRetention > 0 || p.Operator
}

// drawRegions gives one plan in 16 a second Region and a failover.
func (p *Plan) drawRegions(r dice) {
	if !r.oneIn(16) {
		return
	}
	p.twoRegions(r.millis(0, 2999))
	p.Regions.FailsAt = r.millis(1, int(p.FaultsFor.Milliseconds()))
	p.Regions.PromoteAfter = r.seconds(1, 30)
	p.Regions.Route = r.oneIn(2)
	p.Regions.QueueDownFor = r.seconds(1, 600)
}

// twoRegions adds a second Region to the plan and disables the settings under which a failover is
// unsafe (see [Plan.needsSingleRegion]). Every buyer resends its orders much later, which recreates
// any payments that the failover lost.
func (p *Plan) twoRegions(lag time.Duration) {
	p.Regions = &Regions{Lag: lag, PromoteAfter: 5 * time.Second, QueueDownFor: time.Minute}
	p.Log, p.Operator = nil, false
	h := &p.Behavior
	h.Late, h.Restore = 1, 1
	h.Edit, h.CheckStatus, h.CheckStatusFirst, h.TrustNotDone, h.Refund, h.TrustDeadline = 0, 0, 0, 0, 0, false
	p.KeyRetention, p.Config.PSPWindow, p.Config.PSPWindowMargin = 0, 0, 0
}

// failingHome adds a second Region to the plan and makes the first fail a third of the way through
// Plan.FaultsFor.
func failingHome(p *Plan) {
	p.twoRegions(3 * time.Second)
	p.Regions.FailsAt = p.FaultsFor / 3
}
