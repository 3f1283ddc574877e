package core_test

import (
	"maps"
	"testing"

	"github.com/retryproof/retryproof/internal/core"
)

func FuzzHeaders_RoundTrip(f *testing.F) {
	f.Add("tenant", "\xff\x00")
	f.Add("", "\x01a\x7fshort")
	f.Fuzz(func(t *testing.T, name, value string) {
		core.DecodeHeaders([]byte(value)) // must not panic

		want := map[string]string{name: value, "other": ""}
		if got := core.DecodeHeaders(core.EncodeHeaders(want)); !maps.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
