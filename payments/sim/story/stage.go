package story

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/payments/sim/topic"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// The buyer, merchant, order, currency, payment method and idempotency keys that scenarios share.
const (
	buyer    = "u1"
	merchant = "m1"
	order    = "42"
	currency = "USD"
	method   = "pm_1"
	keyK1    = "0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e07"
	keyK2    = "0192f0c4-82a1-7f05-b1c7-6d90e3f4a852"
)

var scopeK1 = scopeOf(keyK1)

func scopeOf(k retrytype.Key) retrytype.Scope {
	return retrytype.Scope{Endpoint: "payments", Caller: buyer, Key: k}
}

// keyName returns the display name of an idempotency key: "K1" or "K2".
func keyName(k retrytype.Key) string { return choose(k == keyK2, "K2", "K1") }

var background = context.Background()

// newDB returns an empty database whose ID is the same in every run.
func newDB() store.DB { return memory.NewFrom(sim.FixedRand{}) }

// stage holds the state of a running scenario.
type stage struct {
	runsSagas bool // instead of the payment service

	p     Params
	env   environment
	w     *sim.World
	store store.DB
	// keyStore is the separate database for idempotency key records, or nil if they are in the main
	// database. claimKey is the row key of the first idempotency key's record.
	keyStore store.DB
	claimKey store.Key
	names    *names
	lines    []Line
	// deps maps a process name to the database, queue and other dependencies that it last started
	// with.
	deps map[string]*sim.Incarnation
	// tags maps a process name to the label of the step that it is executing.
	tags        map[string]string
	tasks       map[any]string    // label of the scenario step that each simulated task belongs to
	owners      map[string]string // maps a lease token to its request's label, such as "A1"
	from        map[string]string // maps a request's label, such as "A1", to its Response.From
	responses   []Response
	credits     []Credit
	transitions map[retrytype.ID][]Transition
	ids         []retrytype.ID // IDs of the payments, in order of creation
	snaps       map[string]*Snapshot
	changes     []change // ledger changes for the stream job to read
	hooks       []Webhook
	sends       []Send
	attempts    int // number of the relay's sends, across restarts
	// variants holds one row per design in a scenario that compares alternative designs of the
	// payment service. baseline is the result of the unmodified service in that comparison.
	variants     []Variant
	baseline     *Result
	lastResponse string
	finals       []Final
	// declineNext is set while the provider is due to decline the next charge.
	declineNext bool
	// declined counts the payment provider's responses that decline a card, including replays.
	declined     int
	totals       []*totals
	localWindows map[string]*localWindows // deduplication cache and log of each Region, by Region name
	// counter generates the sequence numbers with which the phone numbers its actions.
	counter *sequence.Counter
	// collected is the number of trace events already converted to timeline lines.
	collected int
	err       error
}

// run executes the scenario without verifying the result.
func (s scenario) run(p Params) (Result, error) {
	st := &stage{
		p:            p,
		env:          s.world,
		store:        newDB(),
		names:        &names{},
		deps:         map[string]*sim.Incarnation{},
		tags:         map[string]string{},
		tasks:        map[any]string{},
		owners:       map[string]string{},
		from:         map[string]string{},
		transitions:  map[retrytype.ID][]Transition{},
		responses:    []Response{},
		credits:      []Credit{},
		snaps:        map[string]*Snapshot{},
		hooks:        []Webhook{},
		sends:        []Send{},
		lastResponse: "nothing",
		localWindows: map[string]*localWindows{},
	}

	st.names.prefix = st.store.ID().Name("")
	if st.env.twoKeys {
		st.names.second = true
		for _, k := range []retrytype.Key{keyK1, keyK2} {
			st.names.payment(string(payments.PaymentID(scopeOf(k))))
		}
	}

	if err := st.build(); err != nil {
		return Result{}, err
	}
	defer st.w.Close()

	if s.program != nil {
		s.program(st)
	} else {
		if err := st.boot(); err != nil {
			return Result{}, err
		}
		st.runSteps(s.steps(p)...)
	}

	if st.env.log != nil {
		st.readLog("read_uncommitted", topic.ReadUncommitted)
		st.readLog("read_committed", topic.ReadCommitted)
	}

	if st.env.twoRegions {
		st.recordReplicas()
	}

	r := st.result(s.numbers)
	r.ID, r.Title, r.Lesson = s.id, s.title, s.lesson
	return r, st.err
}

