package random

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

// A replica is one process of the shop. The goroutines of a dead one go on for a while, but can
// reach nothing.
type replica struct {
	world *world
	name  string
	slot  int
	old   bool // it runs the old release
	skew  time.Duration

	connection *connection
	client     *retryproof.Client[store.DB]
	admin      *admin.Admin
	runners    map[*provider]runner
	email      *retryproof.Job[store.DB, order]
	render     *retryproof.Runner[store.DB, order, string, string]
	checkout   *saga.Saga[store.DB, basket]
	credit     *retryproof.Runner[store.DB, string, string, string]
	routes     *http.ServeMux
	closePool  func() error

	cancel   context.CancelFunc
	returned chan struct{} // closed when Client.Run has returned
	requests atomic.Int64  // in progress

	stopping atomic.Pointer[time.Time]
	dead     atomic.Bool
	replaced atomic.Bool
	offline  spell
	frozen   spell

	loggedLoss atomic.Bool // it has logged that the database has lost commits

	mu           sync.Mutex
	claims       map[retrytype.ID]bool // the attempts whose end it has not stored
	claimedAt    sync.Map              // by ID, when its latest claim has committed
	recovering   sync.Map              // the IDs of its background claims whose result it has not stored
	ownRecovered sync.Map              // see noteRecovery
	hookFailed   sync.Map              // the IDs whose latest hook has failed, so that a result may still be in memory
	waits        sync.Map              // its keys point to when each running call to the database began
	troubles     [][2]time.Time        // when its database was failing or slow, or it was frozen
}

func (r *replica) String() string { return r.name }

// lacks reports whether the replica's release precedes the change f.
func (r *replica) lacks(f feature) bool { return r.old && r.world.has(f) }

// onlyStarts reports whether the replica leaves emails and renders to another.
func (r *replica) onlyStarts() bool { return r.world.has(webReplicas) && r.slot >= len(r.world.sites) }

func (w *world) startReplica(slot int) {
	r := &replica{
		world:     w,
		name:      fmt.Sprintf("r%d-%02x", slot, w.rand.IntN(256)),
		slot:      slot,
		old:       w.has(deploys...) && !w.healed.Load() && w.chance(50),
		skew:      setting(w, clockSkew, w.upTo(900*time.Millisecond)-450*time.Millisecond),
		closePool: func() error { return nil },
		returned:  make(chan struct{}),
		claims:    map[retrytype.ID]bool{},
	}
	w.log("", "%s starts (old release: %v, clock: %v)", r, r.old, r.skew.Round(time.Millisecond))

	ctx, cancel := context.WithCancel(background)
	r.cancel = cancel
	r.buildShop()
	former := w.slots[slot].Swap(r)
	if former != nil && w.has(webReplicas) && !r.onlyStarts() && time.Since(*former.stopping.Load()) > 3*time.Minute {
		w.workerWasAway.Store(true)
	}

	w.processes.Go(func() {
		if err := r.client.Run(ctx); err != nil {
			w.violate(wrongResponse, nil, "Run returned %v", err)
		}
		close(r.returned)

		for !r.dead.Load() {
			time.Sleep(time.Second)
		}
		_ = r.closePool()
	})
}

func (w *world) startAll() {
	for slot := range w.slots {
		w.startReplica(slot)
	}
}

func (w *world) killAll() {
	w.log("", "all replicas are killed")
	for _, r := range w.replicas() {
		r.replaced.Store(true)
		r.exit(true)
	}
}

func (w *world) replicas() []*replica {
	var all []*replica
	for slot := range w.slots {
		all = append(all, w.slots[slot].Load())
	}
	return all
}

// onReplica runs a request on any replica. It reports false if the client got no response.
func (w *world) onReplica(request func(*replica)) (responded bool) {
	return w.onReplicaAt(w.rand.IntN(len(w.sites)), request)
}

// onReplicaAt is like onReplica for the replicas of one site.
func (w *world) onReplicaAt(at int, request func(*replica)) (responded bool) {
	r := oneOf(w, slices.DeleteFunc(w.replicas(), func(r *replica) bool { return r.site() != at })...)
	r.requests.Add(1)
	defer r.requests.Add(-1)
	if r.stopping.Load() != nil {
		return false
	}

	// Like net/http, survive a panic of the application, but not one of the library.
	defer func() {
		if value := recover(); value != nil && value != plannedPanic {
			w.violate(wrongResponse, nil, "%s panicked: %v", r, value)
		}
	}()

	r.frozen.wait()
	request(r)
	return !r.dead.Load()
}

// kill ends the process immediately. Another takes its place.
func (r *replica) kill() {
	if r.stopping.CompareAndSwap(nil, new(time.Now())) {
		r.world.log("", "%s is killed", r)
		r.exit(true)
		r.world.actors.Go(r.replace)
	}
}

