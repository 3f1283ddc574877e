package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/sim"
)

// chargeStepTimes returns when the booking saga sends its first charge request and when the payment
// provider executes it.
func chargeStepTimes(p Params) (leaves, charged time.Duration) {
	leaves = 3 * p.Network // phone to server, then a round trip to the airline
	return leaves, leaves + p.PSPLatency
}

func sagaConstraints(p Params) []constraint {
	leaves, _ := chargeStepTimes(p)
	return []constraint{
		{
			2*p.Network < p.Deadline && 2*p.PSPLatency < p.Deadline,
			"max(2·network, 2·psp_latency) < deadline: the airline and the payment provider must respond in time",
		},
		{
			leaves+p.Deadline+2*p.Network < p.ClientTimeout,
			"5·network + deadline < client_timeout: the first request must finish before the retry",
		},
		{
			leaves+2*p.PSPLatency+3*p.Network < p.ClientTimeout,
			"6·network + 2·psp_latency < client_timeout: " +
				"a booking without faults must finish before the phone times out",
		},
	}
}

// finish runs the simulation until the saga has ended and records the outcome.
func (f *flight) finish(t time.Duration) {
	p := f.st.p
	f.st.runUntil(t + 2*p.Deadline + 6*p.Network + 4*p.PSPLatency + 5*time.Second)
	f.recordFinals()
}

func runSagaDeclined(st *stage) {
	f := newFlight(st)
	st.recordErr(st.w.Processor().AddFaults(emulator.Fault{
		Operation: emulator.OperationCharge,
		Do:        emulator.Decline,
	}))
	st.runAt(0, func() { f.book("A1", "api-1") })
	f.finish(0)
}

func runSagaLostResponse(st *stage) {
	f := newFlight(st)
	st.w.LoseReplies(sim.OpPSPCharge, 1)
	st.runAt(0, func() { f.book("A1", "api-1") })
	st.runAt(st.p.ClientTimeout, func() { f.book("A2", "api-2") })
	f.finish(st.p.ClientTimeout)
}

func runSagaCrash(st *stage) {
	f := newFlight(st)
	st.w.Script(sim.ScriptedFault{Node: "api-1", Op: sim.OpPSPCharge, Do: sim.CrashAfter})
	st.runAt(0, func() { f.book("A1", "api-1") })
	st.runAt(st.p.ResumeAt, func() {
		p, r := f.runner("api-2", "resume")
		st.w.Go(p, 0, func() {
			st.addLine("api-2", "resume", "resume", "scans for abandoned sagas")
			n, err := r.RunOnce(background)
			st.recordErr(err)
			if n == 0 {
				st.addLine("api-2", "resume", "nothing", "finds nothing to do")
			}
		})
	})
	f.finish(st.p.ResumeAt)
}

func runSagaRefund(st *stage) {
	f := newFlight(st)
	f.cancelled = true
	st.runAt(0, func() { f.book("A1", "api-1") })
	f.finish(0)
}

func runSagaLate(st *stage) {
	f := newFlight(st)
	f.delayHold = true
	st.runAt(0, func() { f.book("A1", "api-1") })
	f.finish(max(st.p.LateAt, st.p.Deadline))
}

func sagaBranches() []scenario {
	return []scenario{{
		id:    "saga",
		title: "Booking saga: the card is declined",
		lesson: "Each step commits separately. A final rejection starts compensation, " +
			"and each compensating call has its own key.",
		constraints: sagaConstraints,
		program:     runSagaDeclined,
		expect: func(p Params, r *Result, c *checks) {
			c.chosen("A1", r.response("A1"), "409 COMPENSATED at 0.00")
			expectFlight(p, r, c, "COMPENSATED", "FREE", nil, 0,
				"book_7:seat DONE, book_7:charge REJECTED, book_7:cancel:refund DONE, "+
					"book_7:cancel:release DONE")
		},
	}, {
		id:    "saga-refund",
		title: "Booking saga: the flight is cancelled after the charge",
		lesson: "The charge is refunded under a separate key. It is visible in the " +
			"meantime, because sagas provide no isolation.",
		constraints: sagaConstraints,
		program:     runSagaRefund,
		expect: func(p Params, r *Result, c *checks) {
			_, at := chargeStepTimes(p)
			back := at + p.PSPLatency + 2*p.Network + p.PSPLatency
			c.chosen("A1", r.response("A1"), "409 COMPENSATED at 0.00")
			c.chosen("refunds", r.final("refunds"),
				fmt.Sprintf("re_1 (book_7:cancel:refund) %s at %s", amount(p.Amount), Seconds(back)))
			expectFlight(p, r, c, "COMPENSATED", "FREE", []time.Duration{at}, 1,
				"book_7:seat DONE, book_7:charge DONE, book_7:ticket REJECTED, "+
					"book_7:cancel:refund DONE, book_7:cancel:release DONE")
			c.chosen("invariant violation", r.Violation, "none")
		},
	}}
}

