package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/sim"
	"github.com/retryproof/retryproof/retrytype"
)

// The names of the database calls that a scenario's timeline reports, as in sim.StoreCall.Name.
const (
	opClaim         = "claim.begin" // claims an idempotency key, if keys are in a separate database
	opCompleteClaim = "claim.complete"
	opBegin         = "operation.begin"
	opTakeover      = "operation.takeover"
	opClaimWork     = "operation.claim"
	opTransition    = "operation.transition"
	opFinishOutbox  = "outbox.finish"
	opApplyMessage  = "inbox.apply"
	opReadClaim     = "read " + claimsTable
	opReadOperation = "read " + operationsTable
)

// observe adds a database call to the timeline. The simulator reports every committed call,
// including those whose caller crashes before it sees the result.
func (st *stage) observe(call sim.StoreCall) {
	if st.runsSagas { // their operations are not payments
		return
	}

	// The transaction that settles a payment can also write a notification's record, but only to
	// create it. Its ledger postings tell it apart from the calls that send the notification.
	if isSending(call) && !accessTo(call, postingsTable).written {
		st.recordSending(call)
		return
	}

	switch call.Name {
	case opClaim:
		st.recordClaim(accessTo(call, claimsTable))
	case opCompleteClaim:
		st.recordCompletion(accessTo(call, claimsTable))
	case opBegin:
		st.recordBegin(call)
	case opTakeover, opClaimWork:
		st.recordTakeover(call)
	case opTransition:
		st.recordTransition(call)
	case opReadClaim, opReadOperation:
		st.recordSource(call)
	case opFinishOutbox:
		st.recordOutboxDeletes(call)
	case opApplyMessage:
		st.recordInbox(call)
	}
}

// tag returns the label of the scenario step that the running task belongs to, such as "A1". A
// paused request keeps its label even if its server has received other requests since.
func (st *stage) tag() string {
	task := st.w.RunningTask()
	tag, known := st.tasks[task]
	if !known {
		tag = st.tagOf(st.w.Running())
		st.tasks[task] = tag
	}
	return tag
}

// tagOf returns the label of the scenario step that a process is executing. For an API server, that
// is the label of its latest request.
func (st *stage) tagOf(process string) string {
	for _, e := range slices.Backward(st.w.Trace().Events) {
		if e.Process == process && e.Outcome == sim.OutcomeArrived {
			return strings.TrimPrefix(e.Op, sim.OpHTTP)
		}
	}
	return st.tags[process]
}

// actor returns the display name for the owner of a lease token: the label of the request that
// acquired it, or else the token's prefix, such as "resolver" or "webhook".
func (st *stage) actor(token string) string {
	prefix, _, _ := strings.Cut(token, "-")
	return cmp.Or(st.owners[token], prefix)
}

// operationName returns the display name of a payment or refund.
func (st *stage) operationName(op row) string {
	if op.isRefund() {
		return st.names.show(string(op.id()))
	}
	return st.names.payment(string(op.id()))
}

// recordClaim adds to the timeline a request's attempt to claim an idempotency key, or to void it
// (block it from being used).
func (st *stage) recordClaim(claim access) {
	if claim.text("endpoint") != scopeK1.Endpoint {
		return
	}
	if strings.HasPrefix(string(claim.key()), keyK1) { // the "guard" mutant appends a suffix
		st.claimKey = claim.table.Of(claim.values)
	}

	tag := st.tag()
	scope := scopeK1.Endpoint + ":" + claim.text("caller") + ":" + keyName(claim.key())
	owner := claim.text("lease_owner")
	acquired := owner != claim.before.text("lease_owner")
	if acquired {
		st.owners[owner] = tag
	}

	record := st.decodeClaim(claim.row)
	switch {
	case !acquired:
		if record.final() {
			st.from[tag] = fromKeyRecord
		}
		st.addLine("keys", tag, "claim", "%s is %s", scope, record)
	case record.State == keyVoid:
		st.addLine("keys", tag, "void", "%s %s", scope, record)
	default:
		was := choose(claim.before.exists(), "had expired", "was absent")
		fingerprint := st.names.fingerprint(claim.text("fingerprint"))
		st.addLine("keys", tag, "claim", "%s %s: %s, fingerprint %s", scope, was, record, fingerprint)
	}
}

// recordCompletion adds to the timeline that a response was stored in the record of a payment's
// idempotency key.
func (st *stage) recordCompletion(claim access) {
	if claim.written && claim.text("endpoint") == scopeK1.Endpoint {
		st.addLine("keys", st.tag(), "complete", "%s", st.decodeClaim(claim.row))
	}
}

