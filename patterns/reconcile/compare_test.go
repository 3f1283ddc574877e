package reconcile_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/patterns/reconcile"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func entry(reference, ref string, amount int64, state effect.State) reconcile.Entry {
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
	local  effect.State
	theirs []effect.State
	change []func(*reconcile.Entry)
	want   []reconcile.Kind
}

type (
	states = []effect.State
	kinds  = []reconcile.Kind
)

func changed(f ...func(*reconcile.Entry)) []func(*reconcile.Entry) { return f }

func otherAmount(e *reconcile.Entry)   { e.Amount = 2900 }
func otherCurrency(e *reconcile.Entry) { e.Currency = "EUR" }
func otherRef(e *reconcile.Entry)      { e.Ref = "ch_9" }
func inTime(e *reconcile.Entry)        { e.At = start.Add(time.Minute) }
func late(e *reconcile.Entry)          { e.At = start.Add(time.Minute + time.Second) }

var comparisons = []comparison{
	{name: "both succeeded", local: effect.Succeeded, theirs: states{effect.Succeeded}},
	{name: "both failed", local: effect.Failed, theirs: states{effect.Failed}},
	{name: "failed locally, nothing remotely", local: effect.Failed},
	{name: "void locally, nothing remotely", local: effect.Void},
	{name: "failed locally, undecided remotely", local: effect.Failed, theirs: states{effect.Unknown}},
	{name: "a decline beside the success", local: effect.Succeeded, theirs: states{effect.Succeeded, effect.Failed}},

	{name: "missing remotely", local: effect.Succeeded, want: kinds{reconcile.MissingRemote}},
	{name: "two declines for one success", local: effect.Succeeded, theirs: states{effect.Failed, effect.Failed}, want: kinds{reconcile.MissingRemote}},
	{name: "failed remotely", local: effect.Succeeded, theirs: states{effect.Failed}, want: kinds{reconcile.OutcomeMismatch}},
	{name: "undecided remotely", local: effect.Succeeded, theirs: states{effect.Unknown}, want: kinds{reconcile.OutcomeMismatch}},
	{name: "failed locally", local: effect.Failed, theirs: states{effect.Succeeded}, want: kinds{reconcile.OutcomeMismatch}},
	{name: "void locally", local: effect.Void, theirs: states{effect.Succeeded}, want: kinds{reconcile.OutcomeMismatch}},
	{name: "void locally, another amount", local: effect.Void, theirs: states{effect.Succeeded}, change: changed(otherAmount), want: kinds{reconcile.OutcomeMismatch}},
	{name: "failed locally, another amount", local: effect.Failed, theirs: states{effect.Succeeded}, change: changed(otherAmount), want: kinds{reconcile.OutcomeMismatch}},

	{name: "another amount", local: effect.Succeeded, theirs: states{effect.Succeeded}, change: changed(otherAmount), want: kinds{reconcile.AmountMismatch}},
	{name: "another currency", local: effect.Succeeded, theirs: states{effect.Succeeded}, change: changed(otherCurrency), want: kinds{reconcile.AmountMismatch}},
	{name: "another name", local: effect.Succeeded, theirs: states{effect.Succeeded}, change: changed(otherRef), want: kinds{reconcile.RefMismatch}},

	{name: "twice", local: effect.Succeeded, theirs: states{effect.Succeeded, effect.Succeeded}, want: kinds{reconcile.Duplicate}},
	{name: "twice, ours among them in any order", local: effect.Succeeded, theirs: states{effect.Failed, effect.Succeeded, effect.Succeeded},
		change: changed(func(e *reconcile.Entry) { e.Ref = "ch_1" }), want: kinds{reconcile.Duplicate}},
	{name: "twice, unknown locally", local: effect.Unknown, theirs: states{effect.Succeeded, effect.Succeeded}, want: kinds{reconcile.Duplicate}},
	{name: "twice, void locally", local: effect.Void, theirs: states{effect.Succeeded, effect.Succeeded}, want: kinds{reconcile.Duplicate, reconcile.OutcomeMismatch}},

	{name: "a little later", local: effect.Succeeded, theirs: states{effect.Succeeded}, change: changed(inTime)},
	{name: "late", local: effect.Succeeded, theirs: states{effect.Succeeded}, change: changed(late), want: kinds{reconcile.SettledLate}},
	{name: "late, unknown locally", local: effect.Unknown, theirs: states{effect.Succeeded}, change: changed(late), want: kinds{reconcile.Resolvable, reconcile.SettledLate}},
	{name: "a late decline", local: effect.Failed, theirs: states{effect.Failed}, change: changed(late)},

	{name: "unknown locally, succeeded remotely", local: effect.Unknown, theirs: states{effect.Succeeded}, want: kinds{reconcile.Resolvable}},
	{name: "pending locally, succeeded remotely", local: effect.Pending, theirs: states{effect.Succeeded}, want: kinds{reconcile.Resolvable}},
	{name: "unknown locally, declined remotely", local: effect.Unknown, theirs: states{effect.Failed}, want: kinds{reconcile.Resolvable}},
	{name: "unknown locally, success and decline remotely", local: effect.Unknown, theirs: states{effect.Failed, effect.Succeeded}, want: kinds{reconcile.Resolvable}},
	{name: "unknown locally, nothing remotely", local: effect.Unknown, want: kinds{reconcile.Unresolved}},
	{name: "unknown locally, undecided remotely", local: effect.Unknown, theirs: states{effect.Unknown}, want: kinds{reconcile.Unresolved}},
	{name: "unknown locally, undecided remotely with another amount", local: effect.Unknown, theirs: states{effect.Unknown}, change: changed(otherAmount), want: kinds{reconcile.Unresolved}},
	{name: "unknown locally, two declines remotely", local: effect.Unknown, theirs: states{effect.Failed, effect.Failed}, want: kinds{reconcile.Unresolved}},
	{name: "unknown locally, a decline beside what is undecided", local: effect.Unknown, theirs: states{effect.Failed, effect.Unknown}, want: kinds{reconcile.Unresolved}},
	{name: "unknown locally, another amount remotely", local: effect.Unknown, theirs: states{effect.Succeeded}, change: changed(otherAmount), want: kinds{reconcile.AmountMismatch}},
	{name: "unknown locally, a decline of another amount remotely", local: effect.Unknown, theirs: states{effect.Failed}, change: changed(otherAmount), want: kinds{reconcile.AmountMismatch}},
}

// Only a final, unambiguous entry with the same amount resolves an unknown outcome.
func TestCompare_ClassifiesDifferences(t *testing.T) {
	t.Parallel()
	for _, c := range comparisons {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			ref := ""
			if c.local == effect.Succeeded {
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
		entry("pay_2", "ch_2", 500, effect.Succeeded), entry("", "ch_1", 700, effect.Succeeded),
		entry("pay_3", "ch_3", 900, effect.Failed), entry("", "ch_4", 900, effect.Unknown),
	}, time.Minute)
	wantKinds(t, got, kinds{reconcile.MissingLocal, reconcile.MissingLocal})
	if len(got) == 2 && (got[0].Remote.Ref != "ch_1" || got[1].Remote.Ref != "ch_2" || got[0].Local != nil || !strings.Contains(got[0].Detail, "700 USD")) {
		t.Errorf("got %+v, want what was made by hand first", got)
	}
}

func TestCompare_IgnoresListOrder(t *testing.T) {
	t.Parallel()
	var local, remote []reconcile.Entry
	for i, c := range comparisons {
		name := fmt.Sprintf("pay_%02d", i)
		h := entry(name, "", 3000, c.local)
		if c.local == effect.Succeeded {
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
