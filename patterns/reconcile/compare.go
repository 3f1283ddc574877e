package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Entry is a record of an operation, such as a charge, kept by either the application (local) or
// the provider (remote).
type Entry struct {
	// Reference is the application's ID for the operation, by which local and remote entries are
	// matched. It is empty for a remote entry that the application did not create.
	Reference string `json:"reference"`
	// Ref is the provider's ID, such as "ch_1". It is empty in a local entry until it is known.
	Ref string `json:"ref"`
	// Amount is in minor units of Currency, such as cents, as the provider defines them.
	Amount   int64  `json:"amount"`
	Currency string `json:"currency"`
	// Formatted is the amount for display, such as "USD 30.00". Defaults to Amount and Currency.
	Formatted string `json:"formatted,omitempty"`
	// State is the operation's outcome according to the system that keeps this entry, the
	// application or the provider. It need not be final.
	State retrytype.State `json:"state"`
	// At is when the application or the provider created this entry.
	At time.Time `json:"at"`
}

// Kind is the way in which the application's records and the provider's differ in a [Difference].
type Kind string

const (
	// MissingLocal is the [Kind] of difference in which an operation succeeded at the provider and
	// the application has no record of it.
	MissingLocal Kind = "missing-local"
	// MissingRemote is the [Kind] of difference in which a local entry succeeded and the provider
	// has no record of it, or has several of which none succeeded.
	MissingRemote Kind = "missing-remote"
	// AmountMismatch is the [Kind] of difference in which the application and the provider recorded
	// different amounts or currencies.
	AmountMismatch Kind = "amount-mismatch"
	// OutcomeMismatch is the [Kind] of difference in which the application's record is final, and
	// the operation succeeded according to either the application or the provider, but not both.
	OutcomeMismatch Kind = "outcome-mismatch"
	// RefMismatch is the [Kind] of difference in which the application and the provider both
	// recorded a success, but with different provider IDs (Entry.Ref).
	RefMismatch Kind = "ref-mismatch"
	// Duplicate is the [Kind] of difference in which the operation succeeded more than once at the
	// provider.
	Duplicate Kind = "duplicate"
	// SettledLate is the [Kind] of difference in which the provider created its successful entry
	// more than [Config].Late after the application created its own, because of a delayed request
	// or a retry.
	SettledLate Kind = "settled-late"
	// Resolvable is the [Kind] of difference in which the application does not know the outcome and
	// the provider has a final one, which [Run] records locally if Config.Settle is set.
	Resolvable Kind = "resolvable"
	// Unresolved is the [Kind] of difference in which the application still does not know an
	// operation's outcome: the provider's entry is missing or pending, there are several and none
	// succeeded, or it shows a failure but an attempt outside the listed period may have succeeded.
	Unresolved Kind = "unresolved"
)

// Difference is one disagreement between the application's records and the provider's.
type Difference struct {
	Kind Kind `json:"kind"`
	// Local is the application's entry and Remote is the provider's. Either is nil if it does not
	// exist.
	Local  *Entry `json:"local,omitempty"`
	Remote *Entry `json:"remote,omitempty"`
	// Detail describes the difference for an operator.
	Detail string `json:"detail"`
	// Settled reports that the application's entry, whose outcome was unknown, was updated with the
	// provider's outcome.
	Settled bool `json:"settled,omitempty"`
	// Error is the error message if Ledger.Settle failed to store the provider's outcome locally.
	// The write may still have committed; run the reconciliation again.
	Error string `json:"error,omitempty"`
}

// compare matches local and remote entries by Reference and returns their differences, ordered by
// reference and kind. A remote success created more than late after its local entry is reported as
// SettledLate.
//
// complete reports whether remote includes every remote entry for a given local one. That matters
// because a failed remote entry proves that the operation failed only if there was no other attempt.
func compare(local, remote []Entry, late time.Duration, complete func(*Entry) bool) []Difference {
	ours := map[string]*Entry{}
	for i := range local {
		ours[local[i].Reference] = &local[i]
	}

	theirs := map[string][]*Entry{}
	var out []Difference
	for i := range remote {
		r := &remote[i]
		if r.Reference == "" || ours[r.Reference] == nil {
			if r.State == retrytype.StateSucceeded {
				detail := fmt.Sprintf("operation %s for %s succeeded at the provider but has no local record", r.Ref, amount(r))
				out = append(out, Difference{Kind: MissingLocal, Remote: r, Detail: detail})
			}
			continue
		}
		theirs[r.Reference] = append(theirs[r.Reference], r)
	}

	for i := range local {
		out = append(out, compareOne(&local[i], theirs[local[i].Reference], late, complete(&local[i]))...)
	}
	slices.SortStableFunc(out, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.reference(), b.reference()), cmp.Compare(a.Kind, b.Kind))
	})
	return out
}

func (d Difference) reference() string {
	if d.Local != nil {
		return d.Local.Reference
	}
	return d.Remote.Reference
}

func amount(e *Entry) string {
	if e.Formatted != "" {
		return e.Formatted
	}
	return fmt.Sprintf("%d %s", e.Amount, e.Currency)
}