// sagaFaultBranches returns the booking saga scenarios with a lost response, a crash and a delayed
// call.
func sagaFaultBranches() []scenario {
	return []scenario{{
		id:    "saga-lost",
		title: "Booking saga: the PSP's response is lost",
		lesson: "The step is UNKNOWN, not failed. The retry resumes the same saga, which " +
			"calls the PSP again with the same key.",
		constraints: sagaConstraints,
		program:     runSagaLostResponse,
		expect: func(p Params, r *Result, c *checks) {
			_, at := chargeStepTimes(p)
			c.chosen("A1, while the outcome is unknown", r.response("A1"), "202 RUNNING at 0.00")
			c.chosen("A2, the phone's retry", r.response("A2"),
				"201 COMPLETED at "+Seconds(p.ClientTimeout).String())
			expectFlight(p, r, c, "COMPLETED", "SOLD", []time.Duration{at}, 2, bookedLog)
		},
	}, {
		id:    "saga-crash",
		title: "Booking saga: the server crashes during the charge",
		lesson: "The log records each call before it is made. Another server resumes from the " +
			"log with the same keys.",
		constraints: func(p Params) []constraint {
			leaves, _ := chargeStepTimes(p)
			return append(sagaConstraints(p), constraint{
				p.ResumeAt > leaves+p.Deadline+sagaWriteTimeout+p.Margin,
				"3·network + deadline + 1 s + margin < resume_at: the crashed server's lease must have expired",
			})
		},
		program: runSagaCrash,
		expect: func(p Params, r *Result, c *checks) {
			_, at := chargeStepTimes(p)
			c.chosen("responses to the phone", len(r.Responses), 0)
			expectFlight(p, r, c, "COMPLETED", "SOLD", []time.Duration{at}, 2, bookedLog)
		},
	}, {
		id:    "saga-late",
		title: "Booking saga: the reservation arrives after its cancellation",
		lesson: "The compensation finds nothing to undo and writes a barrier, which rejects " +
			"the delayed reservation.",
		constraints: func(p Params) []constraint {
			over := p.Network + p.Deadline + p.Network // the call has timed out and the release has arrived
			return append(sagaConstraints(p), constraint{
				p.LateAt != over && p.LateAt != p.Network+p.Deadline && p.LateAt > p.Network,
				"late_at > network, late_at ≠ network + deadline and late_at ≠ 2·network + deadline: " +
					"the delayed reservation must not coincide with its timeout or its cancellation",
			})
		},
		program: runSagaLate,
		expect:  expectLateOriginal,
	}}
}

const bookedLog = "book_7:seat DONE, book_7:charge DONE, book_7:ticket DONE"

func expectLateOriginal(p Params, r *Result, c *checks) {
	late := "rejected, void"
	if p.LateAt < 2*p.Network+p.Deadline {
		late = "done" // it arrived before the release, which undid it
	}
	c.chosen("the delayed original", r.final("the delayed original"), late)
	c.chosen("A1", r.response("A1"), "409 COMPENSATED at 0.00")
	expectFlight(p, r, c, "COMPENSATED", "FREE", nil, 0,
		"book_7:seat UNKNOWN, book_7:cancel:release DONE")
}

// expectFlight checks the outcome of the flight booking saga: its final state, the seat's state,
// the saga log and the card charges.
func expectFlight(
	p Params, r *Result, c *checks, state, seat string, charged []time.Duration, attempts int, log string,
) {
	var charges []Charge
	for _, at := range charged {
		charges = append(charges, Charge{Key: "book_7:charge", At: Seconds(at), Amount: p.Amount})
	}
	c.chosen("the saga", r.final("the saga"), state)
	c.chosen("seat 12A", r.final("seat 12A"), seat)
	c.chosen("the saga's log", r.final("the saga's log"), log)
	c.chosen("charges", chargeList(r.Charges), chargeList(sortCharges(charges)))
	c.chosen("total charged", dollars(r.ChargedTotal), dollars(p.Amount*int64(len(charged))))
	c.chosen("requests with the charge's key", fmt.Sprint(chargeRequests(r)), fmt.Sprint(attempts))
}
