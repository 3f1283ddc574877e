package clip_test

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/clip"
)

func TestText_TruncatesAtCharacter(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		in    string
		limit int
		want  string
	}{
		{"", 5, ""}, {"abcde", 5, "abcde"}, {"abcdef", 5, "abcde"}, {"a\x00b", 5, "ab"}, {"\x00\x00", 5, ""},
		{"a\xffb", 5, "a?b"}, {"\xff\xff", 1, "?"}, {"abcé", 4, "abc"}, {"abcé", 5, "abcé"}, {"é", 0, ""},
	} {
		if got := clip.Text(c.in, c.limit); got != c.want {
			t.Errorf("Text(%q, %d): got %q, want %q", c.in, c.limit, got, c.want)
		}
	}
}

func FuzzText(f *testing.F) {
	f.Add("a\x00\xff", 2)
	f.Fuzz(func(t *testing.T, s string, limit int) {
		if limit < 0 {
			return
		}
		got := clip.Text(s, limit)
		if len(got) > limit || !utf8.ValidString(got) || strings.ContainsRune(got, 0) {
			t.Errorf("Text(%q, %d): got %q", s, limit, got)
		}
	})
}

func TestLine_RemovesControlCharacters(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"": "", "order 42 – né 注文": "order 42 – né 注文", "a\u009b2Jb": "a2Jb", "a\x1b[2Jb": "a[2Jb", "a\u202eb\u2066c": "abc", "a\u200bb\ufeff": "ab",
		"a\nb\tc\u2028d\u0085e": "a b c d e", "a\x00\x7fb": "ab", "\U000e0041x": "x", "a\xffb": "a?b", "\x9b": "?",
	} {
		if got := clip.Line(in); got != want {
			t.Errorf("Line(%q): got %q, want %q", in, got, want)
		}
	}
}

func FuzzLine(f *testing.F) {
	f.Add("a\u009b\u202e\xff\n")
	f.Fuzz(func(t *testing.T, s string) {
		got := clip.Line(s)
		if !utf8.ValidString(got) || strings.ContainsFunc(got, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) }) {
			t.Errorf("Line(%q): got %q", s, got)
		}
		text, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		var back, want string
		shown := clip.JSON(text)
		if json.Unmarshal(text, &want) != nil || json.Unmarshal(shown, &back) != nil || back != want {
			t.Errorf("JSON(%q): got %q, which means %q", text, shown, back)
		}
		if strings.ContainsFunc(string(shown), func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Cf) }) {
			t.Errorf("JSON(%q): got %q", text, shown)
		}
	})
}
