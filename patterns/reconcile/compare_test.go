package reconcile_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/retrytype"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func entry(reference, ref string, amount int64, state retrytype.State) reconcile.Entry {
	return reconcile.Entry{Reference: reference, Ref: ref, Amount: amount, Currency: "USD", State: state, At: start}
}

func (c comparison) remote() []reconcile.Entry {
	var out []reconcile.Entry
	for i, state := range c.theirs {
		out = append(out, entry("pay_1", fmt.Sprintf("ch_%d", i+1), 3000, state))
	}

	for _, change := range c.change {
		change(&out[len(out)-1])
	}
	return out
}

// comparison is one local record (ch_1 if it succeeded) and its remote entries. change modifies
// the last remote entry.
type comparison struct {
	name   string
	local  retrytype.State
	theirs []retrytype.State
	change []func(*reconcile.Entry)
	want   []reconcile.Kind
}

type (
	states = []retrytype.State
	kinds  = []reconcile.Kind
)

func changed(f ...func(*reconcile.Entry)) []func(*reconcile.Entry) { return f }

func otherAmount(e *reconcile.Entry)   { e.Amount = 2900 }
func otherCurrency(e *reconcile.Entry) { e.Currency = "EUR" }
func otherRef(e *reconcile.Entry)      { e.Ref = "ch_9" }
func inTime(e *reconcile.Entry)        { e.At = start.Add(time.Minute) }
func late(e *reconcile.Entry)          { e.At = start.Add(time.Minute + time.Second) }

var comparisons = []comparison{
	{name: "both succeeded", local: retrytype.StateSucceeded, theirs: states{retrytype.StateSucceeded}},
	{name: "both failed", local: retrytype.StateFailed, theirs: states{retrytype.StateFailed}},
	{name: "failed locally, nothing remotely", local: retrytype.StateFailed},
	{name: "void locally, nothing remotely", local: retrytype.StateVoid},
	{name: "failed locally, undecided remotely", local: retrytype.StateFailed, theirs: states{retrytype.StateUnknown}},
	{
		name:   "a decline beside the success",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded, retrytype.StateFailed},
	},

	{name: "missing remotely", local: retrytype.StateSucceeded, want: kinds{reconcile.MissingRemote}},
	{
		name:   "two declines for one success",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateFailed, retrytype.StateFailed},
		want:   kinds{reconcile.MissingRemote},
	},
	{
		name:   "failed remotely",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateFailed},
		want:   kinds{reconcile.OutcomeMismatch},
	},
	{
		name:   "undecided remotely",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateUnknown},
		want:   kinds{reconcile.OutcomeMismatch},
	},
	{
		name:   "failed locally",
		local:  retrytype.StateFailed,
		theirs: states{retrytype.StateSucceeded},
		want:   kinds{reconcile.OutcomeMismatch},
	},
	{
		name:   "void locally",
		local:  retrytype.StateVoid,
		theirs: states{retrytype.StateSucceeded},
		want:   kinds{reconcile.OutcomeMismatch},
	},
	{
		name:   "void locally, another amount",
		local:  retrytype.StateVoid,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherAmount),
		want:   kinds{reconcile.OutcomeMismatch},
	},
	{
		name:   "failed locally, another amount",
		local:  retrytype.StateFailed,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherAmount),
		want:   kinds{reconcile.OutcomeMismatch},
	},

	{
		name:   "another amount",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherAmount),
		want:   kinds{reconcile.AmountMismatch},
	},
	{
		name:   "another currency",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherCurrency),
		want:   kinds{reconcile.AmountMismatch},
	},
	{
		name:   "another name",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherRef),
		want:   kinds{reconcile.RefMismatch},
	},

	{
		name:   "twice",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded, retrytype.StateSucceeded},
		want:   kinds{reconcile.Duplicate},
	},
	{
		name:   "twice, ours among them in any order",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateFailed, retrytype.StateSucceeded, retrytype.StateSucceeded},
		change: changed(func(e *reconcile.Entry) { e.Ref = "ch_1" }),
		want:   kinds{reconcile.Duplicate},
	},
	{
		name:   "twice, unknown locally",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateSucceeded, retrytype.StateSucceeded},
		want:   kinds{reconcile.Duplicate},
	},
	{
		name:   "twice, void locally",
		local:  retrytype.StateVoid,
		theirs: states{retrytype.StateSucceeded, retrytype.StateSucceeded},
		want:   kinds{reconcile.Duplicate, reconcile.OutcomeMismatch},
	},

	{
		name:   "a little later",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded},
		change: changed(inTime),
	},
	{
		name:   "late",
		local:  retrytype.StateSucceeded,
		theirs: states{retrytype.StateSucceeded},
		change: changed(late),
		want:   kinds{reconcile.SettledLate},
	},
	{
		name:   "late, unknown locally",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateSucceeded},
		change: changed(late),
		want:   kinds{reconcile.Resolvable, reconcile.SettledLate},
	},
	{
		name:   "a late decline",
		local:  retrytype.StateFailed,
		theirs: states{retrytype.StateFailed},
		change: changed(late),
	},

	{
		name:   "unknown locally, succeeded remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateSucceeded},
		want:   kinds{reconcile.Resolvable},
	},
	{
		name:   "pending locally, succeeded remotely",
		local:  retrytype.StatePending,
		theirs: states{retrytype.StateSucceeded},
		want:   kinds{reconcile.Resolvable},
	},
	{
		name:   "unknown locally, declined remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateFailed},
		want:   kinds{reconcile.Resolvable},
	},
	{
		name:   "unknown locally, success and decline remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateFailed, retrytype.StateSucceeded},
		want:   kinds{reconcile.Resolvable},
	},
	{name: "unknown locally, nothing remotely", local: retrytype.StateUnknown, want: kinds{reconcile.Unresolved}},
	{
		name:   "unknown locally, undecided remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateUnknown},
		want:   kinds{reconcile.Unresolved},
	},
	{
		name:   "unknown locally, undecided remotely with another amount",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateUnknown},
		change: changed(otherAmount),
		want:   kinds{reconcile.Unresolved},
	},
	{
		name:   "unknown locally, two declines remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateFailed, retrytype.StateFailed},
		want:   kinds{reconcile.Unresolved},
	},
	{
		name:   "unknown locally, a decline beside what is undecided",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateFailed, retrytype.StateUnknown},
		want:   kinds{reconcile.Unresolved},
	},
	{
		name:   "unknown locally, another amount remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateSucceeded},
		change: changed(otherAmount),
		want:   kinds{reconcile.AmountMismatch},
	},
	{
		name:   "unknown locally, a decline of another amount remotely",
		local:  retrytype.StateUnknown,
		theirs: states{retrytype.StateFailed},
		change: changed(otherAmount),
		want:   kinds{reconcile.AmountMismatch},
	},
}

