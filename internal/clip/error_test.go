package clip_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/clip"
)

func TestError_CutsURLToItsHost(t *testing.T) {
	t.Parallel()
	for rawURL, want := range map[string]string{
		"https://s3cret:s3cret@a.example:8443/s3cret?s3cret#s3cret": "https://a.example:8443",
		`https://a.example/?q=": s3cret`:                            "https://a.example",
		"https://a.example/" + strings.Repeat("s3cret", 500):        "https://a.example",
		"a.example/s3cret":          "…",
		"https://a.example/%s3cret": "…",
	} {
		err := &url.Error{Op: "Post", URL: rawURL, Err: io.EOF}
		flattened := errors.New(err.Error())
		want = fmt.Sprintf("Post %[1]q: EOF\nPost %[1]q: EOF", want)
		if got := clip.Error(errors.Join(err, flattened)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestError_CutsURLOfAnyMethodAndKeepsOtherQuotes(t *testing.T) {
	t.Parallel()
	err := fmt.Errorf(`file "a/b": %w`, &url.Error{Op: "Mkcol", URL: "https://a.example/s3cret", Err: io.EOF})
	if got, want := clip.Error(err), `file "a/b": Mkcol "https://a.example": EOF`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzError_IsShortAndHidesThePath(f *testing.F) {
	f.Add(`\": `)
	f.Add(strings.Repeat(`"`, 20_000))
	f.Fuzz(func(t *testing.T, path string) {
		got := clip.Error(&url.Error{Op: "Get", URL: "https://a.example/s3cret" + path + "s3cret", Err: io.EOF})
		if len(got) > clip.Reason || strings.Contains(got, "s3cret") {
			t.Errorf("got %q", got)
		}
	})
}

func TestLogger_BoundsEveryPartOfALine(t *testing.T) {
	t.Parallel()
	for _, char := range []string{"x", "é", `"`, "\x01", "\xff ", "\U000e0001"} {
		huge := strings.Repeat(char, 20_000)
		var log strings.Builder
		for _, handler := range []slog.Handler{slog.NewTextHandler(&log, nil), slog.NewJSONHandler(&log, nil)} {
			logger := clip.Logger(slog.New(handler))
			logger.Info(huge)
			logger.Info("m", "path", huge, "error", errors.New(huge))
			logger.With("id", huge).WithGroup("g").Info("m", slog.Group("inner", "ids", []string{huge}))
		}

		for line := range strings.Lines(log.String()) {
			if len(line) > 4096 {
				t.Errorf("%q: got a line of %d bytes", char, len(line))
			}
		}
	}
}
