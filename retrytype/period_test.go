package retrytype_test

import (
	"context"
	"slices"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func periodKey(t *testing.T, subject, start string) retrytype.Key {
	t.Helper()
	key, err := retrytype.PeriodKey(subject, start)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestPeriodKey_Golden(t *testing.T) {
	t.Parallel()
	for _, start := range []string{"2026-03", "2026-03-29", "2026-03-29T10:59"} {
		got := periodKey(t, "subscription 17: bill", start)
		if want := "period_" + sum("period", "subscription 17: bill", start); string(got) != want {
			t.Errorf("%s: got another key than %s", start, want)
		}
		if _, err := retrytype.ParseKey(string(got)); err != nil {
			t.Errorf("%s: got error %v, want a key that every server takes", start, err)
		}
	}
	if got, want := string(periodKey(t, "subscription 17: bill", "2026-03-29")), "period_3arnhccx3nshy5r0tmm1jv8twd1tzajz"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestPeriodKey_RejectsOtherFormats(t *testing.T) {
	t.Parallel()
	for _, start := range []string{"", "2026", "2026-3", "2026-3-29", "2026-02-30", "29.03.2026", " 2026-03-29", "2026-03-29 ", "2026-03-29T10:59Z",
		"2026-03-29T10:59:00", "2026-03-29 10:59", "2026-03-29T24:00", "2026-03-29T10:59+02:00", "2026-W13", "1774778340"} {
		if key, err := retrytype.PeriodKey("bill", start); retrytype.CodeOf(err) != retrytype.CodeInvalid || key != "" {
			t.Errorf("%q: got a key or error %v, want CodeInvalid", start, err)
		}
	}
	if _, err := retrytype.PeriodKey("", "2026-03-29"); retrytype.CodeOf(err) != retrytype.CodeInvalid {
		t.Errorf("no subject: got error %v, want CodeInvalid", err)
	}
}

func TestPeriodKey_JobRunsOncePerPeriod(t *testing.T) {
	t.Parallel()
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "billing"})
	if err != nil {
		t.Fatal(err)
	}

	var billed []string
	periods := []string{"2026-03-22", "2026-03-29", "2026-03-29T10:59", "2026-04-05"}
	for _, due := range slices.Repeat(periods, 3) {
		scope := retrytype.Scope{Endpoint: "bill", Key: periodKey(t, "subscription 17", due)}
		_, err := retryproof.Once(t.Context(), client, scope, 3000, func(context.Context, store.DB) (bool, error) {
			billed = append(billed, due)
			return true, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(billed, periods) {
		t.Errorf("got %v, want %v", billed, periods)
	}
}
