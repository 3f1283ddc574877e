package story

import (
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/patterns/sequence"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/sim"
)

// The ID of the simulated user's device, and the social media post that the user likes and then
// unlikes in the scenario about out-of-order requests.
const (
	device = "D1"
	post   = "post 7"
)

// newCounter returns a counter that numbers the device's actions, stored in a new in-memory
// journal. before is the last number already used.
func (st *stage) newCounter(stream string, before int64) *sequence.Counter {
	c, err := sequence.NewCounter(&sequence.MemoryJournal{},
		sequence.CounterID{Stream: stream, Caller: buyer, Device: device})
	if err != nil {
		panic(err) // the IDs are constants
	}
	st.recordErr(c.Restore(background, before))
	return c
}

// nextSequence returns the sequence number for the device's next action.
func (st *stage) nextSequence() (int64, error) {
	if st.counter == nil {
		st.counter = st.newCounter("payments", st.p.FirstNumber-1)
	}
	return st.counter.Next(background)
}

// reinstall simulates reinstalling the phone app, which loses its stored idempotency key and the
// counter that numbers its actions.
func (st *stage) reinstall() {
	st.counter, st.lastResponse = st.newCounter("payments", 0), "nothing"
	st.addLine("phone", "reinstall", "forget",
		"the app is reinstalled and loses its journal, key K1 and its counter")
}

// restoreDevice restores the reinstalled phone app's state, including the counter that numbers its
// actions, from the server's response to GET /devices/{id}/last-action.
func (st *stage) restoreDevice(a Response, body responseBody) {
	if a.Status != http.StatusOK {
		return
	}
	action := fmt.Sprintf("%d: %s", body.Action, st.names.show(body.Payment.ID))
	st.setFinal("the device's last action", action)
	if st.counter == nil {
		return // the phone does not use sequence numbers
	}

	st.recordErr(st.counter.Restore(background, body.Counter))
	n, err := st.nextSequence()
	st.recordErr(err)
	st.setFinal("the device's next number", fmt.Sprint(n))
	st.addLine("phone", a.Request, "learn",
		fmt.Sprintf("recovers action %s, %s; continues at %d and prevents a second payment", action,
			a.BodyState, n))
}

// lastWriter is an unversioned store in which the last write to arrive wins.
type lastWriter map[string]string

// runLikes simulates a user who likes a post and unlikes it, while the device also retries the
// like. Each request is applied to two stores: one that compares sequence numbers and one in which
// the last write wins.
func runLikes(st *stage) {
	p, d := st.w.AddProcess("api-1")
	naiveStore, counter := lastWriter{}, st.newCounter("likes", st.p.FirstNumber-1)
	take := func() int64 {
		n, err := counter.Next(background)
		st.recordErr(err)
		return n
	}
	var like, unlike int64
	st.runAt(0, func() {
		like = take()
		st.react(p, d, naiveStore, "LIKE", "LIKE", like, "liked", true)
	})
	again := func() { st.react(p, d, naiveStore, "LIKE again", "LIKE", like, "liked", false) }
	sendUnlike := func() {
		unlike = take()
		st.react(p, d, naiveStore, "UNLIKE", "UNLIKE", unlike, "unliked", false)
	}
	if st.p.UnlikeAt < st.p.ClientTimeout {
		st.runAt(st.p.UnlikeAt, sendUnlike)
		st.runAt(st.p.ClientTimeout, again)
	} else {
		st.runAt(st.p.ClientTimeout, again)
		st.runAt(st.p.UnlikeAt, sendUnlike)
	}

	st.runUntil(st.w.Now() + 2*st.p.Network + time.Second)
	m, err := sequence.In(st.store).Get(background,
		sequence.CounterID{Stream: "likes", Caller: buyer, Device: device}, post)
	st.recordErr(err)
	if m != nil {
		st.setFinal(post+", with versions", string(m.Value))
	}

	st.setFinal(post+", without versions", naiveStore[post])
}

// react sends a like or unlike of a post, with sequence number n, to the server. The server applies
// it both to a store that compares sequence numbers and to naiveStore, where the last write wins.
func (st *stage) react(
	p *sim.Process, d payments.Deps, naiveStore lastWriter, tag, what string, n int64, value string, lost bool,
) {
	sent := st.w.Now()
	st.addLine("phone", tag, "tap", fmt.Sprintf("sends %s(%d) about %s", what, n, post))
	st.w.Go(p, st.p.Network, func() {
		w := sequence.Write{
			CounterID: sequence.CounterID{Stream: "likes", Caller: buyer, Device: device},
			Subject:   post,
			Version:   n,
			Action:    fmt.Sprintf("%s-%d", device, n),
			Value:     []byte(value),
			Now:       d.Clock.Now(),
		}
		r, err := sequence.In(d.DB).Apply(background, w)
		st.recordErr(err)
		naiveStore[post] = value
		st.addLine("api-1", tag, "apply", fmt.Sprintf("applies %s(%d)", what, n))
		st.addLine("post", tag, "version",
			fmt.Sprintf("versioned: %s, now at version %d, %s", r.Status, r.Mark.Version, r.Mark.Value))
		st.addLine("naive", tag, "write", "unversioned: overwritten, "+value)
		a := Response{
			Request:   tag,
			At:        Seconds(sent),
			Status:    http.StatusOK,
			Code:      string(r.Status),
			BodyState: string(r.Mark.Value),
			Lost:      lost,
		}
		st.recordResponse("api-1", step{lost: lost}, a, "")
	})
}

