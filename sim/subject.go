package sim

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Subject is an HTTP service to test with [ExploreHandler].
type Subject struct {
	// Handler builds the handler for one process, and is called again after each crash. State that
	// must survive a crash belongs in env.DB or outside this function. The handler must not start
	// goroutines, and must use env.Clock for all timing.
	Handler func(env Env) (http.Handler, error)

	// Request returns the HTTP request for intent n, the nth distinct user action, counted from 0.
	// ExploreHandler adds an idempotency key if the request has none, and retries until it gets a
	// final response, which is anything but 202, 409, 429 or 5xx.
	Request func(n int) Message

	// Check verifies the service's invariants after every response and at the end. done lists the
	// numbers of the requests that have received a final 2xx or 3xx. It should detect duplicated
	// effects as well as missing ones.
	Check func(done []int) error

	// Intents is the number of distinct requests to send, not counting retries. Defaults to 5.
	Intents int
}

// Env holds the simulated dependencies of one process of a [Subject].
type Env struct {
	// DB is a connection, with faults, to a database shared by all processes.
	DB    store.Transactor[store.DB]
	Clock clock.Clock
	Rand  rand.Source

	// Queue is a connection, with faults, to a broker shared by all processes.
	Queue queue.Queue

	// External runs do as a call to an external service, which the trace shows under name. The
	// simulator may reject or delay the call, lose its response, or crash the process. do must not
	// block.
	External func(ctx context.Context, name string, do func() error) error

	// Poll runs step repeatedly in the background of this process, waiting for interval between
	// calls. Use it to run each of retryproof.Client.Tasks, instead of calling Client.Run.
	Poll func(interval time.Duration, step func(context.Context) (int, error))
}

// subjectRun is one simulation of a [Subject], an HTTP service under test, on two processes.
type subjectRun struct {
	w       *World
	plan    Plan
	subject Subject
	process [2]*Process
	handler [2]http.Handler
	done    []int
	active  int   // number of requests that have no final response yet
	err     error // an error that aborts the simulation, such as a failed Subject.Handler

	attempts   int                  // requests served so far
	served     func(Message, Reply) // called with every request and its response
	unfinished func() int           // counts published events that no subscriber has handled yet
}

// headerAttempt is the request header that numbers each delivery of a request, including duplicates
// made by the network.
const headerAttempt = "X-Request-Id"

// ExploreHandler tests an HTTP service under random faults. It simulates the given number of seeds,
// starting at from, each with a new Subject from build, and returns the first violation, or nil.
// Violation.Rule is [ViolationInvariant] if Subject.Check failed, and [ViolationStuck] if a request
// had no final response 10 minutes after the faults stopped. The error reports an invalid Subject.
func ExploreHandler(from uint64, seeds int, build func() Subject) (*Violation, error) {
	if seeds < 1 {
		return nil, fmt.Errorf("sim: seeds is %d; it must be at least 1", seeds)
	}

	for seed := from; seed < from+uint64(seeds); seed++ {
		v, err := exploreSeed(seed, build())
		if v != nil || err != nil {
			return v, err
		}
	}
	return nil, nil
}

func exploreSeed(seed uint64, s Subject) (*Violation, error) {
	r, err := newSubjectRun(PlanOf(seed))
	if err != nil {
		return nil, err
	}
	defer r.w.Close()

	result, err := r.run(s)
	return result.Violation, err
}

func newSubjectRun(p Plan) (*subjectRun, error) {
	p.Regions, p.Log = nil, nil
	w, err := NewWorld(p.Options)
	if err != nil {
		return nil, err
	}

	w.audit.foreignEvents = true
	return &subjectRun{w: w, plan: p, served: func(Message, Reply) {}, unfinished: func() int { return 0 }}, nil
}

func (r *subjectRun) run(s Subject) (Result, error) {
	w, intents := r.w, cmp.Or(s.Intents, 5)
	r.subject, r.active = s, intents
	for n := range intents {
		r.startClient(n)
	}

	w.faulty = true
	r.runUntil(r.plan.FaultsFor)
	faultyCalls := w.calls
	w.heal()
	r.runUntil(w.now + 10*time.Minute)
	if r.err != nil {
		return Result{}, r.err
	}

	// Delayed duplicates and late commits can still do damage after the last response.
	if w.Violation() == nil {
		w.Run(w.now + w.chaos.MaxLate + w.chaos.MaxPause + w.chaos.MaxSlow)
	}
	r.check()
	if r.active > 0 {
		w.audit.violate(ViolationStuck, "%d requests still have no final response after the faults stopped", r.active)
	}
	if n := r.unfinished(); n > 0 {
		w.audit.violate(ViolationLostEvent, "%d published events were never handled by their subscriber", n)
	}
	return w.result(intents, faultyCalls), nil
}