// Only a final, unambiguous entry with the same amount resolves an unknown outcome.
func TestCompare_ClassifiesDifferences(t *testing.T) {
	t.Parallel()
	for _, c := range comparisons {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			ref := ""
			if c.local == retrytype.StateSucceeded {
				ref = "ch_1"
			}
			got := reconcile.Compare([]reconcile.Entry{entry("pay_1", ref, 3000, c.local)}, c.remote(), time.Minute)
			wantKinds(t, got, c.want)
			for _, d := range got {
				if d.Local == nil || d.Local.Reference != "pay_1" || d.Detail == "" || d.Settled {
					t.Errorf("got %+v, want our record, words, and nothing settled", d)
				}
				if c.local.Final() && (d.Kind == reconcile.Resolvable || d.Kind == reconcile.Unresolved) {
					t.Errorf("%s is final and %s", c.local, d.Kind)
				}
			}
		})
	}
}

func wantKinds(t *testing.T, got []reconcile.Difference, want []reconcile.Kind) {
	t.Helper()
	var is []reconcile.Kind
	for _, d := range got {
		is = append(is, d.Kind)
	}
	if !slices.Equal(is, want) {
		t.Errorf("got %v, want %v: %+v", is, want, got)
	}
}

func TestCompare_MissingLocalOnlyForSuccess(t *testing.T) {
	t.Parallel()
	got := reconcile.Compare(nil, []reconcile.Entry{
		entry("pay_2", "ch_2", 500, retrytype.StateSucceeded), entry("", "ch_1", 700, retrytype.StateSucceeded),
		entry("pay_3", "ch_3", 900, retrytype.StateFailed), entry("", "ch_4", 900, retrytype.StateUnknown),
	}, time.Minute)
	wantKinds(t, got, kinds{reconcile.MissingLocal, reconcile.MissingLocal})
	if len(got) == 2 &&
		(got[0].Remote.Ref != "ch_1" || got[1].Remote.Ref != "ch_2" || got[0].Local != nil || !strings.Contains(got[0].Detail, "700 USD")) {
		t.Errorf("got %+v, want what was made by hand first", got)
	}
}

func TestCompare_IgnoresListOrder(t *testing.T) {
	t.Parallel()
	var local, remote []reconcile.Entry
	for i, c := range comparisons {
		name := fmt.Sprintf("pay_%02d", i)
		h := entry(name, "", 3000, c.local)
		if c.local == retrytype.StateSucceeded {
			h.Ref = "ch_1"
		}
		local = append(local, h)
		for _, t := range c.remote() {
			t.Reference = name
			remote = append(remote, t)
		}
	}

	words := func(list []reconcile.Difference) string {
		var b strings.Builder
		for _, d := range list {
			fmt.Fprintln(&b, d.Kind, d.Local.Reference)
		}
		return b.String()
	}

	want := words(reconcile.Compare(local, remote, time.Minute))
	slices.Reverse(local)
	slices.Reverse(remote)
	if got := words(reconcile.Compare(local, remote, time.Minute)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
