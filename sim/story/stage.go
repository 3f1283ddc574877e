package story

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/sim"
	"github.com/retryproof/retryproof/store/memory"
)

// The story's people and things.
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

func scopeOf(k retryproof.Key) retryproof.Scope {
	return retryproof.Scope{Endpoint: "payments", Caller: buyer, Key: k}
}

// keyName is what the story calls a key.
func keyName(k retryproof.Key) string {
	if k == keyK2 {
		return "K2"
	}
	return "K1"
}

var background = context.Background()

// stage is a scenario while it is played.
type stage struct {
	p       Params
	s       scenario
	setting setting
	w       *sim.World
	store   *memory.Store
	copies  []payments.Stores // by Region
	names   *names
	lines   []Line
	// tags say which step a process is in, by its name.
	tags    map[string]string
	tasks   map[any]string    // and which a task belongs to
	owners  map[string]string // owner token → request
	from    map[string]string // request → what answered it
	answers []Answer
	credits []Credit
	moves   map[retryproof.ID][]Move
	ids     []retryproof.ID // payments in the order of their rows
	snaps   map[string]*Snapshot
	changes []change // of the ledger, for the stream
	hooks   []Webhook
	sends   []Send
	// ways are the rows of six-ways, best this design's own result.
	ways    []Way
	best    *Result
	heard   string
	claimed map[retryproof.Key]bool // keys that had a record before
	refunds []retryproof.ID         // in the order of their rows
	ends    []End
	// halfway is the owner whose claim was told before its row was written.
	halfway string
	// spoiled: the next card is declined.
	spoiled bool
	// declined counts what the processor declined.
	declined int
	totals   []*totals
	near     map[string]*near // what Regions remember, by their names
	// counter numbers the actions of the device.
	counter *sequence.Counter
	// collected is how much of the trace has become lines.
	collected int
	trouble   error
}

// play runs the scenario.
func (s scenario) play(p Params) (Result, error) {
	st := &stage{p: p, s: s, store: memory.NewFrom(sim.SameLedger{}), names: &names{}, tags: map[string]string{}, tasks: map[any]string{}, owners: map[string]string{},
		from: map[string]string{}, moves: map[retryproof.ID][]Move{}, answers: []Answer{}, credits: []Credit{},
		snaps: map[string]*Snapshot{}, hooks: []Webhook{}, sends: []Send{}, heard: "nothing", claimed: map[retryproof.Key]bool{}, near: map[string]*near{}}
	if s.world != nil {
		st.setting = s.world(p)
	}
	st.names.ledger = st.store.ID().Name("")
	if st.setting.twoKeys {
		st.names.second = true
		for _, k := range []retryproof.Key{keyK1, keyK2} {
			st.names.payment(string(retryproof.DeriveScoped("pay", scopeOf(k))))
		}
	}
	if err := st.build(); err != nil {
		return Result{}, err
	}
	defer st.w.Close()
	if s.program != nil {
		s.program(st)
	} else {
		st.perform(s.steps(p))
	}
	if st.setting.log != nil {
		st.readLog()
	}
	if st.setting.regions != nil {
		st.copiesHold()
	}
	r := st.result()
	return r, st.trouble
}

// build makes the world and boots its processes.
func (st *stage) build() error {
	p := st.p
	q := st.setting.queue
	q.Features = p.queueFeatures(st.setting.perGroup)
	c := st.setting.config
	c.Deadline, c.Margin, c.ResponseTTL, c.PSPWindow = p.Deadline, p.Margin, p.KeyWindow, p.KeyMemory
	c.RelayLease = p.RelayLease
	stores := payments.In(st.store)
	// Notes are taken of what a twin's stores do, and of what gets through a twin to the world.
	twins := slices.Concat([]sim.Mutant{{Deps: st.noting}}, st.setting.twins, []sim.Mutant{{Stores: st.record}})
	w, err := sim.NewWorld(sim.Options{Seed: uint64(p.Seed), Config: c, Queue: q, Log: st.setting.log, KeyMemory: p.KeyMemory, Stores: &stores, Regions: st.setting.regions, NoWebhooks: st.setting.regions != nil, KeepTrace: true,
		Latency: map[string]time.Duration{"net": p.Network, "psp": p.PSPLatency}, Mutants: twins})
	if err != nil {
		return err
	}
	st.w = w
	w.Calm()
	if err := st.webhooks(); err != nil {
		return err
	}
	if st.s.program != nil {
		return nil
	}
	if err := w.Boot(0, false, "api-1", "api-2", "resolver", "relay", "w1", "w2"); err != nil {
		return err
	}
	if st.setting.sheds {
		st.note(errors.Join(st.gate(w.Node("api-1")), st.gate(w.Node("api-2"))))
	}
	api := w.Node("api-1")
	w.Go(api.Process(), 0, func() { st.note(api.System.OpenMerchant(background, merchant, currency, p.Opening)) })
	return st.openRegion2()
}

