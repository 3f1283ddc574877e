package random

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
)

// A feature is something that a seed either has or lacks.
type feature string

var allFeatures []feature

func newFeature(name feature) feature {
	allFeatures = append(allFeatures, name)
	return name
}

// The APIs through which jobs arrive. Every seed has at least one.
var (
	viaOnce       = newFeature("once")
	viaTx         = newFeature("tx")
	viaDo         = newFeature("do")
	viaServe      = newFeature("serve")
	viaMiddleware = newFeature("middleware")
	viaStart      = newFeature("start")

	apis = []feature{viaOnce, viaTx, viaDo, viaServe, viaMiddleware, viaStart}
)

// What the application does, and how it is configured.
var (
	events         = newFeature("events")          // bookings publish events
	eventIDs       = newFeature("event-ids")       // with their own ID and time
	followUps      = newFeature("follow-ups")      // bookings, subscribers and emails start calls
	reservations   = newFeature("reservations")    // Prepare and Abort
	soldOut        = newFeature("sold-out")        // Prepare rejects some jobs
	schedules      = newFeature("schedules")       // At and GiveUpAt
	ownTransaction = newFeature("own-transaction") // Start in a transaction that the shop began
	periodicJobs   = newFeature("every")           // a job runs on a schedule
	hotRow         = newFeature("hot-row")         // all bookings update one row
	replicas       = newFeature("replicas")
	broker         = newFeature("broker")
	keyStore       = newFeature("key-store")
	strongClaims   = newFeature("strong-claims")
	restoreCheck   = newFeature("restore-check")
	oneShard       = newFeature("one-shard") // a sharded database that has not been split yet
	smallPool      = newFeature("small-pool")
	smallWrites    = newFeature("small-writes") // the database limits the size of a transaction
	timeouts       = newFeature("timeouts")
	retentions     = newFeature("retentions")
	limits         = newFeature("limits")       // Recovery.Rate and Concurrency
	destinations   = newFeature("destinations") // tenants have different accounts at a provider
	batches        = newFeature("batches")
	eventOptions   = newFeature("event-options")
	callOptions    = newFeature("call-options")
	httpOptions    = newFeature("http-options")
	sagas          = newFeature("sagas")
	sharedLimit    = newFeature("shared-limit") // emails and renders share a few places
	webReplicas    = newFeature("web-replicas") // only the first replica of a site runs emails and renders
)

// What clients do.
var (
	doubleTaps    = newFeature("double-taps")
	impatience    = newFeature("impatience") // short deadlines
	givingUp      = newFeature("giving-up")
	statusChecks  = newFeature("status-checks")
	keyReuse      = newFeature("key-reuse")
	cancellations = newFeature("cancellations")
	startBesideDo = newFeature("start-beside-do")
	backlog       = newFeature("backlog")
)

// How providers differ.
var (
	deduplication   = newFeature("deduplication")
	shortWindow     = newFeature("short-window")
	copies          = newFeature("copies")           // the shop prefers a copy to a loss
	rejectedRepeats = newFeature("rejected-repeats") // a duplicate may get 409
	lookups         = newFeature("lookups")
	laggingSearch   = newFeature("lagging-search")
	declaredLag     = newFeature("declared-lag") // the shop sets SearchLag
	coolingOff      = newFeature("cooling-off")  // checkouts sleep before they ship
	sagaCancels     = newFeature("saga-cancels")
	rejectedUndos   = newFeature("rejected-undos")
	creditNotes     = newFeature("credit-notes") // an undo starts a call, and may be rejected after a loss
	webhooks        = newFeature("webhooks")
	declines        = newFeature("declines")
	challenges      = newFeature("challenges") // the provider waits for the buyer
	lowCapacity     = newFeature("low-capacity")
	resendingSDK    = newFeature("resending-sdk")
)

