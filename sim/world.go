package sim

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim/copies"
	"github.com/retryproof/retryproof/sim/topic"
	"github.com/retryproof/retryproof/store"
)

// Options make a world.
type Options struct {
	// Seed decides everything that is left open.
	Seed uint64
	// Config is the system's configuration. Defaults to payments' defaults.
	Config payments.Config
	// Latency is how long one way to a kind of seam takes: "store", "queue",
	// "push", "psp", "net" (phone to load balancer). Defaults to 0.
	Latency map[string]time.Duration
	// Jitter is added to every way, up to it, and gives the baton away at every
	// call. Defaults to 0: calls without a latency take no time.
	Jitter time.Duration
	// Restless is how long a node rests at most while faults are on, although it knows
	// of nothing to do; ten times as long afterwards. Defaults to 1 minute.
	Restless time.Duration
	// Chaos is what goes wrong while faults are on. Defaults to nothing.
	Chaos Chaos
	// Inject is a fault at a numbered call. Defaults to none.
	Inject Injection
	// Suppress takes decisions back, by their numbers: see Shrink. Defaults to none.
	Suppress map[uint64]bool
	// Stores are the databases. Defaults to a new store in memory.
	Stores *payments.Stores
	// Queue sets the queue in memory. Defaults to its defaults.
	Queue queuememory.Config
	// Log puts a log in front of the queue. Defaults to none.
	Log *Log
	// Totals is what happens to the job of the totals. Defaults to nothing.
	Totals Totals
	// Regions puts a second Region beside the first, with a database of their own instead of
	// Stores and without a Log. Defaults to none.
	Regions *Regions
	// KeyMemory is how long the processor remembers a key. Defaults to 24 h.
	KeyMemory time.Duration
	// Silence is when nobody hears the processor. Defaults to never.
	Silence Silence
	// NoWebhooks keeps the processor silent. Defaults to false.
	NoWebhooks bool
	// Mutants replace rules by what somebody without them would do. Defaults to none.
	Mutants []Mutant
	// KeepTrace keeps every event, for people. Defaults to false: only the hash.
	KeepTrace bool
}

// World is everything: the processes of the system, and what lies outside.
type World struct {
	*Scheduler
	options Options
	trace   Trace
	chaos   Chaos
	// faulty says that faults are on.
	faulty bool
	calls  int
	// decisions counts the questions whether something goes wrong; hits are those
	// that were answered yes.
	decisions uint64
	hits      []uint64
	counts    Counts
	audit     *auditor

	// stores is the ledger that the auditor reads: that of the home Region.
	stores payments.Stores
	places []*place
	copies *copies.Database
	// homeFailed says that the second Region is everybody's home.
	homeFailed bool
	// log is nil without Options.Log; read are its readers' next offsets.
	log    *topic.Topic
	read   [logPartitions]int
	core   *emulator.Core
	phones *pushemulator.Emulator
	// outside never dies: the processor, the push provider, the network. Nor does the
	// load balancer, whose clock may be off.
	processor, outside, balancer *Process
	nodes                        []*Node
	pumping                      bool
	// given are the changes that the totals' job was given, naive its database when a twin stands before it;
	// countUntil is until when it may have something to do.
	given      []store.Row
	naive      store.DB
	countUntil time.Duration
	// rows is what is in the outbox; margin is the system's.
	rows rows
	// notices are the notifications that are not sent yet.
	notices []notice
	margin  time.Duration
	// locked counts the late transactions that hold an effect's record.
	locked map[string]int
	// losing are the numbers of replies of the processor that a story loses.
	losing map[string]int
	// script are the faults of a story that did not happen yet.
	script []ScriptedFault
	// healed says that restarts come at once and clocks are right.
	healed   bool
	healedAt time.Duration
	// operated says that there is an operator.
	operated bool
}

// Node is one role of the system and its present life.
type Node struct {
	// Role is "api", "resolver", "relay", "worker", "notifier" or "totals".
	Role   string
	Name   string
	region int
	p      *Process
	System *payments.System
	// Handler serves the API; a story may put something in front of it.
	Handler http.Handler
	// resting is its loop's task while it rests: not before notBefore, until restless
	// at the latest, and lag after something is due.
	resting                  *task
	notBefore, restless, lag time.Duration
	// loops says that its loops run by themselves; lives counts them.
	loops bool
	lives int
}

// Process is the node's present life.
func (n *Node) Process() *Process { return n.p }

// NewWorld makes a world without nodes.
func NewWorld(o Options) (*World, error) {
	w := &World{Scheduler: NewScheduler(o.Seed), options: o, chaos: o.Chaos, losing: map[string]int{}, locked: map[string]int{}, margin: cmp.Or(o.Config.Margin, time.Second)}
	w.trace.hash = fnvOffset
	w.audit = newAuditor(w)
	w.outside = w.NewProcess("outside")
	w.processor = w.NewProcess("psp")
	w.balancer = w.NewProcess("lb")
	w.skew(w.balancer)
	if o.Log != nil {
		w.log, o.Queue = topic.New(logPartitions, logTimeout), unfiltered(o.Queue)
	}
	var err error
	if err = w.found(o); err != nil {
		return nil, err
	}
	w.core, err = emulator.New(background, emulator.Config{Clock: w.processor.Clock(), KeyRetention: o.KeyMemory, Deliverer: deliverer{w}})
	if err != nil {
		return nil, err
	}
	w.phones, err = pushemulator.New(background, pushemulator.Config{Clock: w.outside.Clock()})
	return w, err
}

