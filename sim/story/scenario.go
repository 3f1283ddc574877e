package story

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim"
)

// scenario defines one branch.
type scenario struct {
	// group is the heading under which the branch is listed.
	group, id, title, lesson string
	// defaults overrides parameter defaults for this branch. --set takes precedence.
	defaults func(*Params)
	// constraints are the conditions under which the expectations are valid.
	constraints func(Params) []constraint
	// world configures the simulated environment.
	world func(Params) environment
	// steps returns the timed actions to run against the payment service.
	steps func(Params) []step
	// program replaces steps in branches that do not run the payment service directly.
	program func(*stage)
	// numbers groups timeline lines into numbered events.
	numbers []eventRule
	// expect computes the expected outcome and compares the result with it.
	expect func(Params, *Result, *checks)
}

// constraint is a condition on the parameters. formula is shown if it does not hold.
type constraint struct {
	holds   bool
	formula string
}

// environment configures the infrastructure that a branch runs on.
type environment struct {
	queue memory.Config
	// log, if set, makes the relay publish to a Kafka-like log instead of the queue.
	log    *sim.Log
	config payments.Config
	// perGroup limits the queue's deduplication to one message group.
	perGroup bool
	// separateKeys moves key records to a second database, which all Regions share. keysDown does
	// the same with an unreachable database.
	separateKeys, keysDown bool
	// mutants disable safeguards.
	mutants []sim.Mutant
	// twoKeys allows the phone to abandon K1 and retry with a new key, K2.
	twoKeys bool
	// unstamped ignores the load balancer's arrival timestamp. sheds enables load shedding.
	unstamped, sheds bool
	// webhookTwice redelivers the charge webhook at webhook_again_at.
	webhookTwice bool
	// devices adds device sequence numbers to the phone's requests.
	devices bool
	// regions adds a second Region. multiWriter lets each Region write to its local replica.
	regions     *sim.Regions
	multiWriter bool
	// streamMutant names a safeguard to disable in a second stream job. transactionalSink
	// exposes only checkpointed totals. rewindSource replays all changes after a restart.
	streamMutant                    string
	transactionalSink, rewindSource bool
}

// action is the kind of a step.
type action int

const (
	doPay        action = iota // the phone sends a payment request
	doDuplicate                // the network delivers a duplicate of a request
	doGet                      // the phone reads the payment's status
	doVoid                     // the phone resolves its key, voiding it if unused
	doLastAction               // the phone looks up the device's last action
	doCancel                   // the phone cancels the payment
	doReconcile                // the ledger is reconciled with the provider's records
	doResolve                  // the resolver runs once
	doRelay                    // the relay publishes one batch
	doWork                     // a worker handles one message
	doDrain                    // a worker drains the queue
	doSnapshot                 // a snapshot is taken
	doRun                      // step.run is called
)

// step is one timed action of a scenario.
type step struct {
	at   time.Duration
	do   action
	node string
	// tag labels the step: "A1", "relay 1". shown is the time displayed for a snapshot.
	tag   string
	shown time.Duration
	// These apply to requests. lost drops the response, and held marks a request that is
	// delayed on the server.
	amount int64
	body   string
	lost   bool
	held   bool
	// key is the request's key. Defaults to K1.
	key retryproof.Key
	// queued is how long the request waits behind the load balancer.
	queued time.Duration
	// These follow a status check. ifUnused runs immediately if the key is unknown or void.
	// ifPending runs at its own time if the payment is still in progress.
	ifUnused, ifPending *step
	// run implements a doRun step.
	run func(*stage)
	// faults are injected into the step's calls.
	faults []sim.ScriptedFault
}

// eventRule assigns event number n to matching timeline lines. The first matching rule wins.
type eventRule struct {
	n int
	// An empty tag or ops matches every line. where overrides the event's actor.
	tag   string
	ops   []string
	where string
}

// scenarios returns all branches in display order.
func scenarios() []scenario {
	var all []scenario
	group := func(heading string, lists ...[]scenario) {
		for _, s := range slices.Concat(lists...) {
			s.group = heading
			all = append(all, s)
		}
	}
	group("Main line", mainBranches())
	group("Request branches", naiveBranches(), crashBranches(), crashAfterCallBranches(),
		pauseBranches(), storeBranches(), webhookBranches(), lateBranches(), formulaBranches(),
		deviceBranches(), mailBranches(), refundBranches())
	group("Queue, log and notification branches", queueBranches(), logBranches(),
		notificationBranches(), reminderBranches(), emailBranches())
	group("Stream branches", streamBranches())
	group("Region branches", failoverBranches(), doubleClaimBranches(), localWindowBranches())
	group("Design comparison", designBranches())
	group("Sagas", sagaBranches(), sagaFaultBranches())
	return all
}

