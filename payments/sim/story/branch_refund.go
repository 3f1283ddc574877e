package story

import (
	"fmt"
	"math"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/sim"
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
				dollars(r.Amount), st.names.key(r.Key))
		}
	}
	return "replay", "duplicate key: replays its response, no new refund"
}

// refundRows returns the scenario's refunds, each with its state in the ledger and the details that
// the payment provider recorded.
func (st *stage) refundRows() []Refund {
	var out []Refund
	for _, paid := range st.ids {
		list, err := st.reader().Refunds(background, paid)
		st.recordErr(err)
		for _, row := range list {
			id := string(row.ID)
			r := Refund{ID: st.names.show(id), State: string(row.State), Transitions: st.transitions[row.ID]}
			for _, made := range st.w.Processor().Refunds() {
				if made.Reference == st.names.prefix+id {
					r.PSPID, r.Key = st.names.refund(made.ID), st.names.key(made.Key)
					r.Amount, r.At, r.Requests = made.Amount, at(made.At), made.Requests
				}
			}
			out = append(out, r)
		}
	}

	return out
}

// reconcile makes the resolver compare the ledger with the payment provider's records, and settle
// each payment or refund whose outcome is unknown in the ledger but final at the provider.
func (st *stage) reconcile() {
	st.tags["resolver"] = "reconciliation"
	in := st.deps["resolver"]
	st.w.Go(in.Process(), 0, func() {
		st.addLine("resolver", "reconciliation", "reconcile",
			"compares the ledger with the PSP's list of charges and refunds")

		// Only this step has a Lister. With one, requests would also prepare for a restore, and those
		// database calls are not part of the story's timing.
		deps := *in.Deps
		deps.Lister = st.w.Processor().Client()
		system, err := app.New(deps, app.Config{API: in.API})
		if err != nil {
			st.recordErr(err)
			return
		}

		got, err := system.Repair.Reconcile(background, "reconciliation", sim.Epoch, st.clockTime(),
			reconcile.Config{Settle: true})
		st.recordErr(err)
		st.setFinal("unknown refunds that the reconciliation settled", got.Refunds.Settled)
		st.setFinal("unknown payments that the reconciliation settled", got.Payments.Settled)
	})
}

// recoveryAt returns when background recovery retries a refund with an unknown outcome for the nth
// time. There are Params.RetryBudget attempts before it alerts an operator, and one after.
func recoveryAt(p Params, n int64) time.Duration {
	return p.CancelAt + time.Duration(n)*p.RecoveryInterval
}

// refundSteps returns the steps in which a payment succeeds and is then refunded (request C1), but
// every response about the refund is lost. Recovery retries in vain, until a reconciliation settles
// the refund and its event is delivered.
func refundSteps(p Params) []step {
	steps := append([]step{pay(0, "api-1", "A1")}, deliverySteps(p, paidAfter(p))...)
	for i := range p.RetryBudget + 1 {
		steps = append(steps, runOnce(recoveryAt(p, i+1), "resolver", fmt.Sprintf("recovery %d", i+1)))
	}

	return append(steps,
		step{p.CancelAt, func(st *stage) {
			st.w.LoseReplies(sim.OpPSPRefund, math.MaxInt32)
			st.w.LoseReplies(sim.OpPSPFindRefunds, math.MaxInt32)
			st.send(request{kind: fullRefund, node: "api-1", tag: "C1"})
		}},
		snapshot(p.ReconcileAt, "at night", -time.Millisecond),
		step{p.ReconcileAt, (*stage).reconcile},
		runOnce(p.ReconcileAt+stepGap, "relay", "relay 2"),
		drain(p.ReconcileAt+2*stepGap, "w1", "work 2"))
}

// refundConstraints require parameters under which the payment is credited before its refund, and
// each of recovery's retries of the refund is due on time and ends before the reconciliation.
func refundConstraints(p Params) []constraint {
	// last is when recovery retries the refund for the last time. pause is an upper bound on
	// recovery's backoff, which doubles with each retry. Ten doublings already exceed maxBackoff.
	last := recoveryAt(p, min(p.RetryBudget, maxRetryBudget)+1)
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
			max(p.RelayAt, paidAfter(p)+stepGap)+stepGap < p.CancelAt &&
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
			last+recoveryTimeout < p.ReconcileAt-time.Millisecond,
			"cancel_at + (retry_budget + 1)·ask_every + 15 s < reconcile_at: " +
				"recovery's last retry of the refund must end before the reconciliation",
		},
		{
			last < p.KeyMemory-time.Hour,
			"cancel_at + (retry_budget + 1)·ask_every < key_memory − 1 h: " +
				"the provider must still have the refund's idempotency key at recovery's last retry",
		},
	}
}

var refundBranches = []scenario{{
	id:    "refund",
	title: "A refund call times out",
	lesson: "The PSP makes the refund but every response is lost. Recovery retries " +
		"with the same key and alerts an operator; the refund stays UNKNOWN until " +
		"reconciliation finds evidence.",
	constraints: refundConstraints,
	steps:       refundSteps,
	measures:    []measure{charged, refunded},
	expect:      expectRefund,
}}

// expectRefund checks the scenario in which every response about a refund (request C1) is lost. The
// provider must refund once, and the refund must stay UNKNOWN, with one alert, until the
// reconciliation settles it.
func expectRefund(p Params, r *Result) {
	arrived := p.CancelAt + p.Network
	refund := Refund{}
	if len(r.Refunds) > 0 {
		refund = r.Refunds[0]
	}

	r.expectResponse("A1", "A1", "201 SUCCEEDED", 0)
	r.expectCharges(firstCharge(p))
	r.expectResponse("C1, the cancellation that timed out", "C1", "202 PROCESSING", p.CancelAt)
	r.check("refund transitions", transitionList(refund.Transitions...), transitionList(
		transition("PENDING", arrived, "C1"),
		transition("UNKNOWN", arrived+p.Deadline, "C1"),
		transition("SUCCEEDED", p.ReconcileAt, "reconciliation")))
	r.check("refund ID and PSP key", refund.ID+", "+refund.Key, "pay_7:cancel, pay_7:cancel:refund")

	// The provider receives the original request, RetryBudget retries before the alert, and one after
	// it.
	r.check("PSP requests with the refund's key", refund.Requests, 2+p.RetryBudget)
	r.check("refunds that the PSP made",
		fmt.Sprintf("%s %s at %s", refund.PSPID, dollars(refund.Amount), refund.At),
		fmt.Sprintf("re_1 %s at %s", dollars(p.Amount), Seconds(arrived+p.PSPLatency)))
	r.check("operator alert", r.times("alert"), instants{recoveryAt(p, p.RetryBudget) + recoveryTimeout})
	var stays instants
	for i := range p.RetryBudget + 1 {
		stays = append(stays, recoveryAt(p, i+1)+recoveryTimeout)
	}

	r.check("the state stays UNKNOWN after each attempt", r.times("unknown"), stays)
	r.expectFinal("unknown refunds that the reconciliation settled", "1")
	r.expectFinal("unknown payments that the reconciliation settled", "0")
	r.check("m1, credited and debited", creditList(r.Credits),
		fmt.Sprintf("%s to m1 for ev_7, %s to m1 for pay_7:cancel:SUCCEEDED", dollars(p.Amount),
			dollars(-p.Amount)))
	r.check("before the reconciliation: m1", dollars(r.snapshot("at night").Balances[merchant]),
		dollars(p.Opening+p.Amount))
	r.expectBalance(p, 0)
	r.check("notifications shown, for the payment and the refund", r.Notifications.Shown, 2)
	r.expectViolation("none")
}
