package story

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/queue"
)

// scenario defines one acceptance scenario, which the command line calls a branch.
type scenario struct {
	// group is the heading under which "retryproof-payments story list" shows the scenario.
	group, id, title, lesson string
	// alias, if set, is a second ID that explains itself, for readers who do not know the story.
	alias string
	// defaults overrides parameter defaults for this scenario. The --set flag takes precedence over
	// it.
	defaults func(*Params)
	// constraints returns the conditions that the parameters must meet for the expected outcome to
	// be valid.
	constraints func(Params) []constraint
	// world configures the simulated environment.
	world environment
	// steps returns the timed actions to run against the payment service.
	steps func(Params) []step
	// program, if set, runs instead of steps, for scenarios that do not drive the payment service
	// directly.
	program func(*stage)
	// numbers holds the rules that group the timeline's lines into numbered events.
	numbers []eventRule
	// measures read the figures for the summary. The default is the amount charged.
	measures []measure
	// fixedBy is the ID of the scenario that corrects the figure of this unsafe one.
	fixedBy string
	// rerunFixed gets the corrected figure by running the same steps with every safeguard enabled.
	rerunFixed bool
	// expect computes the expected outcome and compares the result with it.
	expect expectation
}

// expectation adds to a result the checks that compare it with what the parameters predict.
type expectation = func(Params, *Result)

// constraint is a condition that a scenario's parameters must meet. formula describes it in the
// error message if it does not hold.
type constraint struct {
	holds   bool
	formula string
}

// environment configures the simulated infrastructure that a scenario runs on.
type environment struct {
	// log, if set, makes the relay publish to a Kafka-like log instead of the queue.
	log *sim.Log
	// skipPending leaves PENDING payments to the phone's retry.
	skipPending bool
	// perGroup limits the queue's deduplication to one message group, and byContent makes it compare
	// message bodies instead of IDs.
	perGroup, byContent bool
	// separateKeys moves the idempotency key records to a second database, which all Regions share.
	// keysDown does the same, but makes that database unreachable.
	separateKeys, keysDown bool
	// without names the safeguards to disable, as in "explore --without".
	without []string
	// rewrite is a deliberate defect that only the story uses. It changes each message that the relay
	// sends; attempt counts from 1.
	rewrite func(m *queue.Message, attempt int)
	// twoKeys is set if the phone may abandon its first idempotency key (K1) and pay again with a
	// second (K2).
	twoKeys bool
	// unstamped makes the API servers ignore the load balancer's arrival timestamp. sheds makes them
	// reject requests that have waited longer than Params.ShedAfter.
	unstamped, sheds bool
	// webhookTwice redelivers the payment provider's charge webhook at Params.WebhookAgainAt.
	webhookTwice bool
	// devices makes the phone send its device ID and an increasing sequence number with each payment
	// request.
	devices bool
	// twoRegions runs the service in two cloud Regions with a replicated database. routed forwards
	// each request to its key's home Region, and multiWriter lets each Region write to its replica.
	twoRegions, routed, multiWriter bool
	// These fields configure the stream job that sums payments by merchant. streamMutant names a
	// safeguard to disable in a second copy of the job. transactionalSink shows readers only
	// checkpointed totals. rewindSource makes the job reread all ledger changes after a restart.
	streamMutant                    string
	transactionalSink, rewindSource bool
}

// eventRule assigns event number n to matching timeline lines. The first matching rule wins.
type eventRule struct {
	n int
	// tag and op select timeline lines by Line.Tag and Line.Op; if empty, they match every line.
	// where, if set, overrides Event.Where, the component (such as "phone") shown for the event.
	tag, op, where string
}

// scenarios returns all scenarios in display order.
func scenarios() []scenario {
	var all []scenario
	group := func(heading string, lists ...[]scenario) {
		for _, s := range slices.Concat(lists...) {
			s.group = heading
			all = append(all, s)
		}
	}
	group("Main line", []scenario{mainBranch})
	group("Request branches", naiveBranches, crashBranches, keyBranches, lateBranches, formulaBranches,
		deviceBranches, mailBranches, refundBranches)
	group("Queue, log and notification branches", queueBranches, logBranches, notificationBranches,
		reminderBranches, emailBranches)
	group("One guard removed", guardBranches)
	group("Stream branches", streamBranches)
	group("Region branches", regionBranches)
	group("Design comparison", designBranches)
	group("Sagas", sagaBranches)
	return all
}

// Branch identifies one acceptance scenario: the main one or a variation of it.
type Branch struct {
	ID    string `json:"id"`
	Alias string `json:"alias,omitempty"` // a descriptive name that [Run] accepts too
	Group string `json:"group"`
	Title string `json:"title"`
}