func deviceBranches() []scenario {
	return []scenario{{
		id:    "V",
		title: "A like is retried after the unlike",
		lesson: "Each request is idempotent, but the older one arrives last. The device's " +
			"sequence number lets the server discard it.",
		constraints: func(p Params) []constraint {
			return []constraint{
				{
					p.UnlikeAt != p.ClientTimeout && p.UnlikeAt > 0,
					"unlike_at > 0 and unlike_at ≠ client_timeout: " +
						"the unlike must not coincide with the like or its retry",
				},
				{p.ClientTimeout > 0, "client_timeout > 0"},
			}
		},
		program: runLikes,
		expect:  expectLikes,
	}, {
		id:    "reinstall",
		title: "The app loses its journal",
		lesson: "The key is lost with the journal. The server stores each device's last " +
			"action, and the app looks it up before the buyer can pay again.",
		constraints: func(p Params) []constraint {
			return []constraint{
				{
					p.ReinstallAt > p.Network,
					"network < reinstall_at: the payment request must arrive before the app is reinstalled",
				},
				{
					2*p.PSPLatency < p.Deadline,
					"2·psp_latency < deadline: the payment provider must respond before the deadline",
				},
				{
					2*p.Network+2*p.PSPLatency < p.WebhookAt,
					"2·network + 2·psp_latency < webhook_at: the response must precede the webhook",
				},
				{
					p.ReinstallAt != p.Network+2*p.PSPLatency,
					"reinstall_at ≠ network + 2·psp_latency: simultaneous events have no defined order",
				},
			}
		},
		world: func(Params) environment { return environment{devices: true} },
		steps: func(p Params) []step {
			return append([]step{
				{at: 0, do: doPay, node: "api-1", tag: "A1", amount: p.Amount, lost: true},
				{at: p.ReinstallAt, do: doRun, run: (*stage).reinstall},
				{at: p.ReinstallAt, do: doLastAction, node: "api-2", tag: "last?"},
			}, deliverySteps(p, p.Network+2*p.PSPLatency)...)
		},
		expect: expectReinstall,
	}}
}

func expectLikes(p Params, r *Result, c *checks) {
	n := p.FirstNumber
	like, unlike := fmt.Sprintf("200 applied liked at %s", Seconds(0)), fmt.Sprintf("200 applied unliked at %s",
		Seconds(p.UnlikeAt))
	again, naiveStore := fmt.Sprintf("200 duplicate liked at %s", Seconds(p.ClientTimeout)), "unliked"
	if p.UnlikeAt < p.ClientTimeout {
		again, naiveStore = fmt.Sprintf("200 stale unliked at %s", Seconds(p.ClientTimeout)), "liked"
	}

	var sent []string
	for _, l := range r.lines {
		if l.Op == "tap" {
			sent = append(sent, l.What)
		}
	}

	want := []string{
		fmt.Sprintf("sends LIKE(%d) about %s", n, post),
		fmt.Sprintf("sends UNLIKE(%d) about %s", n+1, post),
		fmt.Sprintf("sends LIKE(%d) about %s", n, post),
	}
	if p.UnlikeAt > p.ClientTimeout {
		want[1], want[2] = want[2], want[1]
	}

	c.given("requests from the device", fmt.Sprint(sent), fmt.Sprint(want))
	c.given("final state with versions", r.final(post+", with versions"), "unliked")
	c.given("final state without versions", r.final(post+", without versions"), naiveStore)
	c.chosen("LIKE", r.response("LIKE"), like)
	c.chosen("UNLIKE", r.response("UNLIKE"), unlike)
	c.chosen("LIKE again", r.response("LIKE again"), again)
}

func expectReinstall(p Params, r *Result, c *checks) {
	state := "PROCESSING"
	if p.ReinstallAt > p.Network+2*p.PSPLatency {
		state = "SUCCEEDED"
	}

	c.given("the device's last action", r.final("the device's last action"),
		fmt.Sprintf("%d: pay_7", p.FirstNumber))
	c.given("status of the last action", r.response("last?"),
		fmt.Sprintf("200 %s at %s", state, Seconds(p.ReinstallAt)))
	c.chosen("next sequence number", r.final("the device's next number"), p.FirstNumber+1)
	c.chosen("charges", chargeList(r.Charges),
		fmt.Sprintf("ch_1 (pay_7:charge) %s at %s", amount(p.Amount), Seconds(p.Network+p.PSPLatency)))
	c.given("total charged", dollars(r.ChargedTotal), dollars(p.Amount))
	c.chosen("final balance of m1", r.Balances[merchant], p.Opening+p.Amount)
	c.chosen("invariant violation", r.Violation, "none")
}
