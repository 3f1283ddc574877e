package story_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments/sim/story"
)

func TestSummary_NamesViolationAndCorrectedFigure(t *testing.T) {
	t.Parallel()
	type lesson struct{ violation, wrong, right string }
	twoCharges := lesson{"double-charge", "charged $84.00", "charged $42.00"}
	twoCredits := lesson{"double-credit", "credited $84.00", "credited $42.00"}
	unsafe := map[string]lesson{
		"naive":             twoCharges,
		"X":                 twoCharges,
		"formula-1":         twoCharges,
		"formula-2":         twoCharges,
		"six-ways":          twoCharges,
		"F-attempt-key":     twoCharges,
		"F-random-event":    twoCredits,
		"F2":                twoCredits,
		"no-psp-key":        twoCharges,
		"no-state-check":    {"contradictory-answer", "payment UNKNOWN", "payment SUCCEEDED"},
		"no-event-id":       twoCredits,
		"no-inbox":          twoCredits,
		"V":                 {"stale-write", "post liked", "post unliked"},
		"M":                 {"recreated-item", "m9 in Inbox", "m9 deleted"},
		"N-none":            {"stacked-notification", "3 shown", "1 shown"},
		"N-replace":         {"repeated-alert", "3 alerts", "2 alerts"},
		"R":                 {"missing-notification", "0 shown", "1 shown"},
		"window":            {"duplicate-message", "reminders 2", "reminders 1"},
		"email":             {"duplicate-message", "emails 3", "emails 1"},
		"S":                 {"sink-wrong", "m1 $162.00, m2 $5.00", "m1 $162.00"},
		"tag-by-completion": {"sink-wrong", "m1 $162.00, m2 $5.00", "m1 $162.00"},
		"seen-outside":      {"sink-wrong", "m1 $120.00", "m1 $162.00"},
		"no-floor":          {"sink-wrong", "m1 $204.00", "m1 $162.00"},
		"processing-ttl":    {"sink-wrong", "m1 $324.00", "m1 $162.00"},
	}

	for _, b := range story.List() {
		r := run(t, b.ID, "amount=4200")
		want, isUnsafe := unsafe[b.ID]
		if !isUnsafe {
			if r.Violation != "none" {
				t.Errorf("%s: got %s, want no violation", b.ID, r.Violation)
			}
			continue
		}

		var summary strings.Builder
		story.Summary(&summary, []story.Result{r})
		for _, text := range []string{want.violation, want.wrong, r.FixedFigure, r.FixedBy} {
			if !strings.Contains(summary.String(), text) {
				t.Errorf("want %q in\n%s", text, &summary)
			}
		}

		fixed := r.FixedFigure
		if r.FixedBy != "" {
			fixed = run(t, r.FixedBy, "amount=4200").Figure
		}
		if !strings.Contains(fixed, want.right) || strings.Contains(fixed, want.wrong) {
			t.Errorf("%s: the fix shows %q, want %q", b.ID, fixed, want.right)
		}
	}
}

func TestSummary_HarmlessTimingHasNoViolation(t *testing.T) {
	t.Parallel()
	for id, set := range map[string]string{
		"naive":    "queued_until=5",
		"V":        "unlike_at=12",
		"no-floor": "late_copy_at=5000",
		"F2":       "lag=0.3",
	} {
		if r := run(t, id, set); r.Violation != "none" {
			t.Errorf("%s with %s: got %s (%s), want none", id, set, r.Violation, r.Figure)
		}
	}
}
