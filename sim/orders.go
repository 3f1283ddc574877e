package sim

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The services that a simulation can run, selected by [Plan.Workload].
const (
	WorkloadPayments = "payments" // simulate the payment service
	WorkloadOrders   = "orders"   // simulate a sample order service built on the library
)

// orderRoute is an HTTP endpoint of the sample order service.
type orderRoute struct {
	method, path string
	// publishes is set if the route's handler runs in a transaction (Keys.Tx) and publishes an
	// event, for which the subscriber must record exactly one shipment.
	publishes bool
	charges   bool
}

var orderRoutes = []orderRoute{
	{method: http.MethodPost, path: "/orders", publishes: true},
	{method: http.MethodPost, path: "/checkout", publishes: true},
	{method: http.MethodPut, path: "/orders/1", publishes: true},
	{method: http.MethodDelete, path: "/orders/1", publishes: true},
	{method: http.MethodPost, path: "/top-ups", charges: true},
	{method: http.MethodPost, path: "/webhooks/deposits"},
	{method: http.MethodPost, path: "/webhooks/disputes"},
}

// orderIntent holds the responses and side effects observed for one request to the sample order
// service, across all of its retries.
type orderIntent struct {
	orderRoute
	name string

	response  *Reply         // the first final response, which retries must repeat
	notDone   []string       // IDs of the attempts that were reported as having had no effect
	entries   []journalEntry // side effects committed by the request's handler
	shipments int
	emails    int
	charged   int
	money     string // what the card processor charged
	declined  bool
}

func (i *orderIntent) String() string { return fmt.Sprintf("%s (%s %s)", i.name, i.method, i.path) }

// orderAuditor checks the invariants of the sample order service ([WorkloadOrders]), such as that
// each request takes effect exactly once.
type orderAuditor struct {
	w       *World
	intents []*orderIntent
	byName  map[string]*orderIntent
}

// runOrders simulates the sample order service: each buyer sends one request to every HTTP route
// and retries it until it gets a final response.
func runOrders(p Plan) (Result, error) {
	if len(p.Mutants) > 0 {
		return Result{}, errors.New("sim: mutants apply only to the payments workload")
	}
	r, err := newSubjectRun(p)
	if err != nil {
		return Result{}, err
	}
	defer r.w.Close()

	a := &orderAuditor{w: r.w, byName: map[string]*orderIntent{}}
	for n := range p.Buyers * len(orderRoutes) {
		intent := &orderIntent{orderRoute: orderRoutes[n%len(orderRoutes)], name: fmt.Sprint("req-", n)}
		a.intents, a.byName[intent.name] = append(a.intents, intent), intent
	}

	cards := &cardProcessor{audit: a, replies: map[string]error{}}
	deploy := newRollout(r)
	r.served, r.unfinished = a.served, a.unshipped
	return r.run(Subject{
		Handler: func(env Env) (http.Handler, error) { return newOrderService(env, cards, deploy.release()) },
		Request: a.request,
		Check:   func([]int) error { return a.check() },
		Intents: len(a.intents),
	})
}

// request returns the nth distinct request of the order workload. All requests have the same
// idempotency key, so only the caller and the route distinguish them.
func (a *orderAuditor) request(n int) Message {
	intent := a.intents[n]
	query := "?intent=" + intent.name
	if intent.charges {
		query += fmt.Sprint("&amount=", 100+n, "&currency=", []string{"JPY", "JPY", ""}[n%3])
	}
	return Message{
		Label:  intent.name,
		Method: intent.method,
		Path:   intent.path + query,
		Token:  fmt.Sprint("u", n/len(orderRoutes)),
		Key:    "key",
		Body:   []byte("{}"),
	}
}

// served audits a response, whether or not it reaches the client. All final responses to one
// request and its retries must be identical.
func (a *orderAuditor) served(m Message, r Reply) {
	intent := a.byName[m.Label]
	problem, _ := idempotency.ParseProblem(r.Body)
	rolledBack := intent.publishes && r.Status >= 400 && problem.Code != retrytype.CodeUnknown
	if rolledBack || r.Header.Get(headerOutcome) == retrytype.NotDone.String() {
		intent.notDone = append(intent.notDone, m.Header.Get(headerAttempt))
	}
	if !isFinal(r.Status) {
		return
	}

	if intent.response == nil {
		intent.response = &r
	}
	if err := a.check(); err != nil { // a duplicate effect is the more useful diagnosis
		a.w.audit.violate(ViolationInvariant, "%v", err)
	}

	first := intent.response
	sameLocation := r.Header.Get("Location") == first.Header.Get("Location")
	if r.Status != first.Status || !sameLocation || !bytes.Equal(r.Body, first.Body) {
		a.w.audit.violate(ViolationContradictory, "%v returned %d %s, then %d %s",
			intent, first.Status, first.Body, r.Status, r.Body)
	}
}

var disputesTable = tableNamed("conflicts")

