package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/payments/sim/replicas"
	"github.com/retryproof/retryproof/payments/sim/topic"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Options configures a [World]. The zero value has no faults and no latency.
type Options struct {
	// Seed determines every random choice.
	Seed uint64
	// Config configures the payment service.
	Config payments.Config

	// Serve makes each API node call App.Run, as the serve command does. When faults stop, Run shuts
	// down and the other nodes take over. By default, those run single turns of the tasks throughout.
	Serve bool
	// SkipPending hides PENDING operations from recovery, so that only a retry can finish them.
	SkipPending bool

	// Latency is the one-way latency by kind of call: "store", "queue", "push", "psp", and "net"
	// for the client's network.
	Latency map[string]time.Duration
	// Jitter is the largest random addition to each latency. If it is set, every call yields to the
	// scheduler, so other tasks can run between any two calls.
	Jitter time.Duration
	// MaxIdle is the longest time between polls of an idle node while faults are being injected.
	// Afterwards, polls are about ten times as far apart. Defaults to 1 minute.
	MaxIdle time.Duration

	// Chaos sets the probabilities of random faults.
	Chaos Chaos
	// Inject adds one fault, such as a crash, at the nth call that the simulated processes make to a
	// database, queue or provider.
	Inject Injection
	// Suppress lists random faults to skip, by the numbers that Result.Hits reported for them in an
	// earlier run. [Shrink] uses it to find the faults that a failure depends on.
	Suppress map[uint64]bool
	// Mutants lists the deliberate defects to apply. Each disables one safeguard of the payment
	// service. With any mutant, the service also runs without its guard of one live payment per order.
	Mutants []Mutant

	// DB is the payment service's database. Defaults to a new in-memory store.
	DB store.DB
	// Queue configures the in-memory queue.
	Queue queuememory.Config
	// Log, if set, puts a Kafka-like log in front of the queue.
	Log *Log
	// Totals adds faults specific to the job that computes merchants' daily totals.
	Totals Totals
	// Regions, if set, adds a second Region. It overrides DB and cannot be combined with Log.
	Regions *Regions
	// Restore, if set, restores the database from a backup. It needs ListRecords and a single Region.
	Restore Restore

	// KeyRetention is how long the processor keeps idempotency keys. Defaults to 24 h.
	KeyRetention time.Duration
	// Partition is a period in which the payment processor executes requests but its responses are
	// lost.
	Partition Partition
	// NoWebhooks disables the processor's webhooks.
	NoWebhooks bool
	// ListRecords lets the service list the payment processor's charges and refunds, as
	// "retryproof-payments serve" does. The service then attaches an encrypted copy of each request
	// to its call to the processor, for use after a database restore. It also checks the processor
	// before it voids (blocks) an unused idempotency key.
	ListRecords bool

	// KeepTrace keeps the trace's events in addition to its hash.
	KeepTrace bool
	// Observe, if set, is called after each committed update and each read by key on a [DB], even if
	// the caller never receives the response.
	Observe func(StoreCall)
}

// World is one simulation: the service's processes and the external systems that they call.
type World struct {
	*Scheduler
	options Options
	trace   Trace
	counts  Counts
	audit   *auditor

	// The state of fault injection.
	chaos       Chaos
	faulty      bool // random faults are enabled
	healed      bool // fault injection has ended: restarts are fast and new processes have no clock skew
	healedAt    time.Duration
	calls       int
	chargeCalls int
	decisions   uint64          // number of random choices so far of whether to inject a fault
	hits        []uint64        // sequence numbers of the random decisions that injected a fault
	script      []ScriptedFault // faults passed to World.Script and not yet injected
	losing      map[string]int  // number of payment processor responses still to drop, by call name
	locks       []rowLock
	filters     []RowFilter // alter database reads and writes to implement Options.Mutants

	// The payment service's nodes and their pending work.
	nodes       []*Node
	backlog     backlog
	seenChanges []store.Row // ledger changes that the daily totals job has read
	hasOperator bool

	// The simulated databases and queues.
	home       store.DB // the current primary database, without fault injection
	homeFailed bool
	sites      []*site // each Region's database and queue
	replicas   *replicas.Database
	log        *topic.Topic       // the Kafka-like log; nil unless Options.Log is set
	read       [logPartitions]int // next offset to read in each partition of the log

	// The emulated payment processor (core) and push provider (phones), and the simulated processes
	// that are not part of the payment service. Those processes never crash, and of their clocks only
	// the load balancer's can be skewed.
	core                         *emulator.Core
	stripe                       *stripe.Client // the production adapter, calling core
	phones                       *pushemulator.Emulator
	processor, outside, balancer *Process
	pumping                      bool // a simulated goroutine is delivering the processor's webhooks

	// Changes that start at the payment processor: 3-D Secure challenges, disputes and refunds made
	// in its dashboard.
	adjust    float64 // probability that a charge is disputed, or refunded at the processor
	adjusted  bool    // a charge may have been disputed, refunded or reversed at the processor
	outsiders int     // number of goroutines simulating a 3-D Secure challenge, dispute or refund
}

