package deadline_test

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/lineartest"
	"github.com/retryproof/retryproof/patterns/deadline"
)

func worstCases(tb testing.TB) []lineartest.Case {
	tb.Helper()
	arrivals, err := deadline.New(deadline.Config{
		TrustedProxies: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		Headers:        []deadline.Header{{Name: deadline.HeaderTraceID}, {Name: deadline.HeaderRequestStart}},
	})
	if err != nil {
		tb.Fatal(err)
	}

	arrived := func(header string) func(string) {
		return func(text string) {
			r := httptest.NewRequest(http.MethodPost, "/", nil)
			r.Header.Set(header, text)
			arrivals.Arrived(r)
		}
	}

	return []lineartest.Case{
		{
			Name:  "trace id",
			Parse: arrived(deadline.HeaderTraceID),
			Input: lineartest.Repeat("", "Self=1-67891233-1;", ""),
		},
		{
			Name:  "request start",
			Parse: arrived(deadline.HeaderRequestStart),
			Input: lineartest.Repeat("", "t=1512379167.574,", ""),
		},
		{
			Name:  "digits",
			Parse: arrived(deadline.HeaderRequestStart),
			Input: lineartest.Repeat("t=1512379167.", "5", ""),
		},
		{Name: "commas", Parse: arrived(deadline.HeaderRequestStart), Input: lineartest.Repeat("", ",", "")},
		{
			Name:  "first sent",
			Parse: func(text string) { _, _ = deadline.ParseFirstSent([]string{text}) },
			Input: lineartest.Repeat("Tue, 15 Nov 1994", " ", ""),
		},
	}
}

func TestParse_UsesLinearMemory(t *testing.T) {
	lineartest.Memory(t, 100, worstCases(t)...)
}

// BenchmarkHardestInputs checks that parsing takes linear time: x/linear should be about 1.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, worstCases(b)...) }
