package sim

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// committed audits the rows written by one committed database update of the payment service.
func (a *auditor) committed(c StoreCall) {
	for i := range c.Rows {
		row := &c.Rows[i]
		if !row.Written {
			continue
		}

		a.mirror(row.Key, row.New)
		notification, isNotification := NotificationOf(row.Key.Table, row.New)
		switch {
		case row.New == nil:
		case isNotification:
			a.notificationWritten(row, notification)
		case row.Key.Table == operationsTable:
			a.transitioned(row)
		case row.Key.Table == postingsTable:
			a.posted(row.New)
		}

		if err := engine.CheckWrite(row.Key, row.Old, row.New, time.Time{}); err != nil && !a.externalOnly {
			a.violate(ViolationInvalidRecord, "%v", err)
		}
	}
}

// mirror updates the auditor's view of the database after a row was written. A nil row means that
// it was deleted.
func (a *auditor) mirror(key store.Key, row store.Row) {
	if n, ok := NotificationOf(key.Table, row); ok {
		a.mirrorNotification(key, row, n)
		return
	}

	id := key.At[0].Text // the first column of the primary key
	switch table := key.Table; table {
	case operationsTable:
		a.mirrorOperation(a.transfer(id), row)
	case paymentsTable:
		if t := a.transfer(id); row != nil {
			t.caller = Column(table, row, "caller").Text
			t.order = t.caller + " " + Column(table, row, "order_id").Text
			a.attribute(t)
		}
	case refundsTable:
		a.refund(id, Column(table, row, "payment_id").Text)
	case evidenceTable:
		if row != nil {
			t := a.transfer(Column(table, row, "operation_id").Text)
			t.evidence = append(t.evidence, Column(table, row, "kind").Text)
		}
	case queuesTable:
		// The row without a queue name records the check that follows a loss of commits.
		if key.At[1].Text == "" {
			a.checkedAt = timeColumn(table, row, "checked_at")
		}
	}

	a.w.track(key, row)
}

// mirrorOperation copies an operation's row to t, the auditor's record of that payment or refund,
// and keeps a.unfinished up to date. A RELEASED row, whose key was freed, counts as absent.
func (a *auditor) mirrorOperation(t *transfer, row store.Row) {
	if stateOf(operationsTable, row) == "RELEASED" {
		row = nil
	}

	t.state = retrytype.State(stateOf(operationsTable, row))
	t.createdAt = timeColumn(operationsTable, row, "created_at")
	t.held = Column(operationsTable, row, "held").Int != 0

	a.unfinished = remove(a.unfinished, t)
	if row == nil || t.state.Final() {
		return
	}
	a.unfinished = append(a.unfinished, t)
	t.due = a.dueAt(row)
}

// dueAt returns when the next attempt at an unfinished operation may begin. That is its scheduled
// time, but not before its lease and the clock skew margin have expired.
func (a *auditor) dueAt(row store.Row) time.Time {
	margin := cmp.Or(a.w.options.Config.Margin, time.Second)
	due := timeColumn(operationsTable, row, "next_attempt_at")
	if lease := timeColumn(operationsTable, row, "lease_expires_at").Add(margin); lease.After(due) {
		return lease
	}
	return due
}

// transitioned audits a write to an operation's row. If the write makes the state final, it notes
// whether the service must also store an audit trail row that records how the outcome was
// determined.
func (a *auditor) transitioned(row *Access) {
	t := a.transfer(row.Key.At[0].Text)
	if isClaim(row) {
		t.claims++
	}

	becameFinal := t.state.Final() && t.settledAs == ""
	existed := row.Old != nil && stateOf(operationsTable, row.Old) != "RELEASED"
	if becameFinal && existed {
		// No audit trail row is needed if the attempt that holds the lease finishes a PENDING
		// operation. Every other way to finish an existing operation needs one.
		byOwner := Column(operationsTable, row.New, "changed_by") == Column(operationsTable, row.Old, "lease_owner")
		t.needsEvidence = !byOwner || stateOf(operationsTable, row.Old) != "PENDING"
	}
	a.becomes(t, t.state)
}

// becomes records the first final state of the payment or refund t, and reports a violation if the
// state changes after that.
func (a *auditor) becomes(t *transfer, state retrytype.State) {
	switch {
	case t.settledAs == "":
		if state.Final() {
			t.settledAs, t.settledAt = state, a.w.now
		}
	case t.settledAs != state && !a.externalOnly:
		a.violate(ViolationContradictory, "payment or refund %s changed from final state %s to %s", t.id, t.settledAs, state)
	}
}

// posted audits a new ledger posting if it credits or debits a merchant for a payment or refund.
func (a *auditor) posted(row store.Row) {
	ref := Column(postingsTable, row, "ref").Text
	account := Column(postingsTable, row, "account").Text
	if strings.HasPrefix(account, "merchant:") && !strings.HasPrefix(ref, "opening:") && !isAdjustment(ref) {
		a.credited(a.transfer(ref), Column(postingsTable, row, "amount").Int)
	}
}

// anyUnknown reports whether any payment or refund is in state UNKNOWN.
func (a *auditor) anyUnknown() bool {
	return slices.ContainsFunc(a.unfinished, func(t *transfer) bool { return t.state == retrytype.StateUnknown })
}

// anyHeld reports whether any payment or refund is held after a loss of commits.
func (a *auditor) anyHeld() bool {
	return slices.ContainsFunc(a.unfinished, func(t *transfer) bool { return t.held })
}

// failover resets the auditor's copy of the database after a failover or a restore has lost the
// commits made after the given time. A payment that became final in a lost commit may be reported as
// processing again, but never with a different result.
func (a *auditor) failover(after time.Duration) {
	for _, t := range a.transfers {
		if t.settledAt > after {
			t.settledAs, t.settledAt, t.needsEvidence, t.rolledBack = "", 0, false, true
		}
		if t.creditedAt > after {
			t.credits, t.credited = 0, 0
		}
		t.state, t.evidence, t.notice.markedSent = "", nil, false
	}

	a.unfinished, a.w.backlog = nil, newBacklog()
	for _, stored := range a.w.dump(operationsTable, evidenceTable, outboxTable, slotsTable) {
		a.mirror(stored.Key, stored.Row)
	}

	// The service cannot rebuild a voided key whose row was lost, so the auditor no longer holds it to
	// that promise. [auditor.checkOrder] still checks the order.
	for _, t := range a.transfers {
		t.reportedVoid = t.reportedVoid && t.state != ""
	}
	for _, history := range a.responses { // order: entries are independent
		if t := a.byID[history.id]; history.final != "" && (t == nil || t.settledAs == "") {
			// The final state was lost, so a retry may see an unfinished state again. Moving finalAt
			// into the far future makes [auditor.checkConsistent] allow that. If the lost row was
			// VOID, the key may even run after all, so that result is discarded.
			history.finalAt = math.MaxInt64
			if history.final == "VOID" && t != nil && t.state == "" {
				history.final = ""
			}
		}
	}
	for id, r := range a.requests { // order: entries are independent
		t := a.byID[id]
		r.rowLost = t == nil || t.state == ""

		// A Region failure cancels an earlier promise that the operation was not executed. A restore
		// does not.
		r.reportedNotDone = r.reportedNotDone && !a.w.homeFailed
	}
}