// Branch describes one scenario.
type Branch struct {
	ID    string `json:"id"`
	Group string `json:"group"`
	Title string `json:"title"`
	// Why is the reason that [RunAll] skipped the branch, if it did.
	Why string `json:"why,omitempty"`
}

// List returns all branches in display order.
func List() []Branch {
	return mapSlice(scenarios(), func(s scenario) Branch {
		return Branch{ID: s.id, Group: s.group, Title: s.title}
	})
}

// Run runs one branch with the given "name=value" overrides. It returns a [*MisuseError] if
// the branch or an override is invalid, or if the parameters violate the branch's
// constraints. Failed expectations are reported in the result, not as an error.
func Run(id string, set ...string) (Result, error) {
	s, err := find(id)
	if err != nil {
		return Result{}, err
	}

	p, err := s.params(set)
	if err != nil {
		return Result{}, err
	}

	r, err := s.run(p)
	if err != nil {
		return Result{}, fmt.Errorf("story: %s: %w", id, err)
	}

	s.verify(p, &r)
	return r, nil
}

// RunAll runs every branch in display order. Branches whose constraints the overrides
// violate are skipped and returned in the second result.
func RunAll(set ...string) ([]Result, []Branch, error) {
	if err := new(Params).set(set...); err != nil {
		return nil, nil, err
	}
	var out []Result
	var left []Branch
	for _, s := range scenarios() {
		r, err := Run(s.id, set...)
		var misuse *MisuseError
		switch {
		case errors.As(err, &misuse):
			left = append(left, Branch{ID: s.id, Group: s.group, Title: s.title, Why: misuse.What})
		case err != nil:
			return nil, nil, err
		default:
			out = append(out, r)
		}
	}

	if len(out) == 0 {
		return nil, nil, misuse("no branch can run with these parameters: %s", left[0].Why)
	}
	return out, left, nil
}

func find(id string) (scenario, error) {
	var ids []string
	for _, s := range scenarios() {
		if s.id == id {
			return s, nil
		}
		ids = append(ids, s.id)
	}
	return scenario{}, misuse("unknown branch %q; valid branches: all, %s", id, strings.Join(ids, ", "))
}

// params applies the branch's defaults, then the overrides, and checks the constraints.
func (s scenario) params(set []string) (Params, error) {
	p := Defaults()
	if s.defaults != nil {
		s.defaults(&p)
	}

	if err := p.set(set...); err != nil {
		return p, err
	}

	constraints := commonConstraints(p)
	if s.constraints != nil {
		constraints = append(constraints, s.constraints(p)...)
	}

	var broken []string
	for _, n := range constraints {
		if !n.holds {
			broken = append(broken, n.formula)
		}
	}

	if len(broken) > 0 {
		return p, misuse("branch %s cannot run with these parameters: it requires %s", s.id,
			strings.Join(broken, " and "))
	}
	return p, nil
}

// commonConstraints apply to every branch. The service replaces zero durations with its
// defaults and rejects retention periods that are too short.
func commonConstraints(p Params) []constraint {
	return []constraint{
		{
			p.Deadline > 0 && p.Margin > 0 && p.KeyWindow > 0 && p.QueueWindow > 0 &&
				p.Visibility > 0 && p.RelayLease > 0,
			"deadline, margin, key_window, queue_window, visibility and relay_lease > 0",
		},
		{
			p.KeyWindow >= p.Deadline+p.Margin,
			"deadline + margin ≤ key_window: the service's minimum retention",
		},
		{p.KeyMemory > time.Hour+p.Deadline+p.Margin, "key_memory > 1 h + deadline + margin"},
	}
}

// verify evaluates the branch's expectations and stores them in r.
func (s scenario) verify(p Params, r *Result) {
	var c checks
	s.expect(p, r, &c)
	r.Checks, r.OK = c, len(c) > 0
	for _, check := range c {
		r.OK = r.OK && check.OK
	}
}
