package exhaustive

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock/clocktest"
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
	random  uint64

	// The exploration; see [world.pick].
	ahead   []injection // the faults that have yet to happen
	point   int
	extend  bool
	options []injection
	inert   bool // the last fault has changed nothing, so a shorter sequence covers the rest of the run
	changes int  // counts the writes of the record

	// While attempts only repeat themselves, most of them are quiet: they get no faults. See [world.pace].
	quiet      bool
	stirredAt  time.Time
	repeats    int
	afterLag   int
	faultsSeen int
	lastCallAt time.Time

	tell  bool
	story []string

	history
}

// play runs a sequence. If extend is set, the world notes which faults could follow.
func play(s sequence, extend, tell bool) *world {
	w := &world{setting: s.setting, clock: clocktest.New(epoch), ahead: s.faults, extend: extend, tell: tell}
	w.had, w.accepted = map[fault]int{}, map[string]int{}
	w.store = memory.NewFrom(w)
	w.bank.flaw = s.setting.flaw
	w.install(s.setting.release)
	if w.process.job != nil {
		w.id = w.process.job.ID(scope)
	} else {
		w.id = w.process.op.ID(scope)
	}

	w.stir()
	w.request()
	w.run(maxAttempts)
	if w.inert {
		return w
	}

	// A client that comes back must get the same answer, and cause no harm.
	w.extend = false
	if state := w.record().State; state.Final() && w.setting.entry != viaStart {
		w.request()
	}
	return w
}

// Uint64 makes tokens differ, but leaves no jitter.
func (w *world) Uint64() uint64 {
	w.random++
	return w.random
}

func (w *world) install(r release) {
	w.process = w.newProcess(r)
	w.releases = append(w.releases, r)
}

func (w *world) advanceTo(t time.Time) { w.clock.Advance(max(0, t.Sub(w.clock.Now()))) }

// record returns the record as the application sees it. Its state is empty if the key is free.
func (w *world) record() retryproof.Record[string] {
	get := w.process.op.Get
	if w.process.job != nil {
		get = w.process.job.Get
	}
	rec, err := get(context.Background(), w.id)
	if errors.Is(err, retryproof.ErrNotFound) {
		return retryproof.Record[string]{}
	}
	return must(rec, err)
}

// act runs f in the current process. Afterwards that process stores what the database did not take at
// first, or is replaced if it has crashed.
func (w *world) act(f func(*process)) {
	p := w.process
	failures := func() int { return w.had[failedCommit] + w.had[lostAck] + w.had[failedHook] + w.had[failover] }
	f(p)

	for range failures() {
		if !p.dead && p.step("results:pay") == 0 && w.had[failedCommit] > 1 {
			w.clock.Advance(time.Second) // a second failure makes the result wait
		}
	}
	w.unrecorded = nil
	if w.process.dead {
		w.process = w.newProcess(w.process.release)
	}
}

// request is the client's request, or its retry.
func (w *world) request() {
	w.act(func(p *process) {
		ctx := context.Background()
		var options []retryproof.StartOption
		if w.setting.entry == viaDeadline {
			options = append(options, retryproof.GiveUpAt(epoch.Add(deadline)))
		}

		w.note("the client sends its request")
		failovers := w.had[failover]
		var reply string
		var err error
		switch w.setting.entry {
		case viaDo:
			reply, err = p.op.Do(ctx, scope, "ann")
		case viaEnsure:
			reply, err = p.op.Ensure(ctx, scope, "ann")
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
		if !p.dead {
			w.noteAnswer(reply, err, w.had[failover] > failovers)
		}
	})
}

// run makes attempts until the work is at rest, or up to limit. Faults can happen before each, and at rest.
func (w *world) run(limit int) {
	for attempts, waited := 0, false; attempts < limit && !w.inert; {
		if f := w.pick(w.events); f != "" {
			w.happen(f)
			waited = false
			continue
		}

		rec := w.record()
		switch {
		case w.unnoticed: // under Client.Run, the next turn comes within a second
			w.unnoticed = false
			w.act(func(p *process) { attempts += p.step("recover:pay") })
		case rec.State == "", rec.State.Final():
			return
		case rec.State == retrytype.StatePending, !rec.NextAttemptAt.IsZero() && !w.onlySearches():
			w.attempt(rec.NextAttemptAt)
			attempts++
			waited = false
		case !waited: // an operator can do more once the last call must be visible
			waited = true
			w.advanceTo(w.calmAt())
			w.quiet = false
		default:
			return
		}
	}
	w.endless = w.endless || limit == maxAttempts && !w.inert
}

// attempt runs the scheduler from the time due, until it has made an attempt.
func (w *world) attempt(due time.Time) {
	w.advanceTo(due)
	w.pace()
	for range 120 {
		before, started := w.point, 0
		w.act(func(p *process) { started = p.step("recover:pay") })
		if started > 0 || w.point != before {
			return
		}
		w.clock.Advance(time.Second) // a lease or the circuit breaker holds it back
	}
}

// stir notes that something new has happened: a fault, a call, or a search that has found a payment.
func (w *world) stir() {
	now := w.clock.Now()
	w.quiet = now.Before(w.bank.downUntil)
	repeatsRejection := w.bank.rejecting && w.faultsSeen == w.faultCount()
	if repeatsRejection {
		w.quiet = w.repeats > 1
		return
	}
	w.stirredAt, w.repeats, w.afterLag, w.faultsSeen = now, 0, 0, w.faultCount()
}

// pace decides whether the next attempt is quiet. Of a series in which nothing new happens, the first
// attempt gets faults, and so do the first two that come a whole lag later.
func (w *world) pace() {
	now := w.clock.Now()
	w.repeats++
	lagHasPassed := now.Sub(w.stirredAt) >= lag
	if lagHasPassed {
		w.afterLag++
	}
	w.quiet = now.Before(w.bank.downUntil) || w.repeats > 1 && (!lagHasPassed || w.afterLag > 2)
}

// calmAt returns a time by which every call is visible and decided, and a search has had time to settle.
func (w *world) calmAt() time.Time {
	calm := w.stirredAt.Add(2 * lag)
	for _, r := range w.bank.all() {
		for _, t := range []time.Time{r.visibleAt, r.decidedAt} {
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
	next := must(w.process.console().Request(context.Background(), w.id)).NextStep
	return strings.Contains(next, "until it is found")
}