// SameLedger gives the ledger of every world one id.
type SameLedger struct{}

// Uint64 implements entropy.Source.
func (SameLedger) Uint64() uint64 { return 1 }

var silent = slog.New(slog.DiscardHandler)

// deps is what a process is handed: the world, through its seam. A token is its caller's name.
func (w *World) deps(p *Process) payments.Deps {
	x := &seam{w, p}
	return payments.Deps{
		Store: x.stores(w.stores), Queue: w.queueOf(x), PSP: pspSeam{x, emulator.Direct{Core: w.core}}, Push: pushSeam{x, w.phones},
		Authenticate: func(token string) (string, bool) { return token, token != "" }, Operator: operatorOf,
		Clock: scriptedClock{p.Clock(), x}, Rand: w.rand, Log: silent, Metrics: &metrics{w},
	}
}

// Boot starts new nodes in a Region, counted from 0. A name begins with its node's role,
// or with "w" for a worker: "api-1", "w2". With loops, their roles' loops run by themselves.
func (w *World) Boot(region int, loops bool, names ...string) error {
	for _, name := range names {
		n := &Node{Role: "worker", Name: name, region: region, loops: loops}
		for _, role := range []string{"api", "resolver", "relay", "notifier", "totals"} {
			if strings.HasPrefix(name, role) {
				n.Role = role
			}
		}
		w.nodes = append(w.nodes, n)
		if err := w.live(n); err != nil {
			return fmt.Errorf("sim: %s: %w", name, err)
		}
	}
	return nil
}

// Reboot ends a node's life, if it still has one, and starts the next.
func (w *World) Reboot(n *Node) {
	n.p.Kill()
	must(w.live(n)) // the same configuration worked before
}

// must panics at what can only be a mistake of the simulator's own.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// live starts a life of the node.
func (w *World) live(n *Node) error {
	n.p, n.resting = w.NewProcess(n.Name), nil
	n.p.region = n.region
	n.lives++
	w.skew(n.p)
	x := &seam{w, n.p}
	deps := w.deps(n.p)
	var err error
	if n.Role == "api" {
		if deps.Arrived, err = w.Arrivals(n.p); err != nil {
			return err
		}
	}
	config := w.options.Config
	if n.Role == "totals" {
		deps.Store.Totals = w.totalsOf(x, deps.Store.Totals)
		w.uncounted()
		if w.options.Totals.Zones {
			zone := zones[n.lives%2]
			config.TimeZone = func(string) *time.Location { return zone }
		}
	}
	config.BuyerRefunds = 365 * 24 * time.Hour // the buyers of the worlds take payments back alone
	for _, t := range w.options.Mutants {
		if t.Deps != nil {
			t.Deps(&Life{&deps, x})
		}
		if t.Config != nil {
			t.Config(&config)
		}
	}
	if n.System, err = payments.New(deps, config); err != nil {
		return err
	}
	n.Handler = n.System.Handler()
	if r := w.options.Regions; r != nil && r.Route && n.Role == "api" && !n.p.alone {
		if n.Handler, err = w.route(n, deps); err != nil {
			return err
		}
	}
	w.note(n.Name, "boot", "ok", "")
	if n.loops && n.Role != "api" {
		w.startLoop(n)
	}
	return nil
}

// skew sets a process's clock wrong, as far as the chaos goes.
func (w *World) skew(p *Process) {
	if w.chaos.Skew > 0 && !w.healed {
		p.offset = w.upTo(2*w.chaos.Skew) - w.chaos.Skew
		p.drift = (2*w.rand.Float64() - 1) * w.chaos.Drift
	}
}

// restart boots the next life of a process's node, some time after a crash.
func (w *World) restart(p *Process) {
	i := slices.IndexFunc(w.nodes, func(n *Node) bool { return n.p == p })
	if i < 0 {
		return
	}
	n := w.nodes[i]
	delay := 100 * time.Millisecond
	if !w.healed {
		delay += w.extent(5 * time.Second)
	}
	if !n.loops && n.Role != "api" {
		return // a story boots its nodes itself
	}
	if n.Role == "totals" {
		delay += w.options.Totals.Away
	}
	w.After(delay, func() {
		if !w.places[n.region].failed && n.p.dead {
			w.Reboot(n)
		}
	})
}

// Node returns a node by its name, nil when there is none.
func (w *World) Node(name string) *Node {
	for _, n := range w.nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Trace returns what happened.
func (w *World) Trace() *Trace { return &w.trace }

// Counts returns what the world met.
func (w *World) Counts() Counts { return w.counts }
