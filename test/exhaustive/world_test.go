package exhaustive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// maxAttempts is far more than any sequence needs. Work that uses them up never ends.
const maxAttempts = 200

var (
	epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	scope = retrytype.Scope{Endpoint: "payout", Caller: "ann", Key: "k1"}
)

// A world is one run of a sequence.
type world struct {
	setting setting
	clock   *clocktest.Clock
	store   *memory.Store
	log     []commit
	version int // how many commits of the record the log has
	bank    provider
	process *process // the one that gets the next request or attempt
	id      retrytype.ID
	shown   *retryproof.Record[string] // caches [world.record] until the record is written
	random  uint64
	moves   int // how often the tables were moved to another server
	frozen  int // processes

	running     *coroutine // nil on the test's own goroutine
	waiting     []*coroutine
	unlikeStart bool // a fault has hit the write of Ensure, or erased the record

	// The exploration; see [world.pick].
	sequence sequence
	ahead    []injection // the faults that have yet to happen
	point    int
	extend   bool // note which faults could follow, in options
	addsLast bool // those would be the last of several
	options  []injection

	crashOffered crashState // by the latest option to crash

	inert   bool        // the last fault has changed nothing, so a shorter sequence covers the rest of the run
	changes int         // counts the commits, except for those of the audit log
	spare   []injection // the faults that replace the last, for as long as that is inert
	saved   checkpoint

	tell  bool
	story []string

	pacing
	history
}

// While attempts only repeat themselves, most of them are quiet: they get no faults. See [world.pace].
type pacing struct {
	quiet      bool
	foregone   bool // the running attempt gets no faults, although the time after it does
	stirredAt  time.Time
	repeats    int
	afterLag   int
	faultsSeen int
	lastCallAt time.Time
}

// A checkpoint has all that an inert fault changes.
type checkpoint struct {
	point, commits int
	random         uint64
	pacing         pacing
	history        history
}

func newWorld(s sequence) *world {
	w := &world{setting: s.setting, clock: clocktest.New(epoch), sequence: s, ahead: s.faults}
	w.had, w.accepted = map[fault]int{}, map[string]int{}
	w.store = memory.NewFrom(w)
	w.bank.flaw = s.setting.flaw
	w.install(s.setting.release)
	if w.process.job != nil {
		w.id = w.process.job.ID(scope)
	} else {
		w.id = w.process.op.ID(scope)
	}
	return w
}

// play runs the sequence.
func (w *world) play() {
	defer func() {
		if value := recover(); value != nil {
			panic(fmt.Sprintf("%v\nin -replay=%s", value, w.sequence))
		}
	}()

	w.stir()
	w.request()
	w.run(maxAttempts)
	if len(w.ahead) > 0 {
		panic("the run is not deterministic: it has not reached the point of its last fault")
	}
	w.extend = false
	w.stopWaiting(true)

	// A client that comes back must get the same answer, and cause no harm.
	if !w.inert && w.setting.entry != viaStart && w.record().State.Final() {
		w.request()
	}
}

// save notes the state before the fault at the current point.
func (w *world) save() {
	w.saved = checkpoint{w.point - 1, len(w.log), w.random, w.pacing, w.history}
	w.had, w.accepted = maps.Clone(w.had), maps.Clone(w.accepted)
}

// trySpare undoes the last fault, which was inert, and puts the next spare one in its place.
func (w *world) trySpare() {
	for len(w.log) > w.saved.commits {
		w.undoCommit()
	}
	w.point, w.random = w.saved.point, w.saved.random
	w.pacing, w.history = w.saved.pacing, w.saved.history

	w.sequence.faults = w.sequence.faults[:len(w.sequence.faults)-1]
	w.sequence = w.sequence.then(w.spare[0])
	w.ahead, w.spare = w.spare[:1], w.spare[1:]
	w.inert = false
}

// Uint64 makes tokens differ, but leaves no jitter.
func (w *world) Uint64() uint64 {
	w.random++
	return w.random << 16 // an action's ID has only the upper 48 bits
}

