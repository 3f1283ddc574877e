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

// Owed reports whether g has ended without success, and its work still has to be done.
func (g *Guard) Owed() bool { return g.Debt == DebtOwed }

// Reopenable reports whether g has a final state that an operator's "call again" can leave.
func (g *Guard) Reopenable() bool { return g.State == Failed || g.Owed() }

// leavesDebt reports whether the change s ends the record with its work still owed.
func (c *change) leavesDebt(s TransitionParams) bool {
	unsuccessful := s.To == Failed || s.To == Void
	return unsuccessful && c.MustSucceed != nil && c.MustSucceed(&c.row.guard)
}

// keepIfOwed suspends the pruning of a debt.
func (r *guardRow) keepIfOwed() {
	if r.guard.Owed() {
		r.prune = time.Time{}
	}
}

// settleIfOwed ends a debt, and lets the record expire like the rest of its saga.
func (r *guardRow) settleIfOwed() {
	if r.guard.Owed() {
		r.guard.Debt = DebtSettled
		r.prune = r.guard.ExpiresAt
	}
}
