package story

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
)

// The payment service's timeout and backoff limits for recovering an unknown outcome, and
// the largest value allowed for the scenario parameter retry_budget.
const (
	recoveryTimeout = 15 * time.Second
	minBackoff      = 2 * time.Second
	maxBackoff      = 15 * time.Minute
	maxRetryBudget  = 8
)

// describeRefund returns the timeline line for a refund request that the payment provider handled
// at the given time: either it made a new refund or it replayed an earlier response.
func (st *stage) describeRefund(at time.Duration) (op, what string) {
	for _, r := range st.w.Processor().Refunds() {
		if r.At.Sub(sim.Epoch) == at {
			return "charge", fmt.Sprintf("refunds %s, %s, key %s", st.names.refund(r.ID),
				amount(r.Amount), st.names.key(r.Key))
		}
	}
	return "replay", "duplicate key: replays its response, no new refund"
}

// refundRows returns the scenario's refunds, each with its state in the ledger and the details that
// the payment provider recorded.
func (st *stage) refundRows() []Refund {
	var out []Refund
	for _, id := range st.refunds {
		r := Refund{
			ID:          st.names.show(string(id)),
			State:       st.refundState(id),
			Transitions: st.transitions[id],
		}
		for _, made := range st.w.Processor().Refunds() {
			if made.Reference == st.names.prefix+string(id) {
				r.PSPID, r.Key = st.names.refund(made.ID), st.names.key(made.Key)
				r.Amount, r.At, r.Requests = made.Amount, at(made.At), made.Requests
			}
		}
		out = append(out, r)
	}

	return out
}

func (st *stage) refundState(id retrytype.ID) string {
	for _, paid := range st.ids {
		list, err := st.reader().Refunds(background, paid)
		st.recordErr(err)
		for _, r := range list {
			if r.ID == id {
				return string(r.State)
			}
		}
	}
	return "no row"
}

// reconcile compares the ledger with the payment provider's records, and settles each payment or
// refund whose outcome is unknown in the ledger but final at the provider. It returns how many it
// settled.
func (st *stage) reconcile(ctx context.Context, n *sim.Node) (int, error) {
	st.addLine(n.Name, st.tags[n.Name], "reconcile",
		"compares the ledger with the PSP's list of charges and refunds")

	// Only this step has a Lister. With one, requests would also prepare for a restore, and those
	// database calls are not part of the story's timing.
	in := st.deps[n.Name]
	deps := *in.Deps
	deps.Lister = st.w.Processor().Client()
	system, err := app.New(deps, app.Config{API: in.API})
	if err != nil {
		return 0, err
	}

	got, err := system.Repair.Reconcile(ctx, "reconciliation", sim.Epoch, sim.Epoch.Add(st.w.Now()),
		reconcile.Config{Settle: true})
	st.setFinal("unknown refunds that the reconciliation settled", fmt.Sprint(got.Refunds.Settled))
	st.setFinal("unknown payments that the reconciliation settled", fmt.Sprint(got.Payments.Settled))
	return got.Refunds.Settled + got.Payments.Settled, err
}

// recoveryTimes returns the times at which background recovery retries a refund with an unknown
// outcome. There are Params.RetryBudget attempts before it alerts an operator, and one after.
func recoveryTimes(p Params) []time.Duration {
	var out []time.Duration
	for i := range p.RetryBudget + 1 {
		out = append(out, p.CancelAt+time.Duration(i+1)*p.RecoveryInterval)
	}
	return out
}

func refundSteps(p Params) []step {
	steps := []step{{at: 0, do: doPay, node: "api-1", tag: "A1", amount: p.Amount}}
	steps = append(steps, deliverySteps(p, p.Network+2*p.PSPLatency)...)
	loseResponses := func(op string) step {
		return step{
			at:  p.CancelAt,
			do:  doRun,
			run: func(st *stage) { st.w.LoseReplies(op, math.MaxInt32) },
		}
	}
	steps = append(steps, loseResponses(sim.OpPSPRefund), loseResponses(sim.OpPSPFindRefunds),
		step{at: p.CancelAt, do: doRefund, node: "api-1", tag: "C1"})
	for i, t := range recoveryTimes(p) {
		steps = append(steps,
			step{at: t, do: doResolve, node: "resolver", tag: fmt.Sprintf("recovery %d", i+1)})
	}

	return append(steps,
		step{at: p.ReconcileAt - time.Millisecond, do: doSnapshot, tag: "at night", shown: p.ReconcileAt},
		step{at: p.ReconcileAt, do: doReconcile, node: "resolver", tag: "reconciliation"},
		step{at: p.ReconcileAt + stepGap, do: doRelay, node: "relay", tag: "relay 2"},
		step{at: p.ReconcileAt + 2*stepGap, do: doDrain, node: "w1", tag: "work 2"})
}