// Mistakes in the application's callbacks.
var (
	failingCode    = newFeature("failing-code")
	panickingCode  = newFeature("panicking-code")
	slowHandlers   = newFeature("slow-handlers")
	ignoredErrors  = newFeature("ignored-errors")
	foreignErrors  = newFeature("foreign-errors") // Call returns the error of another step
	modifiedReply  = newFeature("modified-reply")
	emptyLookups   = newFeature("empty-lookups") // a failed search returns a zero reply and no error
	brokenCommit   = newFeature("broken-commit") // that of a checkout's charge never succeeds
	rejectedEvents = newFeature("rejected-events")
)

// What operators do while the faults last.
var (
	resolutions = newFeature("resolutions")
	steering    = newFeature("steering") // retry, cancel and redrive
	blunders    = newFeature("blunders") // any action in any state, whatever the provider shows
	forcing     = newFeature("forcing")  // some blunders are forced
	pauses      = newFeature("pauses")
	erasures    = newFeature("erasures")
)

// How the new release differs from the old one. Both run side by side until the faults stop.
var (
	renames     = newFeature("renames")
	addedKeys   = newFeature("added-keys") // the old release sends no keys to providers
	addedField  = newFeature("added-field")
	addedHooks  = newFeature("added-hooks")
	addedBroker = newFeature("added-broker")
	newSecret   = newFeature("new-secret")
	movedRoutes = newFeature("moved-routes") // from a transaction to an operation

	deploys = []feature{renames, addedKeys, addedField, addedHooks, addedBroker, newSecret, movedRoutes}
)

// rollback returns to a release that lacks a type of a subscription, until the operator ends the open work.
var rollback = newFeature("rollback")

// Faults that stop.
//
// With sameTimeline, a seed keeps to the limits of noticing a snapshot: a provider has been called
// since the backup, every replica has had time to learn of that call, and none restarts.
var (
	kills           = newFeature("kills")
	gracefulStops   = newFeature("graceful-stops")
	freezes         = newFeature("freezes")
	clockSkew       = newFeature("clock-skew")
	databaseOutages = newFeature("database-outages")
	disconnects     = newFeature("disconnects")
	slowDatabase    = newFeature("slow-database")
	deadlocks       = newFeature("deadlocks")
	lostCommitAcks  = newFeature("lost-commit-acks")
	lateCommits     = newFeature("late-commits")
	switchover      = newFeature("switchover") // a failover that loses nothing
	failover        = newFeature("failover")
	restores        = newFeature("restore")
	sameTimeline    = newFeature("same-timeline") // the failover is to a snapshot, which the driver cannot tell
	secondLoss      = newFeature("second-loss")   // the failover or restore happens twice
	failingSearch   = newFeature("failing-search")
	brokerFaults    = newFeature("broker-faults")
	providerOutages = newFeature("provider-outages")
	rejectedCalls   = newFeature("rejected-calls")
	throttledCalls  = newFeature("throttled-calls")
	serverErrors    = newFeature("server-errors")
	hangingCalls    = newFeature("hanging-calls")
	slowCalls       = newFeature("slow-calls")
	delayedCalls    = newFeature("delayed-calls") // the call arrives after its sender has given up
	lostReplies     = newFeature("lost-replies")
	downtime        = newFeature("downtime") // no replica runs for a day
	neglect         = newFeature("neglect")  // weeks pass before an operator ends the open work
	ageing          = newFeature("ageing")   // clients retry weeks later
)

// Faults that never stop by themselves.
var (
	lostFirstReplies = newFeature("lost-first-replies")
	poisonEvents     = newFeature("poison-events")
	badNeighbour     = newFeature("bad-neighbour")
)

// emails are sent by a retryproof.Job, through a mail server that often fails.
var emails = newFeature("emails")

// renders are started with a Repeat of Freely, and sometimes given up.
var renders = newFeature("renders")

// What tests the rules of empty searches.
var (
	stalledCalls   = newFeature("stalled-calls")   // an SDK ignores its context, and sends minutes later
	longLags       = newFeature("long-lags")       // a search with a declared lag is minutes behind
	wrongStatement = newFeature("wrong-statement") // nothing-lost after a lossy failover; every provider has a lag
)