// stop ends the process as SIGTERM would: after Client.Run and all requests have returned.
func (r *replica) stop() {
	if !r.stopping.CompareAndSwap(nil, new(time.Now())) {
		return
	}
	r.world.log("", "%s gets SIGTERM", r)
	r.cancel()

	r.world.actors.Go(func() {
		<-r.returned
		runEnded := time.Now()
		for r.requests.Load() > 0 {
			time.Sleep(50 * time.Millisecond)
		}
		r.world.log("", "%s exits", r)

		// A process that has to end Run while its database is away cannot store what it knows, even if a
		// stalled request then keeps it alive.
		r.exit(r.hadTrouble(runEnded.Add(-3*time.Second), time.Now()) || r.isStalled())
		r.replace()
	})
}

// shutdownTimedOut reports whether the shop's own limit on a shutdown has passed.
func (r *replica) shutdownTimedOut() bool {
	signaled, limit := r.stopping.Load(), r.world.settings.client.ShutdownTimeout
	return signaled != nil && limit > 0 && time.Since(*signaled) >= limit
}

// exit cuts the process off. If that was forced on it, its attempts have a reason to be unknown.
func (r *replica) exit(forced bool) {
	r.stopping.CompareAndSwap(nil, new(time.Now()))
	r.dead.Store(true)
	r.cancel()

	r.mu.Lock()
	defer r.mu.Unlock()
	for id, claimed := range r.claims {
		if _, recovering := r.recovering.Load(id); recovering && forced {
			r.world.diedRecovering.Store(id, true)
		}

		at, recovered := r.ownRecovered.Load(id)
		_, hookFailed := r.hookFailed.Load(id)
		stillStoring := recovered && (hookFailed || r.longestCalmSince(at.(time.Time)) < 5*time.Second)
		if forced && (claimed || stillStoring) {
			r.world.interrupted.Store(id, true)
		}
	}
}

func (r *replica) replace() {
	time.Sleep(r.world.upTo(3 * time.Second))
	if !r.replaced.Swap(true) {
		r.world.startReplica(r.slot)
	}
}

// noteRecovery records that r has marked a record as unknown. If an earlier attempt of r has a result
// that it could not store in time, it needs a moment more to store that.
func (r *replica) noteRecovery(id retrytype.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.claims[id] {
		r.ownRecovered.Store(id, time.Now())
	}
}

func (r *replica) noteClaim(id retrytype.ID, claimed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.claims[id] = claimed
	if claimed && r.dead.Load() { // the commit has outlived its process
		r.world.interrupted.Store(id, true)
	}
}

func (r *replica) noteTrouble(from, to time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.troubles = append(r.troubles, [2]time.Time{from, to})

	for id, claimed := range r.claims {
		if claimed && to.Sub(from) > r.world.shortestLease() {
			r.world.stalled.Store(id, true)
		}
	}
}

func (r *replica) hadTrouble(from, to time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.troubles, func(t [2]time.Time) bool {
		return !t[0].After(to) && !t[1].Before(from)
	})
}

// isStalled reports whether a slow call to the database has yet to return, and so to be noted as trouble.
func (r *replica) isStalled() bool {
	for began := range r.waits.Range {
		if time.Since(*began.(*time.Time)) > slowStatement {
			return true
		}
	}
	return false
}

// longestCalmSince returns the longest time without trouble since from. The caller holds r.mu.
func (r *replica) longestCalmSince(from time.Time) (longest time.Duration) {
	slices.SortFunc(r.troubles, func(a, b [2]time.Time) int { return a[0].Compare(b[0]) })
	for _, t := range r.troubles {
		if t[1].After(from) {
			longest = max(longest, t[0].Sub(from))
			from = t[1]
		}
	}
	return max(longest, time.Since(from))
}

// maybeFail is called right after each commit and call, where a fault does the most harm.
func (r *replica) maybeFail() {
	w := r.world
	switch {
	case w.fault(kills, 1):
		r.kill()
	case w.fault(gracefulStops, 1):
		r.stop()
	case w.fault(disconnects, 2):
		d := w.upTo(oneOf(w, 100*time.Millisecond, 3*time.Second))
		w.log("", "%s is offline for %v", r, d)
		r.offline.last(d)
	case w.fault(freezes, 1):
		d := w.faultDuration(45 * time.Second)
		w.log("", "%s is frozen for %v", r, d)
		r.frozen.last(d)
		r.noteTrouble(time.Now(), time.Now().Add(d))
	}
}

// cross is one trip over the network to the database or the broker.
func (r *replica) cross(ctx context.Context) error {
	w := r.world
	if w.fault(slowDatabase, 2) {
		_ = sleep(ctx, w.faultDuration(oneOf(w, time.Second, 15*time.Second)))
	}
	time.Sleep(w.upTo(3 * time.Millisecond))
	r.frozen.wait()

	if r.dead.Load() || r.offline.active() {
		return errConnection
	}
	return ctx.Err()
}

var sleep = clock.System().Sleep

// skewedClock is a replica's clock.
type skewedClock struct {
	clock.Clock
	skew time.Duration
}

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(c.skew).Truncate(clock.Precision) }

// Observe adds the library's own account to the history. The oracle does not use it.
func (r *replica) Observe(o retryproof.Observation) {
	if !r.dead.Load() {
		r.world.log(o.ID, "%s reports %s %s", r, o.Component, o.Event)
	}
}