func refundConstraints(p Params) []constraint {
	last := recoveryTimes(Params{
		CancelAt:         p.CancelAt,
		RecoveryInterval: p.RecoveryInterval,
		RetryBudget:      min(p.RetryBudget, maxRetryBudget),
	})
	pause := min(maxBackoff, minBackoff<<min(p.RetryBudget+1, 10))
	return []constraint{
		{p.RetryBudget <= maxRetryBudget, fmt.Sprintf("retry_budget ≤ %d", maxRetryBudget)},
		{
			2*p.PSPLatency < p.Deadline && p.Deadline <= 30*time.Second,
			"2·psp_latency < deadline ≤ 30: PSP calls time out after 30 s",
		},
		{
			2*p.Network+2*p.PSPLatency < min(p.WebhookAt, p.CancelAt),
			"2·network + 2·psp_latency < min(webhook_at, cancel_at): the request must settle " +
				"the payment before it is refunded",
		},
		{
			max(p.RelayAt, p.Network+2*p.PSPLatency+stepGap)+stepGap < p.CancelAt &&
				p.WorkAt < p.CancelAt,
			"max(relay_at + 0.45, work_at) < cancel_at: " +
				"the merchant must be credited before the payment is refunded",
		},
		{
			p.RecoveryInterval > recoveryTimeout+pause,
			fmt.Sprintf("ask_every > %s: recovery's backoff must elapse between two retries of the refund",
				Seconds(recoveryTimeout+pause)),
		},
		{
			p.RecoveryInterval > p.Network+p.Deadline+p.Margin,
			"network + deadline + margin < ask_every: " +
				"the refund request's lease must expire before recovery retries it",
		},
		{
			last[len(last)-1]+recoveryTimeout < p.ReconcileAt-time.Millisecond,
			"cancel_at + (retry_budget + 1)·ask_every + 15 s < reconcile_at: " +
				"recovery's last retry of the refund must end before the reconciliation",
		},
		{
			last[len(last)-1] < p.KeyMemory-time.Hour,
			"cancel_at + (retry_budget + 1)·ask_every < key_memory − 1 h: " +
				"the provider must still have the refund's idempotency key at recovery's last retry",
		},
	}
}

func refundBranches() []scenario {
	return []scenario{{
		id:    "refund",
		title: "A refund call times out",
		lesson: "The PSP makes the refund but every response is lost. Recovery retries " +
			"with the same key and alerts an operator; the refund stays UNKNOWN until " +
			"reconciliation finds evidence.",
		constraints: refundConstraints,
		world: func(p Params) environment {
			return environment{config: payments.Config{AlertAfter: int(p.RetryBudget)}}
		},
		steps:  refundSteps,
		expect: expectRefund,
	}}
}

func expectRefund(p Params, r *Result, c *checks) {
	arrived := p.CancelAt + p.Network
	attempts := recoveryTimes(p)
	refund := Refund{}
	if len(r.Refunds) > 0 {
		refund = r.Refunds[0]
	}

	c.chosen("A1", r.response("A1"), "201 SUCCEEDED at 0.00")
	c.chosen("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(p.Network+p.PSPLatency)))
	c.given("C1, the cancellation that timed out", r.response("C1"),
		"202 PROCESSING at "+Seconds(p.CancelAt).String())
	c.given("refund transitions", transitionList(refund.Transitions), transitionList([]Transition{
		{At: Seconds(arrived), To: "PENDING", By: "C1"},
		{At: Seconds(arrived + p.Deadline), To: "UNKNOWN", By: "C1"},
		{At: Seconds(p.ReconcileAt), To: "SUCCEEDED", By: "reconciliation"},
	}))
	c.given("refund ID and PSP key", refund.ID+", "+refund.Key, "pay_7:cancel, pay_7:cancel:refund")
	c.given("PSP requests with the refund's key", refund.Requests, 1+len(attempts))
	c.given("refunds that the PSP made",
		fmt.Sprintf("%s %s at %s", refund.PSPID, amount(refund.Amount), refund.At),
		fmt.Sprintf("re_1 %s at %s", amount(p.Amount), Seconds(arrived+p.PSPLatency)))
	c.given("operator alert", timeList(r.times("alert")),
		timeList([]time.Duration{attempts[p.RetryBudget-1] + recoveryTimeout}))
	var stays []time.Duration
	for _, t := range attempts {
		stays = append(stays, t+recoveryTimeout)
	}

	c.given("the state stays UNKNOWN after each attempt", timeList(r.times("unknown")), timeList(stays))
	c.given("unknown refunds that the reconciliation settled",
		r.final("unknown refunds that the reconciliation settled"), "1")
	c.chosen("unknown payments that the reconciliation settled",
		r.final("unknown payments that the reconciliation settled"), "0")
	c.chosen("m1, credited and debited", creditList(r.Credits),
		fmt.Sprintf("%s to m1 for ev_7, %s to m1 for pay_7:cancel:SUCCEEDED", amount(p.Amount),
			amount(-p.Amount)))
	c.chosen("before the reconciliation: m1", r.snapshot("at night").Balances[merchant],
		p.Opening+p.Amount)
	c.chosen("final balance of m1", r.Balances[merchant], p.Opening)
	c.chosen("notifications shown, for the payment and the refund", r.Notifications.Shown, 2)
	c.chosen("invariant violation", r.Violation, "none")
}
