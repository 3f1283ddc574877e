package sim

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/payments"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim/copies"
	"github.com/retryproof/retryproof/store/memory"
)

// Regions puts a second Region beside the first: with processes and a queue of its own, and a copy
// of the database that lags. The first one is everybody's home: all processes write to its copy.
// When it fails the second copy is promoted, and all write there. The zero value lags by nothing.
type Regions struct {
	// Lag is how long a commit takes to the other copy.
	Lag time.Duration
	// FailsAt is when the home Region fails. Defaults to never.
	FailsAt time.Duration
	// Route brings requests that reach the second Region to the first, by package region. Defaults to
	// both serving them, from the home's copy.
	Route bool
	// Keys is a key store that both Regions ask, as effect.Strong needs it. Defaults to none: claims are
	// in the copies.
	Keys effect.Keys
	// Notice is how long it takes until the other one is promoted, Away until the queue of the
	// failed one is back, with what was in it.
	Notice, Away time.Duration
}

// place is what the processes of a Region are near to.
type place struct {
	// stores are what its own copy keeps.
	stores payments.Stores
	copy   *copies.Copy // nil without Options.Regions
	queue  *queuememory.Queue
	failed bool
}

// found makes the places, and the ledger.
func (w *World) found(o Options) error {
	switch {
	case o.Regions == nil && o.Stores != nil:
		w.places = []*place{{stores: *o.Stores}}
	case o.Regions == nil:
		w.places = []*place{{stores: payments.In(memory.NewFrom(SameLedger{}))}}
	default:
		w.copies = copies.New(2, o.Regions.Lag, func() time.Duration { return w.now }, func() entropy.Source { return SameLedger{} })
		for i := range 2 {
			c := w.copies.Copy(i)
			stores := payments.In(c)
			if o.Regions.Keys != nil {
				stores.Effects = effect.Strong(o.Regions.Keys, payments.Charges(c))
				stores.Refunds = effect.Strong(o.Regions.Keys, payments.RefundRecords(c))
			}
			w.places = append(w.places, &place{stores: stores, copy: c})
		}
	}
	for _, at := range w.places {
		for _, t := range o.Mutants {
			if t.Stores != nil {
				t.Stores(&at.stores)
			}
		}
		var err error
		if at.queue, err = queuememory.New(w.outside.Clock(), o.Queue); err != nil {
			return err
		}
	}
	w.stores = w.places[0].stores
	return nil
}

// Copies are the copies of the database; nil without Options.Regions.
func (w *World) Copies() *copies.Database { return w.copies }

// HomeFailed reports whether the first Region has failed.
func (w *World) HomeFailed() bool { return w.homeFailed }

