package deadline_test

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/deadline"
)

func seconds(s float64) time.Duration {
	return time.Duration(s * float64(time.Second)).Round(time.Millisecond)
}

func TestConstraints_ReportViolations(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		got  error
		want string
	}{
		{"timestamp at the load balancer", deadline.CheckTimeouts(seconds(5), seconds(0.02), 0, seconds(10)), ""},
		{
			"timestamp at the handler",
			deadline.CheckTimeouts(seconds(5), seconds(11.98), 0, seconds(10)),
			"11.98s",
		},
		{"shed after 2 s", deadline.CheckTimeouts(seconds(5), seconds(2), 0, seconds(10)), ""},
		{"two clocks", deadline.CheckTimeouts(seconds(5), seconds(0.02), seconds(1), seconds(10)), ""},
		{
			"equal is too late",
			deadline.CheckTimeouts(seconds(5), seconds(4), seconds(1), seconds(10)),
			"4s",
		},
		{"the key record", deadline.CheckRetention(seconds(3600), seconds(7200)), "1h"},
		{"the durable row", deadline.CheckRetention(deadline.Forever, seconds(7200)), ""},
		{"equal is enough", deadline.CheckRetention(seconds(7200), seconds(7200)), ""},
		{"no guard", deadline.CheckRetention(0, seconds(7200)), "0s"},
		{"no horizon", deadline.CheckRetention(deadline.Forever, 0), "must be positive"},
		{
			"no overflow",
			deadline.CheckTimeouts(deadline.Forever, seconds(1), deadline.Forever, deadline.Forever),
			"forever",
		},
		{"no overflow of the wait", deadline.CheckTimeouts(1, deadline.Forever, deadline.Forever, 2), "forever"},
		{"no deadline", deadline.CheckTimeouts(0, 0, 0, seconds(10)), "must be positive"},
	} {
		switch {
		case c.want == "" && c.got != nil:
			t.Errorf("%s: got %v, want nil", c.name, c.got)
		case c.want != "" && (c.got == nil || !strings.Contains(c.got.Error(), c.want)):
			t.Errorf("%s: got %v, want %q", c.name, c.got, c.want)
		}
	}
}

func TestFormatDuration_UsesCompactUnits(t *testing.T) {
	t.Parallel()
	for d, want := range map[time.Duration]string{
		0:                "0s",
		seconds(0.02):    "20ms",
		seconds(90):      "1m30s",
		seconds(60):      "1m",
		seconds(7200):    "2h",
		24 * time.Hour:   "24h",
		720 * time.Hour:  "30d",
		deadline.Forever: "forever",
		-72 * time.Hour:  "-3d",
	} {
		if got := deadline.FormatDuration(d); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
