package story

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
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
func keyName(k retrytype.Key) string {
	if k == keyK2 {
		return "K2"
	}
	return "K1"
}

var background = context.Background()

// stage holds the state of a running scenario.
type stage struct {
	p     Params
	s     scenario
	env   environment
	w     *sim.World
	store *memory.Store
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
	// variants holds one row per design in a scenario that compares alternative designs of the
	// payment service. baseline is the result of the unmodified service in that comparison.
	variants     []Variant
	baseline     *Result
	lastResponse string
	refunds      []retrytype.ID // IDs of the refunds, in order of creation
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
		s:            s,
		store:        memory.NewFrom(sim.FixedRand{}),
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
	if s.world != nil {
		st.env = s.world(p)
	}

	st.names.prefix = st.store.ID().Name("")
	if st.env.twoKeys {
		st.names.second = true
		for _, k := range []retrytype.Key{keyK1, keyK2} {
			st.names.payment(string(retrytype.DeriveScoped("pay", scopeOf(k))))
		}
	}

	if err := st.build(); err != nil {
		return Result{}, err
	}
	defer st.w.Close()

	if s.program != nil {
		s.program(st)
	} else {
		st.runSteps(s.steps(p))
	}

	if st.env.log != nil {
		st.readLog()
	}

	if st.env.regions != nil {
		st.recordReplicas()
	}

	r := st.result()
	return r, st.err
}

// build creates the simulated world and starts its processes.
func (st *stage) build() error {
	p := st.p
	q := st.env.queue
	q.Features = p.queueFeatures(st.env.perGroup)
	c := st.env.config
	c.Deadline, c.Margin, c.ResponseTTL, c.PSPWindow = p.Deadline, p.Margin, p.KeyWindow, p.KeyMemory
	c.RelayLease = p.RelayLease

	switch {
	case st.env.keysDown:
		st.keyStore = unreachableDB{memory.NewFrom(sim.FixedRand{})}
	case st.env.separateKeys:
		st.keyStore = memory.NewFrom(sim.FixedRand{})
	}

	// Instrumentation is applied first so that it records calls after mutants have changed them.
	mutants := append([]sim.Mutant{{Deps: st.instrument}}, st.env.mutants...)
	w, err := sim.NewWorld(sim.Options{
		Seed:         uint64(p.Seed),
		Config:       c,
		SkipPending:  st.env.skipPending,
		Queue:        q,
		Log:          st.env.log,
		KeyRetention: p.KeyMemory,
		DB:           st.store,
		Observe:      st.observe,
		Regions:      st.env.regions,
		NoWebhooks:   st.env.regions != nil,
		KeepTrace:    true,
		Latency:      map[string]time.Duration{"net": p.Network, "psp": p.PSPLatency},
		Mutants:      mutants,
	})
	if err != nil {
		return err
	}

	st.w = w
	w.DisableFaults()
	if err := st.scheduleWebhooks(); err != nil {
		return err
	}

	if st.s.program != nil {
		return nil
	}

	if err := w.Boot(0, false, "api-1", "api-2", "resolver", "relay", "w1", "w2"); err != nil {
		return err
	}

	if st.env.sheds {
		st.recordErr(errors.Join(st.gate(w.Node("api-1")), st.gate(w.Node("api-2"))))
	}

	api := w.Node("api-1")
	w.Go(api.Process(), 0, func() {
		st.recordErr(api.System.OpenMerchant(background, merchant, currency, p.Opening))
	})
	return st.openRegion2()
}

// scheduleWebhooks makes the payment provider emulator deliver the charge webhook at
// Params.WebhookAt and, if the scenario redelivers it, again at Params.WebhookAgainAt. The emulator
// counts the second delay from the response to the first delivery. It sends no refund webhooks.
func (st *stage) scheduleWebhooks() error {
	p := st.p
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

// runSteps runs the steps in chronological order.
func (st *stage) runSteps(steps []step) {
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	for _, s := range steps {
		st.runAt(s.at, func() { st.begin(s) })
	}
	// Let the last step finish, but stop before the provider's next webhook.
	st.runUntil(steps[len(steps)-1].at + 4*st.p.PSPLatency + 4*st.p.Network + time.Second)
}

// runAt advances the simulation to t and calls run.
func (st *stage) runAt(t time.Duration, run func()) {
	st.runUntil(t)
	st.w.After(t-st.w.Now(), run)
	st.runUntil(t)
}

func (st *stage) now() Seconds { return Seconds(st.w.Now()) }

// setFinal adds a named outcome of the scenario to Result.Finals.
func (st *stage) setFinal(name, value string) { st.finals = append(st.finals, Final{name, value}) }

// runUntil advances the simulation to t.
func (st *stage) runUntil(t time.Duration) {
	st.w.Run(t)
	st.collect()
}

// begin starts one scenario step: it sends a request, runs a node's background work, takes a
// snapshot or calls s.run.
func (st *stage) begin(s step) {
	switch s.do {
	case doSnapshot:
		st.snaps[s.tag] = st.snapshot(s.shown)
		return
	case doRun:
		s.run(st)
		return
	}

	n := st.w.Node(s.node)
	if s.isRequest() {
		st.w.Script(s.faults...)
		st.send(s, n)
		return
	}

	st.w.Unscript(s.node) // drop faults that an earlier step did not trigger
	st.w.Script(s.faults...)
	if n.Process().Dead() {
		st.w.Reboot(n)
		what := "restarts"
		if st.env.log != nil {
			what += " with a new producer session"
		}
		st.addLine(n.Name, s.tag, "boot", what)
	}

	st.tags[n.Name] = s.tag
	limit, once := 1, n.Step()
	switch s.do {
	case doDrain:
		limit = 20
	case doReconcile:
		once = func(ctx context.Context) (int, error) { return st.reconcile(ctx, n) }
	}

	st.w.Go(n.Process(), 0, func() {
		total, linesBefore := 0, len(st.lines)
		for range limit {
			done, err := once(background)
			st.recordErr(err)
			if total += done; done == 0 {
				break
			}
		}
		if total == 0 && len(st.lines) == linesBefore {
			st.addLine(n.Name, s.tag, "nothing", "finds nothing to do")
		}
	})
}
