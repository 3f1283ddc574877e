package engine

import "time"

// Debt is the standing of work that must be done even though its operation has ended without success,
// such as a saga's refund. The state only describes the call. The values are stored.
type Debt string

// The values of [Debt]. Other work has none.
const (
	DebtOwed    Debt = "owed"    // it is listed, can be called again, and is neither pruned nor erased
	DebtSettled Debt = "settled" // an operator has done it by hand, so a call would do it twice
)

// Owed reports whether rec has ended without success, and its work still has to be done.
func (rec *Record) Owed() bool { return rec.Debt == DebtOwed }

// Reopenable reports whether rec has a final state that an operator's "call again" can leave.
func (rec *Record) Reopenable() bool { return rec.State == Failed || rec.Owed() }

// leavesDebt reports whether the change s ends the record with its work still owed.
func (c *change) leavesDebt(s TransitionParams) bool {
	unsuccessful := s.To == Failed || s.To == Void
	return unsuccessful && c.MustSucceed != nil && c.MustSucceed(&c.row.record)
}

// keepIfOwed keeps the row from being pruned if its work still has to be done, like a failed refund;
// see [Debt].
func (r *recordRow) keepIfOwed() {
	if r.record.Owed() {
		r.prune = time.Time{}
	}
}

// settleIfOwed records that an operator has done the owed work of the row by hand; see [Debt]. The
// record can then expire like the rest of its saga.
func (r *recordRow) settleIfOwed() {
	if r.record.Owed() {
		r.record.Debt = DebtSettled
		r.prune = r.record.ExpiresAt
	}
}
