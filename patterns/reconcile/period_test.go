package reconcile_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/retrytype"
)

// A record from another period is compared with an incomplete list, so a listed decline may have
// an unlisted success. Only a success resolves it.
func TestRun_DeclineResolvesOnlyWithinPeriod(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	made := func(at time.Duration) (*books, *books) {
		ours, theirs := &books{}, &books{}
		ours.add("pay_1", "", retrytype.StateUnknown, at)
		return ours, theirs
	}

	ours, theirs := made(-day)
	theirs.add("pay_1", "ch_1", retrytype.StateSucceeded, -day)
	theirs.add("pay_1", "ch_2", retrytype.StateFailed, time.Hour)
	r := run(t, ours, theirs, reconcile.Config{Settle: true})
	wantKinds(t, r.Differences, kinds{reconcile.Unresolved})
	if len(ours.settled) != 0 || r.Settled != 0 || !r.Open() {
		t.Fatalf("got %v closed, want nothing: %+v", ours.settled, r)
	}
	if got := r.Differences[0].Detail; !strings.Contains(got, "outside the period") ||
		!strings.Contains(got, "2026-02-28T12:00:00Z") {
		t.Errorf("got %q, want why it stays open and which period tells", got)
	}

	// The record's own period lists both attempts.
	r, err := reconcile.Run(t.Context(), ours, theirs, start.Add(-day), start, reconcile.Config{Settle: true})
	if err != nil || strings.Join(ours.settled, ", ") != "pay_1 ch_1 SUCCEEDED" {
		t.Errorf("got %v closed, %+v, %v, want the success", ours.settled, r, err)
	}

	for _, c := range []struct {
		name  string
		at    time.Duration   // our record
		state retrytype.State // theirs, in the period
		want  int
	}{
		{"at the start", 0, retrytype.StateFailed, 1},
		{"just before the start", -time.Microsecond, retrytype.StateFailed, 0},
		{"just before the end", day - time.Microsecond, retrytype.StateFailed, 1},
		{"at the end", day, retrytype.StateFailed, 0},
		{"a success, long before the start", -7 * day, retrytype.StateSucceeded, 1},
		{"a success, at the end", day, retrytype.StateSucceeded, 1},
	} {
		ours, theirs := made(c.at)
		theirs.add("pay_1", "ch_1", c.state, min(max(c.at, 0), day-time.Second))
		if r := run(t, ours, theirs, reconcile.Config{Settle: true}); r.Settled != c.want || len(ours.settled) != c.want {
			t.Errorf("%s: got %d closed, want %d: %+v", c.name, r.Settled, c.want, r)
		}
	}
}

// In an incomplete list, a missing success is not a difference. A failure of the same charge or a
// second success is.
func TestRun_OtherPeriodIsNotMissingRemote(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		theirs []reconcile.Entry
		want   kinds
	}{
		{"another one failed", []reconcile.Entry{entry("pay_1", "ch_2", 3000, retrytype.StateFailed)}, nil},
		{"two others failed", []reconcile.Entry{entry("pay_1", "ch_2", 3000, retrytype.StateFailed), entry("pay_1", "ch_3", 3000, retrytype.StateFailed)}, nil},
		{"another one is undecided", []reconcile.Entry{entry("pay_1", "ch_2", 3000, retrytype.StateUnknown)}, nil},
		{"this one failed", []reconcile.Entry{entry("pay_1", "ch_1", 3000, retrytype.StateFailed)}, kinds{reconcile.OutcomeMismatch}},
		{"another one succeeded", []reconcile.Entry{entry("pay_1", "ch_2", 3000, retrytype.StateSucceeded)}, kinds{reconcile.RefMismatch, reconcile.SettledLate}},
	} {
		ours, theirs := &books{}, &books{entries: c.theirs}
		ours.add("pay_1", "ch_1", retrytype.StateSucceeded, -48*time.Hour)
		t.Log(c.name)
		wantKinds(t, run(t, ours, theirs, reconcile.Config{}).Differences, c.want)
	}
}

// With a success on each of two days, the first run resolves the record and the second reports
// the other charge.
func TestRun_ReportsDuplicateAcrossDays(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for _, order := range [][]time.Duration{{-day, 0}, {0, -day}} {
		ours, theirs := &books{}, &books{}
		ours.add("pay_1", "", retrytype.StateUnknown, -day)
		theirs.add("pay_1", "ch_1", retrytype.StateSucceeded, -day)
		theirs.add("pay_1", "ch_2", retrytype.StateSucceeded, time.Hour)
		var seen []reconcile.Kind
		for _, from := range order {
			r, err := reconcile.Run(
				t.Context(),
				ours,
				theirs,
				start.Add(from),
				start.Add(from+day),
				reconcile.Config{Settle: true, Late: 48 * time.Hour},
			)
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range r.Differences {
				if seen = append(seen, d.Kind); d.Settled {
					ours.entries[0].State, ours.entries[0].Ref = d.Remote.State, d.Remote.Ref
				}
			}
		}
		if !slices.Equal(seen, kinds{reconcile.Resolvable, reconcile.RefMismatch}) {
			t.Errorf("got %v, want the second one reported", seen)
		}
	}
}