// build creates the simulated world.
func (st *stage) build() error {
	p := st.p
	q := queuememory.Config{Features: p.queueFeatures(st.env.perGroup), ContentBasedDedup: st.env.byContent}
	c := payments.Config{
		Deadline:    p.Deadline,
		Margin:      p.Margin,
		ResponseTTL: p.KeyWindow,
		PSPWindow:   p.KeyMemory,
		RelayLease:  p.RelayLease,
		AlertAfter:  int(p.RetryBudget),
	}

	switch {
	case st.env.keysDown:
		st.keyStore = unreachableDB{newDB()}
	case st.env.separateKeys:
		st.keyStore = newDB()
	}

	// Instrumentation is applied first so that it records calls after mutants have changed them.
	// As a mutant, it also turns off the order guard, so that only idempotency keys stop a second charge.
	mutants := []sim.Mutant{{Deps: st.instrument}}
	for _, rule := range st.env.without {
		mutants = append(mutants, without(rule))
	}

	var regions *sim.Regions
	if st.env.twoRegions {
		regions = &sim.Regions{Lag: p.Lag, Route: st.env.routed}
	}

	w, err := sim.NewWorld(sim.Options{
		Seed:         uint64(p.Seed),
		Config:       c,
		SkipPending:  st.env.skipPending,
		Queue:        q,
		Log:          st.env.log,
		KeyRetention: p.KeyMemory,
		DB:           st.store,
		Observe:      st.observe,
		Regions:      regions,
		NoWebhooks:   st.env.twoRegions,
		KeepTrace:    true,
		Latency:      map[string]time.Duration{"net": p.Network, "psp": p.PSPLatency},
		Mutants:      mutants,
	})
	if err != nil {
		return err
	}

	st.w = w
	w.DisableFaults()
	return st.scheduleWebhooks()
}

// boot starts the processes of the payment service and opens the merchant's account.
func (st *stage) boot() error {
	w := st.w
	if err := w.Boot(0, false, "api-1", "api-2", "resolver", "relay", "w1", "w2"); err != nil {
		return err
	}

	if st.env.sheds {
		st.recordErr(errors.Join(st.gate(w.Node("api-1")), st.gate(w.Node("api-2"))))
	}

	api := w.Node("api-1")
	w.Go(api.Process(), 0, func() {
		st.recordErr(api.System.OpenMerchant(background, merchant, currency, st.p.Opening))
	})

	st.counter = st.newCounter("payments", st.p.FirstNumber-1)
	return st.openRegion2()
}

// scheduleWebhooks makes the payment provider emulator deliver the charge webhook at
// Params.WebhookAt and, if the scenario redelivers it, again at Params.WebhookAgainAt. The emulator
// counts the second delay from the response to the first delivery. It sends no refund webhooks.
func (st *stage) scheduleWebhooks() error {
	p := st.p
	// The delay counts from the charge, and the webhook then needs p.Network to arrive.
	late := p.WebhookAt - p.Network - (p.Network + p.PSPLatency)
	faults := []emulator.Fault{
		{
			Operation: emulator.OperationCharge,
			Do:        emulator.WebhookLate,
			Always:    true,
			By:        max(late, time.Microsecond),
		},
		{Operation: emulator.OperationRefund, Do: emulator.WebhookNever, Always: true},
	}
	if again := p.WebhookAgainAt - p.WebhookAt - 2*p.Network; st.env.webhookTwice {
		faults = append(faults, emulator.Fault{
			Operation: emulator.OperationCharge,
			Do:        emulator.WebhookTwice,
			By:        max(again, 0),
		})
	}

	return st.w.Processor().AddFaults(faults...)
}

// recordErr keeps the first non-nil error, which [Run] returns when the scenario ends.
func (st *stage) recordErr(err error) { st.err = cmp.Or(st.err, err) }

// runAt advances the simulation to t and calls run.
func (st *stage) runAt(t time.Duration, run func()) {
	st.runUntil(t)
	st.w.After(t-st.w.Now(), run)
	st.runUntil(t)
}

func (st *stage) now() Seconds { return Seconds(st.w.Now()) }

// clockTime returns the time that an accurate clock shows.
func (st *stage) clockTime() time.Time { return sim.Epoch.Add(st.w.Now()) }

// declineCharge makes the payment provider decline the next charge.
func (st *stage) declineCharge() {
	st.declineNext = true
	st.recordErr(st.w.Processor().AddFaults(emulator.Fault{
		Operation: emulator.OperationCharge,
		Do:        emulator.Decline,
	}))
}

// setFinal adds a named outcome of the scenario to Result.Finals.
func (st *stage) setFinal(name string, value any) {
	st.finals = append(st.finals, Final{name, fmt.Sprint(value)})
}

// runUntil advances the simulation to t.
func (st *stage) runUntil(t time.Duration) {
	st.w.Run(t)
	st.collect()
}