// compareOne compares a local entry with theirs, the provider's entries for the same reference. If
// complete is false, some of the provider's entries may be missing from theirs, so a success in it
// is conclusive but a failure or the absence of a success is not.
func compareOne(l *Entry, theirs []*Entry, late time.Duration, complete bool) []Difference {
	r, successes := pickRemote(theirs, l.Ref)
	var out []Difference
	report := func(k Kind, format string, args ...any) {
		out = append(out, Difference{Kind: k, Local: l, Remote: r, Detail: fmt.Sprintf(format, args...)})
	}

	if successes > 1 {
		report(Duplicate, "the operation succeeded %d times at the provider", successes)
	}
	switch {
	case r != nil && (r.Amount != l.Amount || r.Currency != l.Currency) && amountMatters(l, r):
		report(AmountMismatch, "amounts differ: %s (%s) at the provider, %s (%s) locally",
			amount(r), formatState(r), amount(l), l.State)
		// With another amount, the provider's entry proves nothing about the outcome of l.
		return out
	case !l.State.Final():
		if kind, detail := compareUnknown(l, r, successes, complete); kind != "" {
			report(kind, "%s", detail)
		}
	default:
		if kind, detail := compareFinal(l, r, complete); kind != "" {
			report(kind, "%s", detail)
		}
	}

	if r != nil && r.State == retrytype.StateSucceeded && r.At.Sub(l.At) > late {
		report(SettledLate, "the provider's record was created %v after the local record", r.At.Sub(l.At).Round(time.Second))
	}
	return out
}

// compareUnknown compares the local entry l, whose outcome is not final, with the provider's entry r
// and returns the kind of difference and its description. Both are empty if the operation succeeded
// more than once at the provider. successes is the number of successful entries at the provider.
// complete reports whether all of the provider's entries for l were listed; only then does a failure
// resolve the outcome.
func compareUnknown(l, r *Entry, successes int, complete bool) (Kind, string) {
	switch failed := r != nil && r.State == retrytype.StateFailed; {
	case successes == 1 || failed && complete:
		return Resolvable, fmt.Sprintf("the operation is %s locally but %s at the provider", l.State, r.State)
	case failed:
		return Unresolved, fmt.Sprintf("the operation is %s locally and %s at the provider, "+
			"but its local record from %s is outside the period being reconciled, "+
			"so the provider may have other attempts; reconcile a period that includes the record",
			l.State, r.State, l.At.UTC().Format(time.RFC3339))
	case successes == 0:
		return Unresolved, fmt.Sprintf("the operation is %s locally; "+
			"the provider lists no outcome, which is not proof of failure", l.State)
	}
	return "", ""
}

// compareFinal compares the final local entry l with the provider's entry r, which may be nil, and
// returns the kind of difference and its description. Both are empty if it finds no difference. If
// complete is false, some of the provider's entries for l may not have been listed. A local success
// is then no difference if r is nil, or is unsuccessful and has a different provider ID than l.
func compareFinal(l, r *Entry, complete bool) (Kind, string) {
	succeeded := r != nil && r.State == retrytype.StateSucceeded
	switch {
	case l.State != retrytype.StateSucceeded && succeeded:
		return OutcomeMismatch, fmt.Sprintf("the operation is %s locally but %s at the provider", l.State, formatState(r))
	case l.State != retrytype.StateSucceeded:
		return "", ""
	case !complete && (r == nil || !succeeded && r.Ref != l.Ref):
		return "", "" // the success may lie outside the listed range
	case r == nil:
		return MissingRemote, "the operation SUCCEEDED locally but is missing at the provider"
	case !succeeded:
		return OutcomeMismatch, fmt.Sprintf("the operation is %s locally but %s at the provider", l.State, formatState(r))
	case l.Ref != "" && r.Ref != l.Ref:
		return RefMismatch, fmt.Sprintf("the provider's ID is recorded as %s locally but %s at the provider", l.Ref, r.Ref)
	}
	return "", ""
}

// amountMatters reports whether different amounts in the local entry l and the remote entry r count
// as an AmountMismatch. They do if both entries succeeded, or if r would resolve the unknown
// outcome of l.
func amountMatters(l, r *Entry) bool {
	return !l.State.Final() && r.State != retrytype.StateUnknown ||
		l.State == retrytype.StateSucceeded && r.State == retrytype.StateSucceeded
}

// formatState returns the state of e for display. A non-final entry that has a provider ID is shown
// as "undecided", because it is pending at the provider rather than unknown.
func formatState(e *Entry) string {
	if e.State == retrytype.StateUnknown && e.Ref != "" {
		return "undecided"
	}
	return string(e.State)
}

// pickRemote chooses the provider's entry to compare with a local one, and counts the successes in
// theirs. It prefers the success whose provider ID is ref, then any success. Without a success, it
// returns the only entry, or nil if there is not exactly one.
func pickRemote(theirs []*Entry, ref string) (*Entry, int) {
	var picked *Entry
	successes := 0
	for _, r := range theirs {
		if r.State == retrytype.StateSucceeded {
			if successes == 0 || ref != "" && r.Ref == ref {
				picked = r
			}
			successes++
		}
	}
	if successes == 0 && len(theirs) == 1 {
		picked = theirs[0]
	}
	return picked, successes
}