// List returns the ID, group and title of every scenario, in display order.
func List() []Branch {
	return mapSlice(scenarios(), func(s scenario) Branch {
		return Branch{ID: s.id, Alias: s.alias, Group: s.group, Title: s.title}
	})
}

// Run runs the scenario with the given ID or alias, and "name=value" parameter overrides. It returns a
// [*MisuseError] if the ID or an override is invalid, or if the parameters violate the scenario's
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

	// verify must run before summarize, which may overwrite r.Violation. The expectations are about
	// the violation that the simulator's auditor found.
	s.verify(p, &r)
	s.summarize(p, &r)

	// The lesson is fixed text, and other parameters can lead to another outcome.
	if defaults, _ := s.params(nil); p != defaults {
		r.Lesson = "With the default parameters (this run has others): " + r.Lesson
	}
	if !s.rerunFixed {
		return r, nil
	}

	s.world.without = nil
	fixed, err := s.run(p)
	if err != nil {
		return Result{}, fmt.Errorf("story: %s with every safeguard: %w", id, err)
	}
	s.summarize(p, &fixed)
	r.FixedFigure = fixed.Figure
	return r, nil
}

// RunAll runs every scenario in display order, with the given "name=value" parameter overrides.
// Scenarios whose constraints the overrides violate are skipped; the second result says why.
// It returns a [*MisuseError] if an override is invalid or every scenario is skipped.
func RunAll(set ...string) ([]Result, []string, error) {
	if err := new(Params).set(set...); err != nil {
		return nil, nil, err
	}
	var out []Result
	var skipped []string
	for _, s := range scenarios() {
		r, err := Run(s.id, set...)
		var misuse *MisuseError
		switch {
		case errors.As(err, &misuse):
			skipped = append(skipped, misuse.What)
		case err != nil:
			return nil, nil, err
		default:
			out = append(out, r)
		}
	}

	if len(out) == 0 {
		return nil, nil, misuse("no branch can run with these parameters: %s", skipped[0])
	}
	return out, skipped, nil
}

func find(id string) (scenario, error) {
	var ids []string
	for _, s := range scenarios() {
		if id == s.id || id == cmp.Or(s.alias, s.id) {
			return s, nil
		}
		ids = append(ids, s.id)
	}
	return scenario{}, misuse("unknown branch %q; valid branches: all, %s", id, strings.Join(ids, ", "))
}

// params returns the scenario's default parameters with the "name=value" overrides in set applied.
// It returns an error if they violate the scenario's constraints.
func (s scenario) params(set []string) (Params, error) {
	p := defaultParams()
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
			strings.Join(broken, "; it also requires "))
	}
	return p, nil
}

// commonConstraints are the conditions on the parameters of every scenario. They are needed because
// the payment service replaces zero durations with its defaults and rejects retention periods that
// are too short.
func commonConstraints(p Params) []constraint {
	return []constraint{
		{
			p.Deadline > 0 && p.Margin > 0 && p.KeyWindow > 0 && p.QueueWindow > 0 &&
				p.Visibility > 0 && p.RelayLease > 0,
			"deadline, margin, key_window, queue_window, visibility and relay_lease to be greater than 0",
		},
		{
			p.KeyWindow >= p.Deadline+p.Margin,
			"deadline + margin ≤ key_window: " +
				"the service must keep a response at least as long as a request can run",
		},
		{
			p.KeyMemory > time.Hour+p.Deadline+p.Margin,
			"key_memory > 1 h + deadline + margin: " +
				"the provider must keep idempotency keys long enough for a safe retry",
		},
	}
}

// verify evaluates the scenario's expectations against r and stores the results in r.Checks and
// r.OK.
func (s scenario) verify(p Params, r *Result) {
	r.Checks = nil
	s.expect(p, r)
	r.OK = len(r.Checks) > 0 && !slices.ContainsFunc(r.Checks, func(c Check) bool { return !c.OK })
}

// providerInTime requires that a request without faults gets the provider's response.
func providerInTime(p Params) constraint {
	return constraint{
		2*p.PSPLatency < p.Deadline,
		"2·psp_latency < deadline: the payment provider must respond before the deadline",
	}
}

// responseBeforeWebhook requires that a request without faults settles its own payment.
func responseBeforeWebhook(p Params) constraint {
	return constraint{
		2*p.Network+2*p.PSPLatency < p.WebhookAt,
		"2·network + 2·psp_latency < webhook_at: the response must precede the webhook",
	}
}