func (w *world) install(r release) {
	w.process = w.newProcess(r)
	w.releases = append(w.releases, r)
}

func (w *world) advanceTo(t time.Time) { w.clock.Advance(max(0, t.Sub(w.clock.Now()))) }

// record returns the record as the application sees it. Its state is empty if the key is free.
func (w *world) record() retryproof.Record[string] {
	if w.shown != nil {
		return *w.shown
	}

	get := w.process.op.Get
	if w.process.job != nil {
		get = w.process.job.Get
	}
	rec, err := get(context.Background(), w.id)
	if errors.Is(err, retryproof.ErrNotFound) {
		rec, err = retryproof.Record[string]{}, nil
	}
	w.shown = new(must(rec, err))
	return rec
}

// act runs f in the current process. Afterwards that process stores what the database did not take at
// first, or is replaced if it has crashed.
func (w *world) act(f func(*process)) {
	p := w.process
	f(p)

	failures := w.had[failedCommit] + w.had[lostAck] + w.had[failedHook] + w.had[brokenHook] + w.had[failover]
	for range failures {
		p.storeResults()
	}
	p.dropIdleStalls()
	w.stopWaiting(false)
	w.noteRest()
	if w.process.dead {
		w.process = w.newProcess(w.process.release)
	}
}

// request is the client's request, or its retry.
func (w *world) request() {
	w.note("the client sends its request")
	w.noteRequest()
	if w.setting.entry == viaEnsure {
		w.act(w.ensure)
		return
	}

	w.act(func(p *process) {
		ctx := context.Background()
		var options []retryproof.StartOption
		if w.setting.entry == viaDeadline {
			options = append(options, retryproof.GiveUpAt(epoch.Add(deadline)))
		}

		failovers := w.had[failover]
		var reply string
		var err error
		switch w.setting.entry {
		case viaDo:
			reply, err = p.op.Do(ctx, scope, "ann")
		default:
			err = p.client.Transact(ctx, func(ctx context.Context, tx store.DB) (err error) {
				if p.job != nil {
					_, err = p.job.Start(ctx, tx, "ann", append(options, retryproof.OncePer(scope))...)
				} else {
					_, err = p.op.Start(ctx, tx, scope, "ann", options...)
				}
				return err
			})
		}
		p.touched = true
		if !p.dead {
			w.noteAnswer(reply, err, w.had[failover] > failovers)
		}
	})
}

// run makes attempts until the work is at rest, or up to limit. Faults can happen before each, and at rest.
func (w *world) run(limit int) {
	for attempts, waited := 0, false; attempts < limit && !w.inert; {
		if f := w.pick(w.events); f != "" {
			isLast := len(w.ahead) == 0
			w.happen(f)
			if w.inert && isLast && len(w.spare) > 0 {
				w.trySpare()
			} else {
				waited = false
			}
			continue
		}

		rec := w.record()
		switch {
		case w.owesAnswer():
			w.awaitAnswer()
		case w.unnoticed: // under Client.Run, the next turn comes within a second
			w.unnoticed = false
			w.act(func(p *process) { attempts += p.step("recover:pay") })
		case rec.State == "", rec.State.Final():
			return
		case w.had[brokenHook] > 0 && w.repeats >= 2: // nothing else can end it
			w.note("the user loses patience, and gives up")
			w.operate(string(admin.GiveUp))
			w.stir()
		case rec.State == retrytype.StatePending, !rec.NextAttemptAt.IsZero() && !w.onlySearches():
			w.attempt(rec.NextAttemptAt)
			attempts++
			waited = false
		case !waited: // an operator can do more once the last call must be visible
			waited = true
			w.advanceTo(w.calmAt())
			w.quiet = false
			if w.had[deploy] > 0 { // this task runs every ten minutes, so also after a failover
				w.act(func(p *process) { p.step("lookups:pay") })
			}
		case w.undelivered != nil:
			w.note("the provider sends its webhook again")
			w.deliver(w.undelivered)
		default:
			return
		}
	}
	w.endless = w.endless || limit == maxAttempts && !w.inert
}

