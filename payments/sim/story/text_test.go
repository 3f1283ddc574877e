package story_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/payments/sim/story"
)

func textOf(r story.Result) string {
	var out strings.Builder
	r.Text(&out)
	return out.String()
}

func TestResult_TextHasNoCentsOrGoValues(t *testing.T) {
	t.Parallel()

	// The payment and the balances before and after it, a struct, and a map.
	raw := regexp.MustCompile(`[ (:-](3,?000|6,?000|12,?000|15,?000)([ ,;)\n]|$)|\{\w+ |map\[`)
	all, _, err := story.RunAll()
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range all {
		for line := range strings.Lines(textOf(r)) {
			if raw.MatchString(line) {
				t.Errorf("%s: %s", r.ID, line)
			}
		}
	}
}

func TestRun_MarksTheLessonIfAParameterDiffers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		id, set string
		marked  bool
	}{
		{"X", "", false},
		{"X", "amount=3000", false},
		{"X", "retry_at=100", true},
		{"W", "", false}, // which has its own default for webhook_at
	} {
		lesson := run(t, c.id, strings.Fields(c.set)...).Lesson
		if strings.Contains(lesson, "default parameters") != c.marked {
			t.Errorf("%s %s: got %q, want marked = %t", c.id, c.set, lesson, c.marked)
		}
	}
}

func TestRun_ShowsANotificationRecordOnlyIfTheBranchHasOne(t *testing.T) {
	t.Parallel()
	record := regexp.MustCompile(`notification .*(PENDING|SENT)`)
	for id, want := range map[string]bool{"main": true, "N-none": false, "N-replace": false} {
		if got := record.FindString(textOf(run(t, id))); (got != "") != want {
			t.Errorf("%s: got %q, want a record = %t", id, got, want)
		}
	}
}
