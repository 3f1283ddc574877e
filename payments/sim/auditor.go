package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// The names of the invariant violations that a simulation reports in [Violation.Rule].
const (
	ViolationDoubleCharge  = "double-charge"        // a payment or order was charged twice
	ViolationDoubleCredit  = "double-credit"        // a merchant was credited or debited twice
	ViolationLostEffect    = "lost-effect"          // a charge or write is missing or unrecorded
	ViolationWrongAmount   = "wrong-amount"         // the wrong amount was moved or reported
	ViolationCrossCaller   = "cross-caller-answer"  // a caller received another caller's response
	ViolationContradictory = "contradictory-answer" // a request's final result changed or was misreported
	ViolationVoidedRan     = "voided-ran"           // an operation reported as void was executed
	ViolationFalseNotDone  = "told-nothing-ran"     // a request reported as not executed was executed
	ViolationStacked       = "stacked-notification" // a buyer got the same push notification twice
	ViolationMissingNotice = "missing-notification" // a buyer was not notified of a payment or refund
	ViolationLostEvent     = "lost-event"           // an event was never published or never handled
	ViolationStuck         = "stuck"                // work was unfinished when the simulation ended
	ViolationUnbalanced    = "unbalanced"           // the ledger's entries or balances do not add up
	ViolationSinkWrong     = "sink-wrong"           // a merchant's daily totals do not sum to its balance
	ViolationNoEvidence    = "no-evidence"          // no audit trail row explains a resolved outcome
	ViolationUnclaimedCall = "unclaimed-call"       // a provider was called more often than the work was claimed
	ViolationInvalidRecord = "invalid-record"       // a write broke an invariant of an operation's record
)

// Violation is a failed invariant.
type Violation struct {
	Seed uint64 `json:"seed"`
	// Rule is one of the Violation constants.
	Rule string `json:"rule"`
	// What describes the failure, and AtSeconds is its virtual time.
	What      string  `json:"what"`
	AtSeconds float64 `json:"at"`
}

// String formats the violation as one line.
func (v Violation) String() string {
	return fmt.Sprintf("seed %d: %s at %.6f s: %s", v.Seed, v.Rule, v.AtSeconds, v.What)
}

// transfer is everything that the auditor has observed about one payment or refund.
type transfer struct {
	id        string
	isRefund  bool
	paymentID string // for a refund, the ID of the refunded payment

	// The fields in this group record what the payment processor did for the payment or refund.
	executions  []string // IDs of the charges or refunds that the processor made
	amount      int64    // total amount that the processor charged or refunded
	refunded    int64    // sum of a payment's refunds, except those that will fail
	attributed  int      // how many of the payment's charges have been added to auditor.orders
	failing     bool     // the refund is pending and will fail
	reversed    bool     // the refund succeeded and the bank will reverse it
	storedError bool     // the processor replays an error for the idempotency key

	// The fields in this group mirror the payment service's database rows for the payment or refund.
	caller, order string
	state         retrytype.State // the stored state, or empty if there is no operation row
	createdAt     time.Time
	claims, calls int             // the attempts that were claimed, and their calls to the processor
	due           time.Time       // when background recovery may take over the unfinished payment or refund
	held          bool            // it is not repeated, because the database may have lost commits
	evidence      []string        // kinds of its audit trail rows, such as "alert" or "resolution"
	settledAs     retrytype.State // first final state that was committed
	settledAt     time.Duration
	// needsEvidence is set if background recovery, a webhook or an operator made the state final. The
	// audit trail (the evidence table) must then record how the outcome was determined.
	needsEvidence bool
	// rolledBack is set if a database failover lost the transaction that made the payment or refund
	// final. The outbox event of that transaction may still be published.
	rolledBack bool
	credits    int // number of merchant credits, or of debits for a refund
	credited   int64
	creditedAt time.Duration
	notice     notice

	// The fields in this group record what HTTP responses, queue messages and push notifications have
	// reported about the payment or refund.
	published, pushes int
	reportedVoid      bool
	announced         bool // an event has told the merchant that it succeeded
}