// busy reports whether a client is still waiting for a final response, or the service under test
// has published an event that it has not handled yet.
func (r *subjectRun) busy() bool {
	return r.active > 0 || r.w.QueueStats().Depth > 0 || r.unfinished() > 0
}

// runUntil runs until the deadline, a failure or the end of all work.
func (r *subjectRun) runUntil(deadline time.Duration) {
	r.w.After(deadline-r.w.now, func() {}) // time only advances while a timer is pending

	for r.w.now < deadline && r.err == nil && r.w.Violation() == nil && r.busy() {
		if r.err = r.restartCrashed(); r.err == nil {
			r.w.Run(r.w.now + checkInterval)
		}
	}
}

func (r *subjectRun) check() {
	if err := r.subject.Check(r.done); err != nil {
		r.w.audit.violate(ViolationInvariant, "%v", err)
	}
}

// restartCrashed starts each of the Subject's processes that has crashed or has not started yet.
func (r *subjectRun) restartCrashed() (err error) {
	for i, p := range r.process {
		if p != nil && !p.dead {
			continue
		}

		r.process[i] = r.w.NewProcess(fmt.Sprintf("api-%d", i+1))
		r.w.skew(r.process[i])
		if r.handler[i], err = r.subject.Handler(r.w.env(r.process[i])); err != nil {
			return fmt.Errorf("sim: Subject.Handler: %w", err)
		}
	}
	return nil
}

func (w *World) env(p *Process) Env {
	db := w.Connect(p, w.home)
	return Env{
		DB:    db,
		Clock: p.Clock(),
		Rand:  w.rand,
		Queue: w.queueOf(&db.link),
		External: func(ctx context.Context, name string, do func() error) error {
			return db.link.do(ctx, "external", name, "", do)
		},
		Poll: func(interval time.Duration, step func(context.Context) (int, error)) {
			w.Go(p, 0, func() {
				for {
					w.sleep(max(interval, time.Millisecond))
					_, _ = step(background) // retried at the next interval
				}
			})
		},
	}
}

// startClient starts a client that sends the Subject's nth request and retries it until it gets a
// final response.
func (r *subjectRun) startClient(n int) {
	w := r.w
	client := w.NewProcess("client")
	w.Go(client, w.upTo(2*time.Second), func() {
		for {
			m := r.subject.Request(n)
			m.Key = cmp.Or(m.Key, fmt.Sprintf("intent-%d", n))

			if status := r.exchange(client, m); isFinal(status) {
				if status < 400 {
					r.done = append(r.done, n)
				}
				r.active--
				return
			}
			w.sleep(w.upTo(time.Second) + 50*time.Millisecond)
		}
	})
}

func isFinal(status int) bool {
	switch status {
	case 0, http.StatusAccepted, http.StatusConflict, http.StatusTooManyRequests:
		return false
	}
	return status < 500
}

// serve passes one copy of the HTTP request m to the handler h of process p, and records the
// request and its response in the trace.
func (r *subjectRun) serve(p *Process, h http.Handler, m Message) (Reply, error) {
	r.attempts++
	header := http.Header{headerAttempt: {strconv.Itoa(r.attempts)}}
	maps.Copy(header, m.Header)
	m.Header = header

	r.w.record(p.Name, OpHTTP+m.Label, OutcomeArrived, "")
	reply, err := m.serveWith(h)
	if err == nil {
		r.w.record(p.Name, OpHTTP+m.Label, strconv.Itoa(reply.Status), "")
		r.served(m, reply)
	}
	return reply, err
}

// exchange sends the HTTP request m once over the faulty network. It returns the response's status,
// or 0 after a timeout.
func (r *subjectRun) exchange(client *Process, m Message) (status int) {
	w := r.w
	var response future
	deliver := func(after time.Duration, duplicate bool) {
		i := w.rand.IntN(len(r.process))
		p, h := r.process[i], r.handler[i]
		if p.dead || w.chance(w.chaos.Reject) {
			return
		}

		w.Go(p, after, func() {
			reply, err := r.serve(p, h, m)
			if err != nil {
				r.err = err
				return
			}

			r.check()
			if !duplicate && !w.chance(w.chaos.Lose) {
				w.After(20*time.Millisecond, func() {
					status = reply.Status
					response.resolve()
				})
			}
		})
	}

	deliver(w.upTo(50*time.Millisecond), false)
	if w.duplicated() {
		deliver(w.extent(3*time.Second), true)
	}
	response.await(background, client, 10*time.Second)
	return status
}