// needs maps a feature to those of which it needs at least one. Without them it would have no effect.
var needs = map[feature][]feature{
	eventIDs:       {events},
	eventOptions:   {events},
	batches:        {events},
	slowHandlers:   {events},
	poisonEvents:   {events},
	broker:         {events},
	addedBroker:    {events},
	rollback:       {events},
	rejectedEvents: {events, periodicJobs},
	brokerFaults:   {broker, addedBroker},

	soldOut:        {reservations},
	addedHooks:     {reservations},
	ownTransaction: {viaStart},
	schedules:      {viaStart, emails, renders},
	cancellations:  {viaStart, emails},
	sharedLimit:    {emails, renders},
	webReplicas:    {emails, renders},
	startBesideDo:  {viaDo},
	movedRoutes:    {viaDo, viaServe},
	httpOptions:    {viaTx, viaServe, viaMiddleware},
	statusChecks:   {viaTx, viaServe, viaMiddleware, viaDo},

	shortWindow:   {deduplication},
	resendingSDK:  {deduplication},
	addedKeys:     {deduplication},
	laggingSearch: {lookups},
	declaredLag:   {lookups},
	failingSearch: {lookups},
	emptyLookups:  {failingSearch},
	longLags:      {declaredLag},
	stalledCalls:  {replicas},

	coolingOff:    {sagas},
	sagaCancels:   {sagas},
	rejectedUndos: {sagas},
	creditNotes:   {sagas},
	brokenCommit:  {sagas},

	forcing:        {blunders},
	secondLoss:     {failover, restores},
	wrongStatement: {failover},
	sameTimeline:   {failover},
}

// common features are drawn for half of all seeds, because most applications have them.
var common = []feature{
	viaDo, viaStart, events, followUps, reservations, replicas, deduplication, lookups,
	laggingSearch, declaredLag, blunders, coolingOff,
}

// rare features are expensive, or excuse so much that they hide other bugs.
var rare = []feature{
	switchover, failover, restores, secondLoss, wrongStatement, downtime, poisonEvents, movedRoutes,
	addedHooks, addedBroker, oneShard,
}

// widelyNeeded features would be in nearly every seed, so a quarter of the seeds exclude each of them.
var widelyNeeded = []feature{events, lookups, deduplication, sagas}

// virtualOnly features need hours, exact timing, or a copy of the database.
var virtualOnly = []feature{
	switchover, failover, restores, downtime, ageing, poisonEvents, badNeighbour, shortWindow, slowHandlers, oneShard,
	neglect, stalledCalls, longLags, rollback,
}

// A plan is the set of features of one seed.
type plan map[feature]bool

// newPlan returns the plan of a seed, as the flags -with and -without have changed it.
func newPlan(seed uint64, realTime bool) plan {
	excluded := featuresIn(*withoutFlag)
	if realTime {
		excluded = append(excluded, virtualOnly...)
	}
	return drawPlan(seed, featuresIn(*withFlag), excluded)
}

func drawPlan(seed uint64, requested, excluded []feature) plan {
	r := rand.New(rand.NewPCG(seed, 1))

	p := plan{}
	for _, f := range requested {
		p = p.with(f, excluded, r)
	}
	for _, f := range widelyNeeded {
		if r.IntN(4) == 0 && !p[f] {
			excluded = append(excluded, f)
		}
	}

	p = p.with(apis[r.IntN(len(apis))], excluded, r)
	for _, f := range drawFeatures(r) {
		p = p.with(f, excluded, r)
	}
	if !p.has(apis...) {
		p[viaOnce] = true
	}
	return p
}

func featuresIn(list string) []feature {
	var features []feature
	for name := range strings.SplitSeq(list, ",") {
		if name != "" {
			features = append(features, feature(name))
		}
	}
	return features
}

// drawFeatures returns some features. Their order is random, because the first of two conflicting
// features wins.
func drawFeatures(r *rand.Rand) []feature {
	density := []float64{0.1, 0.2, 0.3, 0.5}[r.IntN(4)]

	var drawn []feature
	for _, i := range r.Perm(len(allFeatures)) {
		f := allFeatures[i]
		chance := density
		if slices.Contains(common, f) {
			chance = 0.5
		}
		if slices.Contains(rare, f) {
			chance = density / 3
		}
		if r.Float64() < chance {
			drawn = append(drawn, f)
		}
	}
	return drawn
}

