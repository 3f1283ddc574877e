package retrytype_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

func TestEscapeID_AlwaysStorable(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", retrytype.MaxIDBytes)
	for _, c := range []struct{ name, want string }{
		{"", ""},
		{"ch_1", "ch_1"},
		{"é\u202e\n", "é\u202e\n"},
		{long, long},
		{"ch_1\x00", `"ch_1\x00"`},
		{"ch_1\xff\ufffd", `"ch_1\xff\ufffd"`},
		{`"ch_1\x00"`, `"\"ch_1\\x00\""`},
		{long + "x", `"` + long[:222] + "~" + sum("long-id", long+"x")},
	} {
		if got := retrytype.EscapeID(c.name); got != c.want {
			t.Errorf("%q: got %s, want %s", c.name, got, c.want)
		}
	}
}

func FuzzEscapeID(f *testing.F) {
	f.Add("ch_1", "ch_1\x00")
	f.Add("\xff", `"\xff"`)
	f.Add("\ufffd", "\xff")
	f.Add(strings.Repeat("\x00", 600), strings.Repeat("\x00", 601))
	f.Add(`"a`, `"\"a"`)
	f.Fuzz(func(t *testing.T, a, b string) {
		x, y := retrytype.EscapeID(a), retrytype.EscapeID(b)
		if (x == y) != (a == b) {
			t.Errorf("%q and %q: got %s and %s", a, b, x, y)
		}
		if err := retrytype.CheckIDs("it", x); err != nil {
			t.Errorf("%q: got %s, which cannot be kept: %v", a, x, err)
		}
		if back, whole := retrytype.UnescapeID(x); whole && back != a || !whole && len(a) < 60 {
			t.Errorf("%q: got %q back, whole %v", a, back, whole)
		}
	})
}