// auditor checks the payment service's invariants and keeps the first violation.
type auditor struct {
	w         *World
	violation *Violation

	transfers  []*transfer
	unfinished []*transfer // payments and refunds that are not final
	byID       map[string]*transfer

	intents []*Intent
	byName  map[string]*Intent
	byOrder map[string]*Intent
	orders  map[string][]string // IDs of the processor's charges for each order, across all its payments

	// checkedAt is when the database last passed the check that follows a loss of commits.
	checkedAt time.Time

	// seenRefunds is the number of the payment processor's refunds that have been audited.
	seenRefunds int

	responses map[string]*keyHistory     // response history by caller and idempotency key
	requests  map[string]*requestHistory // request history by operation ID

	// externalOnly skips the checks on internal database state. It is set when a built-in [Mutant] (a
	// deliberate bug) is active, because a mutant counts as detected only if it causes damage that a
	// buyer or merchant would notice.
	externalOnly bool
}

func newAuditor(w *World) *auditor {
	return &auditor{
		w:         w,
		byID:      map[string]*transfer{},
		byName:    map[string]*Intent{},
		byOrder:   map[string]*Intent{},
		orders:    map[string][]string{},
		responses: map[string]*keyHistory{},
		requests:  map[string]*requestHistory{},
		externalOnly: slices.ContainsFunc(w.options.Mutants, func(m Mutant) bool {
			return slices.Contains(mutantNames(), m.Name)
		}),
	}
}

// violate records a violation of the invariant named rule, unless one is already recorded.
func (a *auditor) violate(rule, format string, args ...any) {
	if a.violation != nil {
		return
	}
	a.violation = &Violation{
		Seed:      a.w.options.Seed,
		Rule:      rule,
		What:      fmt.Sprintf(format, args...),
		AtSeconds: a.w.now.Seconds(),
	}
	a.w.record("auditor", rule, "violation", a.violation.What)
}

func (a *auditor) watch(i *Intent) {
	a.intents = append(a.intents, i)
	a.byName[i.Name] = i
	a.byOrder[i.order()] = i
}

// order returns the buyer's name and the order ID, because different buyers may use the same order
// ID.
func (i *Intent) order() string { return i.Buyer + " " + i.Order }

// localID strips from an ID the prefix that identifies the database (the installation ID). The
// prefix is random, so it would make the traces of identical simulations differ.
func localID(name string) string {
	if _, id, ok := retrytype.CutInstallation(name); ok {
		return id
	}
	return name
}

// transfer returns the auditor's record of a payment or refund, creating it if necessary. id is the
// ID of the payment or refund, or of an event about it.
func (a *auditor) transfer(id string) *transfer {
	id, _, _ = strings.Cut(localID(id), ":SUCCEEDED")
	id, _, _ = strings.Cut(id, ":FAILED")
	t := a.byID[id]
	if t == nil {
		t = &transfer{id: id, isRefund: strings.HasPrefix(id, "ref_")}
		a.byID[id] = t
		a.transfers = append(a.transfers, t)
	}
	return t
}

// refund returns the auditor's record of refund id, creating it if necessary, and links it to its
// payment.
func (a *auditor) refund(id, paymentID string) *transfer {
	t := a.transfer(id)
	if t.paymentID == "" {
		t.paymentID = localID(paymentID)
	}
	return t
}

// charged audits a new charge at the payment processor. A payment or order must be charged at most
// once, and never if the service reported it as void (guaranteed never to run).
func (a *auditor) charged(r emulator.ChargeRecord) {
	t := a.transfer(r.Reference)
	t.executions = append(t.executions, r.ID)
	t.amount += r.Amount
	if len(t.executions) > 1 {
		a.violate(ViolationDoubleCharge, "payment %s was charged %d times: %v", t.id, len(t.executions), t.executions)
	}

	a.checkVoid(t)
	a.executed(t.id)
	a.attribute(t)
}

// checkVoid checks that the payment processor never executes an operation that a response reports
// as void, whether before or after that response.
func (a *auditor) checkVoid(t *transfer) {
	if t.reportedVoid && len(t.executions) > 0 {
		a.violate(ViolationVoidedRan, "payment or refund %s was reported as void, but the processor executed it: %v",
			t.id, t.executions)
	}
}