// with returns p with f and the features that f needs. It returns p unchanged if one of them is
// excluded, or conflicts with the rest.
func (p plan) with(f feature, excluded []feature, r *rand.Rand) plan {
	extended := maps.Clone(p)
	extended[f] = true
	for len(needs[f]) > 0 && !extended.has(needs[f]...) {
		f = needs[f][r.IntN(len(needs[f]))]
		extended[f] = true
	}

	if extended.has(excluded...) || extended.hasConflict() {
		return p
	}
	return extended
}

// hasConflict reports whether the plan combines features that the library does not support together.
func (p plan) hasConflict() bool {
	losesCommits := p.has(failover, restores)
	switch {
	case losesCommits && p.has(broker, addedBroker, freezes, strongClaims, movedRoutes, addedKeys):
		// A broker does not deliver again what it saw acknowledged before the database lost commits,
		// and nothing remains to tell which release made a call.
	case losesCommits && p.has(restoreCheck) && p.has(delayedCalls):
		// No check can find a call that reaches the provider after it.
	case p.has(sameTimeline) && p.has(restores, kills, gracefulStops, poisonEvents, rollback, oneShard):
		// Only processes that keep running can notice a snapshot, and only on a database without shards.
	case p.has(wrongStatement) && p.has(restores, restoreCheck, viaMiddleware, sagas):
		// Only a declared lag protects work from a wrong statement, and these have calls without one.
	case p.has(stalledCalls) && p.has(freezes, disconnects, slowDatabase, failover, restores):
		// A stalled call is known only if its process can write to the call's record whenever the others can.
	case p.has(stalledCalls) && p.has(shortWindow):
		// The call would outlast the provider's memory of its key.
	case p.has(oneShard) && p.has(periodicJobs):
		// Every rejects a sharded database.
	case p.has(strongClaims) && p.has(viaStart, followUps, sagas, emails, renders, startBesideDo, backlog, badNeighbour):
		// With strong claims, Start needs a Region.
	case p.has(addedKeys) && p.has(resendingSDK):
		// An SDK that resends without a key doubles the call by itself.
	default:
		return false
	}
	return true
}

// has reports whether the plan has any of the features.
func (p plan) has(features ...feature) bool {
	for _, f := range features {
		if p[f] {
			return true
		}
	}
	return false
}

func (p plan) remove(features ...feature) {
	for _, f := range features {
		delete(p, f)
	}
}

// only returns those of the features that the plan has.
func (p plan) only(features []feature) []feature {
	return slices.DeleteFunc(slices.Clone(features), func(f feature) bool { return !p[f] })
}

// lockedSource is a seeded source that goroutines can share.
type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

func oneOf[T any](w *world, values ...T) T { return values[w.rand.IntN(len(values))] }

// setting returns one of the values if the seed has the feature, and otherwise the zero value,
// which selects the library's default.
func setting[T any](w *world, f feature, values ...T) T {
	if !w.has(f) {
		var zero T
		return zero
	}
	return oneOf(w, values...)
}

// someOf returns a random subset of the values if the seed has the feature.
func someOf[T any](w *world, f feature, values ...T) []T {
	return slices.DeleteFunc(values, func(T) bool { return !w.sometimes(f, 50) })
}

func (w *world) chance(percent int) bool { return w.rand.IntN(100) < percent }

func (w *world) sometimes(f feature, percent int) bool { return w.has(f) && w.chance(percent) }

// fault reports whether to inject the fault f now.
func (w *world) fault(f feature, percent int) bool {
	return !w.healed.Load() && w.sometimes(f, min(percent*w.severity, 60))
}

// upTo returns a positive duration of at most d.
func (w *world) upTo(d time.Duration) time.Duration {
	return 1 + time.Duration(w.rand.Int64N(int64(d)))
}

// faultDuration is like upTo, but keeps a run in real time short.
func (w *world) faultDuration(d time.Duration) time.Duration {
	if w.realTime {
		d = min(d, 5*time.Second)
	}
	return w.upTo(d)
}