// recordBegin adds to the timeline the transaction that begins a payment or refund, which inserts
// its permanent operation row or finds that it exists.
func (st *stage) recordBegin(call sim.StoreCall) {
	tag := st.tag()
	if st.env.keysDown {
		st.addLine("keys", tag, "claim", "the key store is unreachable: the ledger row decides")
	}

	op := accessTo(call, operationsTable)
	if !op.exists() {
		return
	}
	name := st.operationName(op.row)
	if op.state() != retrytype.StatePending {
		st.from[tag] = cmp.Or(st.from[tag], fromLedgerRow)
	}

	switch {
	case !op.written:
		st.addLine("ledger", tag, "row", "%s is %s", name, op.state())
	case op.state() == retrytype.StateVoid:
		st.addOperation(op.row, tag)
		st.addLine("ledger", tag, "void", "%s VOID: it has not run and never will", name)
	default:
		st.owners[op.text("lease_owner")] = tag
		st.addOperation(op.row, tag)
		st.addLine("ledger", tag, "row", "%s PENDING, before any call", name)
	}
}

// addOperation starts the list of state changes of a payment or refund, unless a request in another
// Region has already started it. by labels the request that created the row.
func (st *stage) addOperation(op row, by string) {
	if len(st.transitions[op.id()]) > 0 {
		return
	}
	st.transitions[op.id()] = []Transition{{At: st.now(), To: string(op.state()), By: by}}

	if !op.isRefund() {
		st.ids = append(st.ids, op.id())
	}
}

// recordTakeover adds to the timeline that a retry or recovery (the resolver) has taken over an
// operation whose lease expired.
func (st *stage) recordTakeover(call sim.StoreCall) {
	op := accessTo(call, operationsTable)
	if !op.written {
		return
	}
	tag, name := st.tag(), st.operationName(op.row)

	// A retry keeps the operation PENDING. Recovery marks it UNKNOWN.
	if op.state() == retrytype.StateUnknown {
		key := "key " + name + ":" + op.name()
		regional := st.w.HomeFailed() && slices.Contains(st.env.without, "region-free-key")
		if regional || slices.Contains(st.env.without, "derived-psp-key") {
			key = "a new key"
		}
		st.addLine(call.Process.Name, tag, "adopt", "takes over %s, UNKNOWN, and calls the PSP again with %s", name, key)
		return
	}

	st.owners[op.text("lease_owner")] = tag
	st.addOperation(op.row, tag)
	st.addLine("ledger", tag, "adopt", "%s takes over the expired lease and %s %s, %s", tag,
		choose(op.before.exists(), "finds", "inserts"), name, op.state())
}

// recordTransition adds to the timeline an attempt to change the state of a payment or refund.
func (st *stage) recordTransition(call sim.StoreCall) {
	op := first(accesses(call, operationsTable), func(a access) bool {
		_, isNotification := sim.NotificationOf(a.table, a.values)
		return a.exists() && !isNotification
	})
	webhook := accessTo(call, inboxTable)
	if !op.exists() {
		return
	}
	tag, name := st.tag(), st.operationName(op.row)

	// A call that a webhook caused also accesses the webhook's inbox row. delivery is then the
	// Webhook.Result to report. evt_1 is the webhook's display name.
	var delivery string
	switch {
	case op.state() != op.before.state():
		delivery = "moves"
		st.recordStateChange(call, op)
	case webhook.inserted():
		delivery = "late"
		st.addLine("webhook", tag, "settle", "evt_1 is recorded; %s is already %s", name, op.state())
	case webhook.exists():
		delivery = "dropped"
		st.addLine("webhook", tag, "settle", "evt_1 is a duplicate: dropped")
	case op.written && op.state() == retrytype.StateUnknown:
		st.addLine("ledger", tag, "unknown", "%s stays UNKNOWN", name)
	default:
		st.addLine("ledger", tag, "settle", "the write is rejected: %s has a different owner", name)
	}

	if webhook.exists() {
		st.hooks = append(st.hooks, Webhook{st.now(), delivery})
	}

	if e := accessTo(call, evidenceTable); e.written && e.text("kind") == "alert" {
		st.addLine(call.Process.Name, tag, "alert", "alerts an operator: the outcome is still UNKNOWN")
	}
}

// recordStateChange adds to the timeline the state change of a payment or refund, and the ledger
// postings, outbox event and audit record that committed with it.
func (st *stage) recordStateChange(call sim.StoreCall, op access) {
	name, by := st.operationName(op.row), st.actor(op.text("changed_by"))
	st.from[by] = choose(op.state().Final(), fromCharge, fromLedgerRow)
	st.transitions[op.id()] = append(st.transitions[op.id()], Transition{
		At:   st.now(),
		From: string(op.before.state()),
		To:   string(op.state()),
		By:   by,
	})

	if r := accessTo(call, payments.PaymentsTable.Name); r.written && !op.isRefund() {
		p := payments.PaymentsTable.Decode(st.store.ID(), r.values)
		st.changes = append(st.changes, change{
			ID:        name + " " + string(p.State),
			Merchant:  p.MerchantID,
			Amount:    p.Amount,
			Succeeded: p.State == retrytype.StateSucceeded,
			At:        st.w.Now(),
		})
	}

	what := fmt.Sprintf("%s %s → %s", name, op.before.state(), op.state())
	if accessTo(call, postingsTable).written {
		what += ", journal entries"
	}
	if event := accessTo(call, outboxTable); event.written {
		st.names.event(event.text("event_id"))
		what += ", outbox row " + st.names.show(event.text("event_id"))
		what += st.recordCredit(call, st.names.show(event.text("event_id")))
	}
	if accessTo(call, evidenceTable).written {
		what += ", audit record"
	}
	st.addLine("ledger", by, "settle", "%s", what)
}