// attempt runs the scheduler from the time due, until it has made an attempt.
func (w *world) attempt(due time.Time) {
	w.advanceTo(due)
	w.wake()
	w.pace()
	defer func() { w.foregone = false }()

	for range 120 {
		before, started := w.point, 0
		w.act(func(p *process) { started = p.step("recover:pay") })
		if started > 0 || w.point != before {
			return
		}
		w.clock.Advance(time.Second) // a lease or the circuit breaker holds it back
	}
}

// stir notes that something new has happened: a fault, a search that has found a payment, or a call,
// unless that only gets the same rejection or pending result again.
func (w *world) stir() {
	now := w.clock.Now()
	w.quiet = now.Before(w.bank.downUntil)
	repeatsResponse := (w.bank.rejecting || w.bank.deciding(now)) && w.faultsSeen == w.faultCount()
	if repeatsResponse {
		w.quiet = w.repeats > 1
		return
	}
	w.foregone = false
	w.stirredAt, w.repeats, w.afterLag, w.faultsSeen = now, 0, 0, w.faultCount()
}

// pace decides whether the next attempt is quiet. Of a series in which nothing new happens, the first
// attempt gets faults, and so do the first two that come a whole lag later, unless they are foregone.
func (w *world) pace() {
	now := w.clock.Now()
	w.repeats++
	lagHasPassed := now.Sub(w.stirredAt) >= lag
	if lagHasPassed {
		w.afterLag++
	}
	w.quiet = now.Before(w.bank.downUntil) || w.repeats > 1 && (!lagHasPassed || w.afterLag > 2)
	w.foregone = !w.quiet && w.repeats > 1 && !w.mayConclude()
}

// mayConclude reports whether an attempt now could do more than repeat a search or a call without an outcome.
func (w *world) mayConclude() bool {
	now := w.clock.Now()
	if w.bank.find(now, func(r *request) bool { return !now.Before(r.decidedAt) }) != nil {
		return true
	}

	next := w.plan(w.stored(), now)
	waitIsOver := !next.At.IsZero() && !now.Before(next.At)
	return waitIsOver || next.Step != engine.StepSearch && next.Step != engine.StepRepeat
}

// stored and plan look inside the library. They only pace a run, and the oracle never uses them.
func (w *world) stored() *engine.Record {
	return must(engine.FindRecord(context.Background(), w.store, "shop", w.id))
}

func (w *world) plan(rec *engine.Record, at time.Time) engine.Plan {
	return unwrap.Control(w.process.client).Plan(rec, at)
}

// calmAt returns a time by which every call is visible and decided, and a search has had time to settle.
func (w *world) calmAt() time.Time {
	calm := w.stirredAt.Add(2 * lag)
	for _, r := range w.bank.all() {
		decidedAt := r.decidedAt
		if decidedAt.After(r.arrivesAt) && !r.searchable() { // only the end of the wait can list it
			decidedAt = decidedAt.Add(waitGrace)
		}
		for _, t := range []time.Time{r.visibleAt, decidedAt} {
			if t.After(calm) {
				calm = t
			}
		}
	}
	return calm
}

// onlySearches reports whether recovery has nothing left to do but to repeat a search, whose result can
// no longer change.
func (w *world) onlySearches() bool {
	now := w.clock.Now()
	if w.repeats < 3 || now.Before(w.calmAt()) || now.Sub(w.lastCallAt) < lag {
		return false
	}

	rec := w.stored()
	loss := unwrap.Control(w.process.client).Scheduler.Restore.Loss()
	if rec.Leased(now, 0) || loss.MayHaveRun(rec.Due()) {
		return false
	}
	if rec.NextAt.After(now) {
		now = rec.NextAt
	}
	next := w.plan(rec, now)
	findsPastFailure := w.declineFound && w.accepted[string(admin.CallAgain)] > 0 // so no search is ever empty
	return next.Step == engine.StepSearch && (next.Goal == engine.StepAwaitOperator || findsPastFailure)
}
