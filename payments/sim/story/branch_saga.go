package story

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/payments/sim"
)

// chargeSentAt returns when the booking saga sends its first charge request: after the phone's
// request has arrived and a round trip to the airline.
func chargeSentAt(p Params) time.Duration { return 3 * p.Network }

// sagaConstraints require parameters under which the booking saga's calls finish in time, and a
// step that timed out is due again before the phone retries.
func sagaConstraints(p Params) []constraint {
	leaves := chargeSentAt(p)
	return []constraint{
		{
			2*p.Network < p.Deadline && 2*p.PSPLatency < p.Deadline,
			"max(2·network, 2·psp_latency) < deadline: the airline and the payment provider must respond in time",
		},
		{
			leaves+p.Deadline+2*p.Network+time.Second < p.ClientTimeout,
			"5·network + deadline + 1 s < client_timeout: the step must be due again before the retry",
		},
		{
			leaves+2*p.PSPLatency+3*p.Network < p.ClientTimeout,
			"6·network + 2·psp_latency < client_timeout: " +
				"a booking without faults must finish before the phone times out",
		},
	}
}

func runSagaDeclined(st *stage) {
	st.declineCharge()
	st.startBooking(&flight{}).finish(0)
}

// runSagaLostResponse books a flight and loses the provider's response to the charge. The phone's
// retry (A2) resumes the saga on another server.
func runSagaLostResponse(st *stage) {
	st.w.LoseReplies(sim.OpPSPCharge, 1)
	f := st.startBooking(&flight{})
	f.book(st.p.ClientTimeout, "api-2", "A2")
	f.finish(st.p.ClientTimeout)
}

// runSagaCrash books a flight on a server that crashes after sending the charge. A second server
// resumes the saga at Params.ResumeAt, without a retry from the phone.
func runSagaCrash(st *stage) {
	st.w.Script(crashAfterCall)
	f := st.startBooking(&flight{})
	st.runAt(st.p.ResumeAt, func() {
		s := f.addServer("api-2", "resume")
		st.w.Go(s.p, 0, func() {
			st.addLine("api-2", "resume", "resume", "scans for abandoned sagas")
			s.runner.runDue()
		})
	})
	f.finish(st.p.ResumeAt)
}

func runSagaRefund(st *stage) { st.startBooking(&flight{cancelled: true}).finish(0) }

func runSagaLate(st *stage) {
	st.startBooking(&flight{delayHold: true}).finish(max(st.p.LateAt, st.p.Deadline))
}

var sagaBranches = []scenario{{
	id:    "saga",
	title: "Booking saga: the card is declined",
	lesson: "Each step commits separately. A final rejection starts compensation, " +
		"and each compensating call has its own key.",
	constraints: sagaConstraints,
	program:     runSagaDeclined,
	measures:    []measure{charged, booked},
	expect: func(p Params, r *Result) {
		r.expectResponse("A1", "A1", "409 UNDONE", 0)
		expectFlight(p, r, "UNDONE", "FREE", 0,
			"seat SUCCEEDED, charge FAILED, release SUCCEEDED")
	},
}, {
	id:    "saga-refund",
	title: "Booking saga: the flight is cancelled after the charge",
	lesson: "The charge is refunded under a separate key. It is visible in the " +
		"meantime, because sagas provide no isolation.",
	constraints: sagaConstraints,
	program:     runSagaRefund,
	measures:    []measure{charged, booked},
	expect: func(p Params, r *Result) {
		back := chargeSentAt(p) + 3*p.PSPLatency + 2*p.Network
		r.expectResponse("A1", "A1", "409 UNDONE", 0)
		r.expectFinal("refunds",
			fmt.Sprintf("re_1 (book_7:refund) %s at %s", dollars(p.Amount), Seconds(back)))
		expectFlight(p, r, "UNDONE", "FREE", 1,
			"seat SUCCEEDED, charge SUCCEEDED, ticket FAILED, refund SUCCEEDED, release SUCCEEDED")
		r.expectViolation("none")
	},
}, {
	id:    "saga-lost",
	title: "Booking saga: the PSP's response is lost",
	lesson: "The step is UNKNOWN, not failed. The retry resumes the same saga, which " +
		"calls the PSP again with the same key.",
	constraints: sagaConstraints,
	program:     runSagaLostResponse,
	measures:    []measure{charged, booked},
	expect: func(p Params, r *Result) {
		r.expectResponse("A1, while the outcome is unknown", "A1", "202 RUNNING", 0)
		r.expectResponse("A2, the phone's retry", "A2", "201 COMPLETED", p.ClientTimeout)
		expectFlight(p, r, "COMPLETED", "SOLD", 2, bookedLog)
	},
}, {
	id:    "saga-crash",
	title: "Booking saga: the server crashes during the charge",
	lesson: "The log records each call before it is made. Another server resumes from the " +
		"log with the same keys.",
	constraints: func(p Params) []constraint {
		return append(sagaConstraints(p), constraint{
			p.ResumeAt > chargeSentAt(p)+15*time.Second+p.Margin,
			"3·network + 15 s + margin < resume_at: the crashed server's lease must have expired",
		})
	},
	program:  runSagaCrash,
	measures: []measure{charged, booked},
	expect: func(p Params, r *Result) {
		r.check("responses to the phone", len(r.Responses), 0)
		expectFlight(p, r, "COMPLETED", "SOLD", 2, bookedLog)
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
	program:  runSagaLate,
	measures: []measure{charged, booked},
	expect:   expectLateOriginal,
}}

const bookedLog = "seat SUCCEEDED, charge SUCCEEDED, ticket SUCCEEDED"

// expectLateOriginal checks the booking whose seat reservation times out and reaches the airline
// late. The saga must be undone and the seat free, whenever the reservation arrives.
func expectLateOriginal(p Params, r *Result) {
	// The release, which undoes the reservation, reaches the airline at 2·Network + Deadline. A
	// reservation that arrives earlier is made and then undone. One that arrives later is rejected.
	late := choose(p.LateAt < 2*p.Network+p.Deadline, "done", "rejected, void")
	r.expectFinal("the delayed original", late)
	r.expectResponse("A1", "A1", "409 UNDONE", 0)
	expectFlight(p, r, "UNDONE", "FREE", 0,
		"seat FAILED, release SUCCEEDED")
}

// expectFlight checks the outcome of the flight booking saga: its final state, the seat's state,
// the saga log and the card's charge. attempts is the number of requests for that charge, or 0 if
// there is none.
func expectFlight(p Params, r *Result, state, seat string, attempts int, log string) {
	var charges []Charge
	if attempts > 0 {
		charges = append(charges, charge(p, "book_7:charge", chargeSentAt(p)+p.PSPLatency))
	}

	r.expectFinal("the saga", state)
	r.expectFinal("seat 12A", seat)
	r.expectFinal("the saga's log", log)
	r.expectCharges(charges...)
	r.expectTotal(p, len(charges))
	r.expectRequests(attempts)
}