// Node is an instance of the payment service that performs one role. It persists across restarts.
type Node struct {
	// Role is "api", "resolver", "relay", "worker", "notifier" or "totals".
	Role string
	Name string
	// System is the payment service instance in the node's current process.
	System *app.App
	// Handler serves the payment API. It is nil unless Role is "api". Callers may replace it, for
	// example to add middleware; a restart resets it.
	Handler http.Handler

	region int
	p      *Process
	loops  bool // the node runs its background loop itself, without calls to Step
	starts int
	stop   context.CancelFunc // shuts App.Run down; nil unless that is in progress

	// idle is the simulated goroutine of the background loop while it waits for work. It polls again
	// when work is due, but no earlier than notBefore and no later than notAfter. lag is a random
	// delay added to the resulting time.
	idle                     *task
	notBefore, notAfter, lag time.Duration
}

// Process returns the node's current process.
func (n *Node) Process() *Process { return n.p }

// NewWorld returns a world without nodes. The caller must close it.
func NewWorld(o Options) (*World, error) {
	if o.Regions != nil && o.Log != nil {
		return nil, errors.New("sim: Options.Regions and Options.Log cannot be combined; set only one")
	}

	w := &World{
		Scheduler: newScheduler(o.Seed),
		options:   o,
		chaos:     o.Chaos,
		losing:    map[string]int{},
		backlog:   newBacklog(),
	}
	w.audit = newAuditor(w)
	w.outside = w.NewProcess("outside")
	w.processor = w.NewProcess(ProcessorName)
	w.balancer = w.NewProcess("lb")
	w.skew(w.balancer)

	if o.SkipPending {
		w.filters = append(w.filters, RowFilter{List: hidePending})
	}
	for _, m := range o.Mutants {
		if m.Rows != nil {
			w.filters = append(w.filters, m.Rows(w.outside.clockNow))
		}
	}
	if o.Log != nil {
		w.log, o.Queue = topic.New(logPartitions, logTimeout), withoutDedup(o.Queue)
	}
	err := w.createSites(o)
	if err != nil {
		return nil, err
	}

	// Create the key that encrypts the service's copies of requests now, outside the trace. Otherwise
	// the service would create it on first use, and the trace would depend on whether an earlier run
	// had left a key in the database.
	if o.ListRecords && o.Regions == nil {
		if err := repair.Initialize(background, w.home, Epoch); err != nil {
			return nil, err
		}
	}

	w.core, err = emulator.New(background, emulator.Config{
		Clock:        w.processor.Clock(),
		KeyRetention: o.KeyRetention,
		Deliverer:    deliverer{w},
	})
	if err != nil {
		return nil, err
	}
	w.stripe = w.core.Client()
	w.phones, err = pushemulator.New(background, pushemulator.Config{Clock: w.outside.Clock()})
	return w, err
}

// FixedRand is a constant rand.Source. It gives every simulated database the same installation ID,
// the normally random ID that identifies a database.
type FixedRand struct{}

// Uint64 implements rand.Source: it always returns 1.
func (FixedRand) Uint64() uint64 { return 1 }

var (
	silent     = slog.New(slog.DiscardHandler)
	currencies = psp.CommonCurrencies()
)

