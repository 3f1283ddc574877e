package story

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/patterns/deadline"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/sim"
)

// isRequest reports whether the step sends an API request.
func (s step) isRequest() bool {
	return slices.Contains([]action{doPay, doDuplicate, doGet, doVoid, doLastAction, doRefund}, s.do)
}

// message returns the step's HTTP request and its description for the timeline.
func (st *stage) message(s step) (sim.Message, string) {
	s.key = cmp.Or(s.key, keyK1)
	id := retrytype.DeriveScoped("pay", scopeOf(s.key))
	m := sim.Message{Label: s.tag, Path: "/payments", Token: buyer, Queued: s.queued}
	switch s.do {
	case doGet:
		m.Method, m.Path = http.MethodGet, "/payments/"+string(id)
		return m, "times out on A1 and checks its status: GET /payments/" + st.names.payment(string(id))
	case doVoid:
		m.Path, m.Key = "/payments/resolve", string(s.key)
		return m, "times out on A1 and resolves " + keyName(s.key) +
			", voiding it if unused: POST /payments/resolve"
	case doLastAction:
		m.Method, m.Path = http.MethodGet, "/devices/"+device+"/last-action"
		return m, "looks up its last action first: GET " + m.Path
	case doRefund:
		m.Path, m.Key = "/payments/"+string(id)+"/refunds", "cancel"
		m.Body = fmt.Appendf(nil, `{"amount":%d}`, st.p.Amount)
		scope := retrytype.Scope{Endpoint: m.Path[1:], Caller: buyer, Key: retrytype.Key(m.Key)}
		paid := st.names.payment(string(id))
		st.names.register(paid+":"+m.Key, string(retrytype.DeriveScoped("ref", scope)))
		return m, "cancels the order with a full refund: POST /payments/" + paid + "/refunds"
	}

	m.Key, m.Body = string(s.key), []byte(s.body)
	if s.body == "" {
		m.Body = orderBody(s.amount)
	}

	what := fmt.Sprintf("sends %s: order %s, %s, key %s", s.tag, order, dollars(amountOf(m.Body)),
		keyName(s.key))
	if st.env.devices {
		n, err := st.nextSequence()
		st.recordErr(err)
		m.Header = http.Header{
			httpapi.HeaderDevice:       {device},
			httpapi.HeaderDeviceAction: {strconv.FormatInt(n, 10)},
		}
		what += fmt.Sprintf(", action %d of %s", n, device)
	}

	return m, what
}

// send delivers the scenario step's HTTP request to node n. Requests for a payment's status, and
// duplicates made by the network, arrive without network latency.
func (st *stage) send(s step, n *sim.Node) {
	m, what := st.message(s)
	travel := st.p.Network
	switch s.do {
	case doDuplicate:
		travel = 0
		st.addLine("network", s.tag, "copy",
			"delivers a duplicate of "+strings.TrimSuffix(s.tag, "′")+" to "+n.Name)
	case doGet, doVoid, doLastAction:
		travel = 0
		st.addLine("phone", s.tag, "tap", what)
	default:
		st.addLine("phone", s.tag, "tap", what)
	}

	if s.queued > 0 {
		st.w.After(travel, func() {
			st.addLine(n.Name, s.tag, "wait",
				s.tag+" waits in the queue until "+Seconds(st.w.Now()+s.queued).String())
		})
	}
	st.w.Deliver(n, travel, m, func(r sim.Reply, err error) {
		if err != nil {
			st.addLine("network", s.tag, "refused", n.Name+" is down: "+s.tag+" cannot connect")
			return
		}
		st.handleResponse(s, n.Name, m, r)
	})
}

// gate adds load shedding to node n: it rejects requests that have waited longer than
// Params.ShedAfter.
func (st *stage) gate(n *sim.Node) error {
	arrived, err := st.w.Arrivals(n.Process())
	if err != nil {
		return err
	}

	g, err := deadline.NewGate(deadline.GateConfig{
		MaxWait: st.p.ShedAfter,
		Arrived: arrived,
		Clock:   n.Process().Clock(),
	})
	if err == nil {
		n.Handler = g.Handler(n.Handler)
	}

	return err
}

func orderBody(amount int64) []byte {
	return fmt.Appendf(nil,
		`{"amount":%d,"currency":%q,"merchant_id":%q,"order_id":%q,"payment_method":%q}`, amount,
		currency, merchant, order, method)
}

func amountOf(body []byte) int64 {
	var b struct{ Amount int64 }
	_ = json.Unmarshal(body, &b) // the scenario built the body
	return b.Amount
}

// responseBody holds the response fields that the scenarios use.
type responseBody struct {
	Code, State string
	// These fields come from GET /devices/{id}/last-action. A device numbers its payment requests:
	// Action is the number of its last one, Payment is that request's payment, and Counter is the
	// highest number that the device has used.
	Action  int64
	Counter int64
	Payment struct{ ID, State string }
}

// handleResponse records a response and schedules the phone's next request.
func (st *stage) handleResponse(s step, where string, m sim.Message, r sim.Reply) {
	var body responseBody
	_ = json.Unmarshal(r.Body, &body) // an empty body leaves the fields zero
	a := Response{
		Request:   s.tag,
		At:        Seconds(s.at),
		Status:    r.Status,
		Code:      body.Code,
		BodyState: body.State,
		From:      st.from[s.tag],
		Lost:      s.lost,
	}
	if s.held {
		a.At, a.Lost = Seconds(r.At), s.lost || r.At > s.at+st.p.ClientTimeout
	}

	if s.do == doLastAction {
		a.BodyState = body.Payment.State
	}

	if o, err := httpapi.ParseOrder(m.Body, "", nil, psp.CommonCurrencies()); err == nil {
		a.Fingerprint = st.names.fingerprint(string(o.Fingerprint()))
	}

	if r.Status/100 != 2 && retrytype.Code(body.Code) != retrytype.CodeVoid {
		a.From = ""
	}

	why := ""
	switch {
	case a.From != "":
		why = ", from the " + a.From
	case a.Status == 409 || a.Status == 422:
		why = ", not executed"
	}

	st.recordResponse(where, s, a, why)
	st.followUp(s, a, body)
}

// recordResponse adds the API response a to the scenario's result and timeline. where names the
// server that sent it, and why is appended to its description.
func (st *stage) recordResponse(where string, s step, a Response, why string) {
	st.responses = append(st.responses, a)
	what := "responds to " + a.Request + ": " + a.summary() + why
	switch {
	case s.lost:
		what += "; the response is lost"
	case a.Lost:
		what += "; the phone is no longer waiting, so the response is lost"
	case s.do != doDuplicate:
		st.lastResponse = a.summary()
	}
	st.addLine(where, a.Request, "answer", what)
}

// followUp schedules the phone's next request after it has checked a payment's status in step s:
// s.ifUnused if the idempotency key was unused or is void, or s.ifPending if the payment is still
// in progress.
func (st *stage) followUp(s step, a Response, body responseBody) {
	next := s.ifPending
	switch {
	case s.do == doLastAction:
		st.restoreDevice(a, body)
		return
	case a.Status == http.StatusNotFound || a.BodyState == "VOID":
		next = s.ifUnused
	case a.Status == http.StatusOK:
		return // the payment succeeded
	}

	if next == nil {
		return
	}

	then := *next
	then.at = max(then.at, st.w.Now())
	st.w.After(then.at-st.w.Now(), func() { st.begin(then) })
}