// recordSource notes whether a request's response will come from the idempotency key's record or
// from the ledger row, judging by the rows that the request has read.
func (st *stage) recordSource(call sim.StoreCall) {
	switch tag := st.tag(); {
	case st.decodeClaim(accessTo(call, claimsTable).row).final():
		st.from[tag] = fromKeyRecord
	case accessTo(call, operationsTable).exists():
		st.from[tag] = cmp.Or(st.from[tag], fromLedgerRow)
	}
}

// recordOutboxDeletes adds to the timeline each outbox event that the call has deleted.
func (st *stage) recordOutboxDeletes(call sim.StoreCall) {
	for _, a := range call.Rows {
		if a.Key.Table.Name == outboxTable && a.Written && a.New == nil {
			// The delete may not have read the row, but the event ID is part of its key.
			id := row{a.Key.Table, a.Key.Values()}.text("event_id")
			st.addLine(call.Process.Name, st.tag(), "delete", "deletes outbox row %s", st.names.show(id))
		}
	}
}

// recordInbox adds to the timeline the transaction in which a consumer handles an event: it writes
// the inbox row, the merchant's credit or debit and the buyer's notification, or finds a duplicate.
func (st *stage) recordInbox(call sim.StoreCall) {
	message := accessTo(call, inboxTable)
	event := st.names.show(message.text("event_id"))
	if !message.inserted() {
		st.addLine("ledger", st.tag(), "inbox", "the inbox already has %s: no credit", event)
		return
	}

	// That mutant still writes a row, but under a key that no later delivery has.
	row := choose(slices.Contains(st.env.without, "inbox"), "no inbox row for", "inbox row")
	st.addLine("ledger", st.tag(), "inbox", "one transaction: %s %s%s", row, event, st.recordCredit(call, event))
}

// recordCredit notes the merchant's credit or debit that a call has written for an event, if any. It
// returns a description of that and of the buyer's notification.
func (st *stage) recordCredit(call sim.StoreCall, event string) (what string) {
	for _, posting := range accesses(call, postingsTable) {
		to, isMerchant := strings.CutPrefix(posting.text("account"), payments.MerchantAccount(""))
		if !posting.written || !isMerchant {
			continue
		}

		n, balance := posting.column("amount").Int, st.balance(st.activeRegion(), to)
		st.credits = append(st.credits, Credit{Merchant: to, Amount: n, Event: event, At: st.now()})
		what += fmt.Sprintf(", %s %s %s (%s → %s)",
			choose(n < 0, "debit", "credit"), to, dollars(max(n, -n)), dollars(balance-n), dollars(balance))
	}

	if n, ok := st.writtenNotification(call); ok {
		what += ", " + st.describeNotification(n)
	}
	return what
}

// recordsNotifications reports whether the scenario remembers which notifications were sent. The
// mutant that does not still writes the row, but resets it for every delivery.
func (st *stage) recordsNotifications() bool {
	return !slices.Contains(st.env.without, "intent-record")
}

// writtenNotification returns the notification whose record a call has written, if there is one.
func (st *stage) writtenNotification(call sim.StoreCall) (sim.Notification, bool) {
	if !st.recordsNotifications() {
		return sim.Notification{}, false
	}
	for _, a := range call.Rows {
		if n, ok := sim.NotificationOf(a.Key.Table, a.New); ok && a.Written {
			return n, true
		}
	}
	return sim.Notification{}, false
}

// isSending reports whether a call belongs to the task that sends the notifications.
func isSending(call sim.StoreCall) bool {
	return call.Name != opApplyMessage && slices.ContainsFunc(call.Rows, func(a sim.Access) bool {
		_, ok := sim.NotificationOf(a.Key.Table, a.New)
		return ok
	})
}

// recordSending adds to the timeline that a notification was marked as sent.
func (st *stage) recordSending(call sim.StoreCall) {
	if n, ok := st.writtenNotification(call); ok && n.State != notify.Pending {
		st.addLine("ledger", st.tag(), "mark", "%s", st.describeNotification(n))
	}
}

func (st *stage) describeNotification(n sim.Notification) string {
	return fmt.Sprintf("notification (%s, %s) %s", st.names.show(n.EventID), payments.ChannelPush, n.State)
}