// incarnate builds the simulated dependencies of a new process p. Its authenticator accepts any
// non-empty bearer token as the caller's name.
func (w *World) incarnate(p *Process) *Incarnation {
	conn := w.Connect(p, w.home)
	conn.audit = w.audit.committed

	x := &conn.link
	deps := &payments.Deps{
		DB:         conn,
		Queue:      w.queueOf(x),
		PSP:        faultyPSP{x, w.stripe},
		Push:       faultyPush{x, w.phones},
		Clock:      scriptedClock{p.Clock(), x},
		Rand:       w.rand,
		Currencies: currencies,
		Logger:     silent,
		Metrics:    &metrics{w},
	}
	if w.options.ListRecords {
		deps.Lister = faultyLister{x, w.stripe}
	}
	for _, filter := range w.filters {
		deps.DB = filter.Wrap(deps.DB)
	}
	api := httpapi.Config{
		Authenticate: func(token string) (string, bool) { return token, token != "" },
		Operator:     operatorOf,
		BuyerRefunds: 365 * 24 * time.Hour, // simulated buyers request their own refunds
	}
	return &Incarnation{Deps: deps, API: api, link: x, conn: conn}
}

// roleOf derives a node's role from its name.
func roleOf(name string) string {
	for _, role := range []string{"api", "resolver", "relay", "notifier", "totals"} {
		if strings.HasPrefix(name, role) {
			return role
		}
	}
	return "worker"
}

// Boot starts nodes in a Region, numbered from 0. Each name starts with the node's role, or with
// "w" for a worker: "api-1", "w2". If loops is true, the nodes run their background loops;
// otherwise the caller drives them with [Node.Step].
func (w *World) Boot(region int, loops bool, names ...string) error {
	for _, name := range names {
		n := &Node{Role: roleOf(name), Name: name, region: region, loops: loops}
		w.nodes = append(w.nodes, n)
		if err := w.startProcess(n); err != nil {
			return fmt.Errorf("sim: %s: %w", name, err)
		}
	}
	return nil
}

// Reboot kills the node's process, if it is running, and starts a new one.
func (w *World) Reboot(n *Node) {
	n.p.Kill()
	must(w.startProcess(n)) // the same configuration worked before
}

// must panics on an error that can only be a bug in the simulator.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// startProcess starts a new process for the node.
func (w *World) startProcess(n *Node) (err error) {
	n.p, n.idle, n.stop = w.NewProcess(n.Name), nil, nil
	n.p.region = n.region
	n.starts++
	w.skew(n.p)

	in := w.incarnate(n.p)
	config := app.Config{Config: w.options.Config}
	switch n.Role {
	case "api":
		if in.API.Arrived, err = w.Arrivals(n.p); err != nil {
			return err
		}
		if r := w.options.Regions; r != nil && r.Route {
			in.API.Regions = w.routing(n)
		}
	case "totals":
		w.configureTotals(n, in.Deps, &config)
	}

	// The guard of one live payment per order would hide a second charge that a mutant causes.
	in.SkipOrderGuard = func(retrytype.ID) bool { return len(w.options.Mutants) > 0 }
	for _, m := range w.options.Mutants {
		if m.Deps != nil {
			m.Deps(in)
		}
		if m.Config != nil {
			m.Config(&config.Config)
		}
	}
	config.API = in.API
	if n.System, err = app.New(*in.Deps, config); err != nil {
		return err
	}
	w.record(n.Name, OpBoot, OutcomeOK, "")

	if n.Role != "api" {
		if n.loops && !w.serving() {
			w.startLoop(n)
		}
		return nil
	}

	if w.serving() {
		w.startServing(n)
	}
	n.Handler = withConsole(n.System)
	if in.middleware != nil {
		n.Handler = in.middleware(n.Handler)
	}
	return nil
}

// skew gives a process's clock a random offset and drift.
func (w *World) skew(p *Process) {
	if w.chaos.Skew > 0 && !w.healed {
		p.offset = w.upTo(2*w.chaos.Skew) - w.chaos.Skew
		p.drift = (2*w.rand.Float64() - 1) * w.chaos.Drift
	}
}

// restart schedules a reboot of the node whose process crashed.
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
		return // manually driven nodes are also rebooted manually
	}
	if n.Role == "totals" {
		delay += w.options.Totals.Downtime
	}

	w.After(delay, func() {
		if !w.sites[n.region].failed && n.p.dead {
			w.Reboot(n)
		}
	})
}

// Node returns the named node, or nil.
func (w *World) Node(name string) *Node {
	for _, n := range w.nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Trace returns the trace so far.
func (w *World) Trace() *Trace { return &w.trace }

// Counts returns how often each fault and recovery path has occurred so far.
func (w *World) Counts() Counts { return w.counts }