// FailHome ends the first Region: its processes die, what its copy has not sent is lost, and nobody
// reaches its queue. The second one is promoted by itself when its nodes have loops.
func (w *World) FailHome() {
	r, home := w.options.Regions, w.places[0]
	if w.homeFailed || r == nil { // a twin may have asked for a world of one Region
		return
	}
	w.counts.RegionsFailed++
	w.note("R1", "region", "fails", "")
	home.copy.Fail()
	home.failed, w.homeFailed, w.stores = true, true, w.places[1].stores
	w.audit.forget(w.now - r.Lag)
	w.After(r.Notice, w.promote)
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

// promote lets the processes of the second Region write to its own copy.
func (w *World) promote() {
	if !w.Node("api R2").loops {
		return // a story boots its nodes itself
	}
	w.note("R2", "region", "promoted", "")
	for _, n := range w.nodes {
		if n.region == 1 {
			w.Reboot(n)
		}
	}
	must(w.Boot(1, true, "resolver R2", "notifier R2", "totals R2")) // not needed there while the first stood
	w.watchCredits()
	w.After(w.options.Regions.Away, func() { // the failed Region's queue is back: a worker there writes to the new home
		w.places[0].failed = false
		must(w.Boot(0, true, "w back"))
	})
}

// watchCredits lets an operator replay events after a failover, as long as credits are missing: a worker's
// credit may be among what was lost, and its message is gone.
func (w *World) watchCredits() {
	w.After(time.Minute, func() {
		w.watchCredits()
		n := w.Node("resolver R2")
		missing := func(f *facts) bool { return f.settledAs == effect.Succeeded && f.credits == 0 }
		if slices.ContainsFunc(w.audit.payments, missing) && !n.p.dead {
			w.Go(n.p, 0, func() { _, _ = n.System.Replay(background, Epoch.Add(-time.Minute), n.p.clockNow().Add(time.Minute)) }) // what fails is missing the next time
		}
	})
}

// forget takes back what the auditor knows of commits after a moment: they are lost with their
// Region. What somebody was told in that time may be processing again; it may never be the opposite.
func (a *auditor) forget(after time.Duration) {
	a.late = map[*Process]*facts{}
	a.unfinished = nil
	for _, f := range a.payments {
		if f.settledAt > after {
			f.settledAs, f.settledAt, f.byOther, f.forgotten = "", 0, false, true
		}
		if f.creditedAt > after {
			f.credits, f.credited = 0, 0
		}
		if f.markedAt > after {
			f.marked = false
		}
		if r, err := a.row(f); err == nil && !r.state.Final() {
			f.state, f.due = r.state, Epoch.Add(a.w.now)
			a.unfinished = append(a.unfinished, f)
		}
	}
	for _, s := range a.told { // order: each by itself
		if f := a.byID[s.id]; s.final != "" && (f == nil || f.settledAs == "") {
			s.finalAt = math.MaxInt64
		}
	}
	for id, s := range a.sends { // order: each by itself
		_, err := a.w.stores.Ledger.Payment(background, retryproof.ID(id), payments.AnyCaller)
		s.promised, s.forgotten = false, err != nil
	}
}

// restsOnOneRegion reports a world that two Regions would harm although all rules hold. What an
// asynchronous copy has not received when its home fails, no rule brings back: a void key, an amount that was
// refused, a refund, what the processor has forgotten by now. A twin's store has no copy at all.
func (p *Plan) restsOnOneRegion() bool {
	h := p.Habits
	return h.Edit+h.Ask+h.AskFirst+h.Believe+h.Refund > 0 || h.Trust || p.KeyMemory > 0 || p.Operator ||
		slices.ContainsFunc(p.Mutants, func(t Mutant) bool { return t.Stores != nil })
}

// drawRegions draws a world with two Regions, of which one may fail.
func (p *Plan) drawRegions(r *rand.Rand) {
	if r.IntN(16) > 0 {
		return
	}
	p.twoRegions(time.Duration(r.IntN(3000)) * time.Millisecond)
	p.Regions.FailsAt = time.Duration(1+r.Int64N(int64(p.FaultsFor/time.Millisecond))) * time.Millisecond
	p.Regions.Notice = time.Duration(1+r.IntN(30)) * time.Second
	p.Regions.Route = r.IntN(2) == 0
	p.Regions.Away = time.Duration(1+r.IntN(600)) * time.Second
}

// twoRegions makes a world in which a Region may fail: buyers pay and come back, which makes the lost
// payments known again.
func (p *Plan) twoRegions(lag time.Duration) {
	p.Regions = &Regions{Lag: lag, Notice: 5 * time.Second, Away: time.Minute}
	p.Log, p.Operator = nil, false
	h := &p.Habits
	h.Late, h.ComeBack = 1, 1
	h.Edit, h.Ask, h.AskFirst, h.Believe, h.Refund, h.Trust = 0, 0, 0, 0, 0, false
	p.KeyMemory, p.Config.PSPWindow, p.Config.PSPWindowMargin = 0, 0, 0
}

// failingHome is a world in which the home Region fails, and its queue comes back.
func failingHome(p *Plan) {
	p.twoRegions(3 * time.Second)
	p.Regions.FailsAt = p.FaultsFor / 3
}