// webhooks lets the processor's message about a charge come late, as the story
// wants it; in W it comes twice. The second try leaves when the first was
// answered.
func (st *stage) webhooks() error {
	p := st.p
	late := p.WebhookAt - p.Network - (p.Network + p.PSPLatency)
	faults := []emulator.Fault{{Operation: emulator.OperationCharge, Do: emulator.WebhookLate, Always: true, By: max(late, time.Microsecond)},
		{Operation: emulator.OperationRefund, Do: emulator.WebhookNever, Always: true}}
	if again := p.WebhookAgainAt - p.WebhookAt - 2*p.Network; st.s.id == "W" {
		faults = append(faults, emulator.Fault{Operation: emulator.OperationCharge, Do: emulator.WebhookTwice, By: max(again, 0)})
	}
	return st.w.Core().AddFaults(faults...)
}

// note keeps the first error that makes the story meaningless.
func (st *stage) note(err error) { st.trouble = cmp.Or(st.trouble, err) }

// perform plays the steps in the order of their times.
func (st *stage) perform(steps []step) {
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	for _, s := range steps {
		st.moment(s.at, func() { st.begin(s) })
	}
	// What the last step began ends before the processor's next webhook.
	st.until(steps[len(steps)-1].at + 4*st.p.PSPLatency + 4*st.p.Network + time.Second)
}

// moment runs something at a moment of the story.
func (st *stage) moment(t time.Duration, run func()) {
	st.until(t)
	st.w.After(t-st.w.Now(), run)
	st.until(t)
}

func (st *stage) now() Seconds { return Seconds(st.w.Now()) }

// end writes down what stands at the end of something.
func (st *stage) end(of, is string) { st.ends = append(st.ends, End{of, is}) }

// until plays everything that is due up to a time.
func (st *stage) until(t time.Duration) {
	st.w.Run(t)
	st.collect()
}

// begin starts one step.
func (st *stage) begin(s step) {
	switch s.do {
	case doSnap:
		st.snaps[s.tag] = st.snapshot(s.shown)
		return
	case doRun:
		s.run(st)
		return
	}
	n := st.w.Node(s.who)
	if s.sends() {
		st.w.Script(s.faults...)
		st.send(s, n)
		return
	}
	st.w.Unscript(s.who) // what an earlier step did not meet
	st.w.Script(s.faults...)
	if n.Process().Dead() {
		st.w.Reboot(n)
		what := "starts again"
		if st.setting.log != nil {
			what += ": its producer has a new session"
		}
		st.say(n.Name, s.tag, "boot", what)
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
		total, said := 0, len(st.lines)
		for range limit {
			done, err := once(background)
			st.note(err)
			if total += done; done == 0 {
				break
			}
		}
		if total == 0 && len(st.lines) == said {
			st.say(n.Name, s.tag, "nothing", "finds nothing to do")
		}
	})
}

// snapshot writes down what everybody holds now.
func (st *stage) snapshot(shown time.Duration) *Snapshot {
	out := &Snapshot{At: Seconds(shown), Ledger: "no row", Credits: len(st.credits), Balances: st.balances(), Queue: st.queue(),
		Notifications: st.notifications(), PhoneKnows: st.heard, Intent: "none", KeyRecord: st.keyRecord(), Sends: slices.Clone(st.sends)}
	for _, c := range st.charges() {
		out.Charges++
		out.ChargedTotal += c.Amount
		out.PSPRequests += c.Requests
	}
	stores := st.stores()
	if len(st.ids) > 0 {
		out.Ledger = listOf(st.payments(), func(p Payment) string { return p.State })
		if i, err := stores.Notify.Get(background, notify.Key{EventID: st.ids[0].Sub("SUCCEEDED"), Channel: "push"}); err == nil && i != nil {
			out.Intent = string(i.State)
		}
	}
	a, err := stores.Ledger.Audit(background)
	st.note(err)
	out.OutboxRows = a.OutboxWaiting
	return out
}