// load reads from the database the effects that have been committed for each request.
func (a *orderAuditor) load() error {
	for _, intent := range a.intents {
		intent.entries, intent.shipments = intent.entries[:0], 0
	}

	conflicts, err := a.w.home.List(background, store.List{Table: disputesTable, Limit: 1000})
	if err != nil {
		return err
	}
	for _, row := range conflicts {
		id, detail := Column(disputesTable, row, "operation_id").Text, Column(disputesTable, row, "detail").Text
		intent := a.byName[id]
		if intent == nil {
			return fmt.Errorf("the database records contradictory outcomes for operation %s, "+
				"but no simulated request created that operation: %s", id, detail)
		}
		intent.entries = append(intent.entries, journalEntry{attempt: detail})
	}

	return journal.Each(background, a.w.home, store.List{}, func(e *journalEntry) bool {
		if intent := a.byName[e.intent]; e.shipped {
			intent.shipments++
		} else {
			intent.entries = append(intent.entries, *e)
		}
		return true
	})
}

func (a *orderAuditor) check() error {
	if err := a.load(); err != nil {
		return err
	}
	for _, intent := range a.intents {
		if rule, problem := intent.violation(); rule != "" {
			a.w.audit.violate(rule, "%v %s", intent, problem)
		}
	}
	return nil
}

// violation returns the first invariant that this request's effects or response violate, with a
// description. rule is empty if there is none.
func (i *orderIntent) violation() (rule, problem string) {
	applied := len(i.entries)
	succeeded := i.response != nil && i.response.Status < 400

	switch {
	case i.charged > 1:
		return ViolationDoubleCharge, "charged the card more than once"
	case applied > 1:
		return ViolationDoubleEffect, "committed its database writes more than once"
	case i.shipments > applied:
		return ViolationDoubleEffect, fmt.Sprintf("caused %d shipments but committed only %d orders", i.shipments, applied)
	case i.emails > i.shipments:
		return ViolationDoubleEffect, fmt.Sprintf("sent %d emails for %d shipments", i.emails, i.shipments)
	case i.charges && applied > i.charged:
		return ViolationLostEffect, "recorded an order as paid, but the card was never charged"
	case applied == 1 && i.entries[0].money != i.money:
		return ViolationWrongAmount, fmt.Sprintf("charged %s but booked %s", i.money, i.entries[0].money)
	case succeeded && applied == 0:
		return ViolationLostEffect, fmt.Sprintf("returned HTTP status %d but committed no database writes", i.response.Status)
	case succeeded && !bytes.Contains(i.response.Body, []byte(i.entries[0].id)):
		return ViolationContradictory, "returned a success response from an attempt whose transaction did not commit"
	case i.response != nil && !succeeded && !i.declined:
		return ViolationContradictory, fmt.Sprintf("is a valid request but failed with status %d", i.response.Status)
	case applied == 1 && slices.Contains(i.notDone, i.entries[0].attempt):
		return ViolationFalseNotDone, "committed its writes in an attempt that was reported to the client as having no effect"
	}
	return "", ""
}

// unshipped returns the number of orders whose event has not been handled, or whose email has
// not been attempted.
func (a *orderAuditor) unshipped() (n int) {
	_ = a.load() // the final check reports the error
	for _, intent := range a.intents {
		if intent.publishes && intent.shipments == 0 {
			n++
		}
	}

	operations, _ := a.w.home.List(background, store.List{Table: operationsTable, Limit: 1000})
	for _, row := range operations {
		if stateOf(operationsTable, row) == string(retrytype.StateScheduled) {
			n++
		}
	}
	return n
}

// Observe implements retryproof.Observer: it adds the library's replays, takeovers and other
// recovery events to the simulation's [Counts].
func (a *orderAuditor) Observe(o retryproof.Observation) {
	switch counts := &a.w.counts; o.Event {
	case "replay":
		counts.Replays++
	case "takeover":
		counts.Takeovers++
	case "fenced":
		counts.Fenced++
	case "recovered":
		counts.Resolved++
	case "duplicate":
		counts.InboxDuplicates++
	}
}

// cardProcessor is the order service's simulated payment processor. Like Stripe, it replays its
// first reply for each idempotency key, even a server error. After such an error, only a lookup can
// find the charge.
type cardProcessor struct {
	audit   *orderAuditor
	replies map[string]error
}

var errProcessor = errors.New("card processor returned 500")

func (c *cardProcessor) charge(key string, t topUp) error {
	w, intent := c.audit.w, c.audit.byName[t.Intent]
	if t.money != t.Accepted {
		w.audit.violate(ViolationWrongAmount, "%v was accepted as %s but sent to the card processor as %s", intent, t.Accepted, t.money)
	}
	if reply, seen := c.replies[key]; seen {
		return reply
	}

	intent.money = t.money
	var reply error
	if w.chance(w.chaos.Decline) {
		w.counts.Declines++
		intent.declined, reply = true, &retryproof.Failure{Code: "card_declined"}
	} else if intent.charged++; w.chance(w.chaos.Error500) {
		reply = errProcessor
	}

	c.replies[key] = reply
	return reply
}

func (c *cardProcessor) find(key string) error {
	reply, seen := c.replies[key]
	switch {
	case !seen:
		return errors.New("charge not found")
	case errors.Is(reply, errProcessor):
		return nil
	}
	return reply
}