// attribute adds a payment's new charges to its order, and checks that the order is charged once
// and for the right amount. The auditor learns the order from the payment's database row, so it
// calls attribute again when that row is written. If it never is, checkFinal reports the unrecorded
// charge.
func (a *auditor) attribute(t *transfer) {
	if t.order == "" || len(t.executions) == t.attributed {
		return
	}
	a.orders[t.order] = append(a.orders[t.order], t.executions[t.attributed:]...)
	t.attributed = len(t.executions)

	if charges := a.orders[t.order]; len(charges) > 1 {
		a.violate(ViolationDoubleCharge, "order %s was charged %d times: %v", t.order, len(charges), charges)
	}
	if i := a.byOrder[t.order]; i != nil && t.amount != i.Amount && t.amount != i.Edited {
		a.violate(ViolationWrongAmount, "order %s has amount %d, but %d was charged", t.order, i.Amount, t.amount)
	}
}

// checkRefunds audits the payment processor's new refunds. Each must execute once, and together
// they must not exceed the charge. action is the fault, if any, that makes the processor delay
// these refunds or fail them later.
func (a *auditor) checkRefunds(action emulator.Action) {
	for _, r := range a.w.core.RefundsAfter(a.seenRefunds) {
		a.seenRefunds++
		if r.Reference == "" { // made in the dashboard
			continue
		}
		a.w.counts.Refunds++

		t, payment := a.refund(r.Reference, r.Payment), a.transfer(r.Payment)
		t.executions = append(t.executions, r.ID)
		t.amount += r.Amount
		t.failing, t.reversed = action == emulator.FailPending, action == emulator.FailLater
		a.w.adjusted = a.w.adjusted || t.reversed
		if !t.failing && !t.reversed {
			payment.refunded += r.Amount
		}

		if len(t.executions) > 1 {
			a.violate(ViolationWrongAmount, "refund %s of amount %d was executed %d times",
				t.id, r.Amount, len(t.executions))
		}
		if payment.refunded > payment.amount {
			a.violate(ViolationWrongAmount, "payment %s has amount %d, but its refunds sum to %d",
				payment.id, payment.amount, payment.refunded)
		}
		a.checkVoid(t)
		a.executed(t.id)
	}
}

// sent audits an event that is being sent to the queue. The success or failure that it reports must be
// committed, unless a failover or a restore has since lost that commit. Events about adjustments, such
// as disputes, are not checked.
func (a *auditor) sent(m queue.Message) {
	if isAdjustment(m.ID) {
		return
	}

	t := a.transfer(m.ID)
	t.published++
	succeeded := !strings.Contains(m.ID, ":FAILED")
	t.announced = t.announced || succeeded
	committed := t.settledAs != "" && succeeded == (t.settledAs == retrytype.StateSucceeded)
	if !committed && !t.rolledBack {
		a.violate(ViolationContradictory,
			"event %s was published, but the result that it reports is not committed; the operation "+
				"is in state %q", m.ID, t.state)
	}
}

// isAdjustment reports whether id, an event ID or a ledger reference, belongs to an adjustment: a
// balance change that starts at the payment processor, such as a dispute.
func isAdjustment(id string) bool { return strings.HasPrefix(localID(id), "adj_") }

// credited audits a posting to a merchant's account. The amount is negative for a refund.
func (a *auditor) credited(t *transfer, amount int64) {
	verb := "credited"
	if t.isRefund {
		verb, amount = "debited", -amount
	}
	t.credits++
	t.credited, t.creditedAt = t.credited+amount, a.w.now

	if t.credits > 1 {
		a.violate(ViolationDoubleCredit, "%s was %s %d times", t.id, verb, t.credits)
	}
	if t.credited > t.amount || amount < 0 {
		a.violate(ViolationWrongAmount, "for payment or refund %s, the merchant was %s %d, but the processor's amount is %d",
			t.id, verb, t.credited, t.amount)
	}
}
