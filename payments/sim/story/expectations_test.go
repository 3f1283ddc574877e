package story

import (
	"iter"
	"slices"
	"sync"
	"testing"
)

// perturbations are parameter overrides that change the outcome of some branch.
var perturbations = []string{"amount=4200", "balance=5", "other_amount=3000", "psp_latency=0.4",
	"network=0.05", "client_timeout=9", "deadline=4",
	"key_window=9000", "queue_window=1", "visibility=60", "copy_at=6", "copy_at=0.1", "resolve_at=20",
	"relay_at=11", "relay_again_at=30", "relay_last_at=500", "relay_lease=500",
	"webhook_at=10.6", "webhook_at=11.1", "webhook_at=40", "webhook_again_at=11.1", "work_at=13",
	"queued_until=5", "queued_until=9.6", "hand_over=0.5", "retry_at=3000", "wake_at=11",
	"sweep_at=7.5", "deadline=10.4",
	"deadline=15", "queued_until=3800", "queued_until=20", "key_window=20", "shed_after=15",
	"shed_after=3", "ask_at=9.9", "ask_at=9.96", "ask_at=10.1", "row_after=0.2", "row_after=0.001",
	"cancel_at=30", "cancel_at=18", "ask_every=100", "retry_budget=2",
	"retry_budget=5", "reconcile_at=20000", "first_number=7", "unlike_at=12", "unlike_at=4",
	"client_timeout=2", "reinstall_at=0.4", "reinstall_at=9", "parse_at=2", "move_at=35",
	"delete_at=70", "delete_at=30", "resume_at=20", "late_at=3", "late_at=100",
	"remind_again_at=100000", "remind_window=60",
	"lag=0.1", "lag=0.3", "lag=5", "fail_at=12.9", "fail_at=13.9", "fail_at=25", "takeover_at=40",
	"back_at=100", "remind_window=0.1", "copy_at=0.3",
	"declined_amount=700", "decline_at=12.5", "checkpoint_at=12", "checkpoint_every=100",
	"crash_at=19", "restore_at=25", "restore_at=8000", "late_copy_at=5000", "horizon=8000",
	"stream_delay=2"}

var defaultResults = sync.OnceValues(func() ([]Result, error) {
	all, _, err := RunAll()
	return all, err
})

// otherOutcomes returns the results of all other branches, and then of s with each perturbation, until
// those are enough.
func otherOutcomes(t *testing.T, s scenario, enough func() bool) iter.Seq[Result] {
	t.Helper()
	all, err := defaultResults()
	if err != nil {
		t.Fatal(err)
	}

	return func(yield func(Result) bool) {
		for _, r := range all {
			if r.ID != s.id && !yield(r) {
				return
			}
		}

		for _, set := range perturbations {
			if enough() {
				return
			}
			p, err := s.params([]string{set})
			if err != nil {
				continue // violates a constraint of this branch
			}
			r, err := s.run(p)
			if err != nil {
				t.Fatal(err)
			}
			if !yield(r) {
				return
			}
		}
	}
}

// Each branch's expectations are applied to outcomes that differ from its own. Every
// expectation must fail at least once, and no other branch may satisfy all of them.
func TestExpectations_EachCanFail(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs every branch with every perturbation; set -short=false")
	}

	for _, s := range scenarios() {
		t.Run(s.id, func(t *testing.T) {
			t.Parallel()
			p, err := s.params(nil)
			if err != nil {
				t.Fatal(err)
			}

			own, err := s.run(p)
			if err != nil {
				t.Fatal(err)
			}

			s.verify(p, &own)
			uncaught := map[string]string{}
			for _, c := range own.Checks {
				uncaught[c.What] = c.Want
			}

			for r := range otherOutcomes(t, s, func() bool { return len(uncaught) == 0 }) {
				id := r.ID
				s.verify(p, &r)
				if id != s.id && r.OK {
					t.Errorf("the outcome of %s meets all expectations of %s", id, s.id)
				}
				for _, c := range r.Checks {
					if !c.OK {
						delete(uncaught, c.What)
					}
				}
			}

			for what, want := range uncaught {
				t.Errorf("expectation never fails: %s: %s", what, want)
			}
		})
	}
}

// A parameter without a perturbation could be unused without any test noticing.
func TestParams_EachIsPerturbed(t *testing.T) {
	t.Parallel()
	exempt := []string{"crash_at", "margin", "key_memory", "seed"} // affect only constraints and scheduling
	for _, f := range new(Params).fields() {
		if slices.Contains(exempt, f.name) {
			continue
		}
		if !slices.ContainsFunc(perturbations, func(set string) bool {
			return len(set) > len(f.name) && set[:len(f.name)+1] == f.name+"="
		}) {
			t.Errorf("no test changes %s", f.name)
		}
	}
}