// look reads K1's record and a payment's guard, now.
func (st *stage) look(id retryproof.ID) effect.Seen {
	seen, err := st.stores().Effects.Get(background, effect.GetParams{Scope: scopeK1, GuardID: id, Now: sim.Epoch.Add(st.w.Now())})
	st.note(err)
	return seen
}

// keyRecord reads K1's record as a reader would, now.
func (st *stage) keyRecord() KeyRecord {
	if st.setting.keysDown {
		return KeyRecord{State: "unreachable"}
	}
	c := st.look(retryproof.DeriveScoped("pay", scopeK1)).Key
	if c == nil {
		return KeyRecord{State: "absent"}
	}
	if c.State == effect.ClaimVoid {
		return KeyRecord{State: string(c.State), ExpiresAt: at(c.ExpiresAt)}
	}
	k := KeyRecord{State: string(c.State), Owner: st.owners[c.Owner]}
	if c.State == effect.InProgress {
		k.Until = at(c.Until)
		return k
	}
	k.ExpiresAt, k.Holds = at(c.ExpiresAt), "pointer"
	if c.Response != nil {
		k.Holds = "final answer"
	}
	return k
}

func (st *stage) balances() map[string]int64 {
	b, err := st.stores().Ledger.Balance(background, payments.MerchantAccount(merchant), currency)
	st.note(err)
	return map[string]int64{merchant: b}
}

func (st *stage) notifications() Notifications {
	t := st.w.Phones().Totals()
	return Notifications{Shown: t.Shown, Alerts: t.Alerts}
}

func (st *stage) queue() Queue {
	q := st.w.QueueStats()
	return Queue{Sends: q.Sent + q.Dropped, Stored: q.Sent, Dropped: q.Dropped, Delivered: q.Delivered, Waiting: q.Depth}
}

// charges reads the processor's own book.
func (st *stage) charges() []Charge {
	out := []Charge{}
	for _, c := range st.w.Core().Charges() {
		out = append(out, Charge{ID: st.names.charge(c.ID), Key: st.names.show(c.Key), At: at(c.At), Amount: c.Amount, Requests: c.Requests})
	}
	return out
}

// result gathers what came out.
func (st *stage) result() Result {
	if st.best != nil {
		r := *st.best
		r.ID, r.Title, r.Moral, r.Ways, r.lines, r.Events, r.Snapshots = st.s.id, st.s.title, st.s.moral, st.ways, nil, []Event{}, map[string]*Snapshot{}
		return r
	}
	r := Result{ID: st.s.id, Title: st.s.title, Moral: st.s.moral, Charges: st.charges(), Credits: st.credits, Balances: st.balances(),
		Notifications: st.notifications(), Answers: st.answers, Queue: st.queue(), Snapshots: st.snaps, params: st.p,
		Hash: st.w.Trace().Hash(), Payments: st.payments(), Screen: []Shown{}, Fenced: st.w.Counts().Fenced, Webhooks: st.hooks, Sends: st.sends,
		Refunds: st.refundRows(), Ends: st.ends, Harm: "none"}
	slices.SortStableFunc(r.Answers, func(a, b Answer) int { return cmp.Compare(a.At, b.At) })
	for _, c := range r.Charges {
		r.ChargedTotal += c.Amount
	}
	if h := st.w.Harm(); h != nil {
		r.Harm = h.Rule
	}
	for _, n := range st.w.Phones().Screen(buyer) {
		r.Screen = append(r.Screen, Shown{ReplaceID: st.names.show(n.ReplaceID), Body: n.Body})
	}
	if n := len(st.totals); n > 0 {
		r.Sink = st.totals[n-1].sink
	}
	st.narrate(&r)
	r.IDs = st.names.list()
	return r
}

// payments reads the rows of the ledger.
func (st *stage) payments() []Payment {
	return each(st.ids, func(id retryproof.ID) Payment {
		p, err := st.stores().Ledger.Payment(background, id, payments.AnyCaller)
		st.note(err)
		return Payment{ID: st.names.show(string(id)), State: string(p.State), Moves: st.moves[id]}
	})
}
