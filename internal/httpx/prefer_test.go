package httpx_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/httpx"
)

var start = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)

func TestPreferWait_FollowsRFC7240(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		values []string
		want   time.Duration
		ok     bool
	}{
		{nil, 0, false},
		{[]string{"wait=10"}, 10 * time.Second, true},
		{[]string{"respond-async, WAIT = 10 ; x=y"}, 10 * time.Second, true},
		{[]string{"respond-async", `foo="a, wait=3"; bar, wait="7"`}, 7 * time.Second, true},
		{[]string{"wait=1, wait=2"}, time.Second, true},
		{[]string{"wait=-1"}, 0, false},
		{[]string{"wait=1.5"}, 0, false},
		{[]string{"wait"}, 0, false},
		{[]string{"wait=99999999999999999999"}, (1<<31 - 1) * time.Second, true},
		{[]string{`foo="unclosed, wait=1`}, 0, false},
	} {
		if got, ok := httpx.PreferWait(c.values); got != c.want || ok != c.ok {
			t.Errorf("%q: got %v %v, want %v %v", c.values, got, ok, c.want, c.ok)
		}
	}
}

func TestParseRetryAfter_SecondsOrDate(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		value string
		want  time.Duration
		ok    bool
	}{
		{"", 0, false}, {"0", 0, true}, {" 120 ", 2 * time.Minute, true}, {"-1", 0, false}, {"1.5", 0, false},
		{start.Add(time.Minute).Format(http.TimeFormat), time.Minute, true},
		{start.Add(-time.Minute).Format(http.TimeFormat), 0, true},
		{"soon", 0, false},
	} {
		if got, ok := httpx.ParseRetryAfter(c.value, start); got != c.want || ok != c.ok {
			t.Errorf("%q: got %v %v, want %v %v", c.value, got, ok, c.want, c.ok)
		}
	}
}

func FuzzPreferWait(f *testing.F) {
	for _, s := range []string{"wait=10", `a="b,c";d, wait=1`, `"`, `\`, ";=,", "wait=="} {
		f.Add(s, "")
	}

	f.Fuzz(func(t *testing.T, a, b string) {
		if d, ok := httpx.PreferWait([]string{a, b}); d < 0 || !ok && d != 0 {
			t.Fatalf("%q %q: got %v %v", a, b, d, ok)
		}
	})
}

func FuzzParseRetryAfter(f *testing.F) {
	for _, s := range []string{"1", "Wed, 04 Mar 2026 05:06:07 GMT", "", "99999999999999999999", "-1"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		if d, ok := httpx.ParseRetryAfter(s, start); d < 0 || !ok && d != 0 {
			t.Fatalf("%q: got %v %v", s, d, ok)
		}
	})
}
