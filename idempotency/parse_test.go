package idempotency_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/internal/strictjson"
	"github.com/retryproof/retryproof/internal/testing/lineartest"
	"github.com/retryproof/retryproof/retrytype"
)

func TestProblem_RoundTrips(t *testing.T) {
	t.Parallel()
	rec := httptest.NewRecorder()
	idempotency.ProblemOf(&retrytype.Error{Code: retrytype.CodeInProgress, Message: "m", Hint: "h", RetryAfter: 1200 * time.Millisecond}).Write(rec)
	resp := rec.Result()
	p := problemOf(t, resp)
	if p.Code != retrytype.CodeInProgress || p.Status != 409 || p.RetryAfter != 2 || p.Detail != "m (h)" {
		t.Errorf("got %+v", p)
	}
	if got := resp.Header.Get("Retry-After"); got != "2" {
		t.Errorf("Retry-After: got %q, want 2", got)
	}
}

func FuzzParseProblem(f *testing.F) {
	for _, s := range []string{`{"code":"void"}`, `{"type":1}`, `[]`, `{"status":1e99}`, ``} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		if p, ok := idempotency.ParseProblem(text); !ok && p.Code != "" {
			t.Fatalf("%q: got %+v", text, p)
		}
	})
}

// ObjectMembers must agree with Canonical on validity, and with encoding/json on values.
func FuzzObjectMembers(f *testing.F) {
	for _, s := range []string{
		`{"a":1,"b":" x\u0041 ","c":{"d":[3e3]}}`,
		`{ "a" : 3000.0 , "z" : null }`,
		`{"a":1,"a":2}`,
		`[]`,
		`null`,
		``,
		`{}`,
		`{"\ud83d":1}`,
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		members, err := idempotency.ObjectMembers(text)
		canonical, canonicalErr := strictjson.Canonical(text)
		if (err == nil) != (canonicalErr == nil && canonical[0] == '{') {
			t.Fatalf("got %v, Canonical returned %v", err, canonicalErr)
		}
		if err != nil {
			return
		}
		var want map[string]json.RawMessage
		if json.Unmarshal(text, &want) != nil || len(want) != len(members) {
			t.Fatalf("got %d members, want %d", len(members), len(want))
		}
		for _, m := range members {
			var text string
			isText := want[m.Name][0] == '"' && json.Unmarshal(want[m.Name], &text) == nil
			if got, ok := m.Text(); string(m.Value) != string(want[m.Name]) || ok != isText || got != text {
				t.Errorf("%s: got %q, %q, want %q", m.Name, m.Value, got, want[m.Name])
			}
		}
	})
}

// inCases is an object whose names differ in upper and lower case only.
func inCases(size int) string {
	return "{" + strings.Join(func() (members []string) {
		for i := range size / 26 {
			name := []byte("abcdefghijklmnopqrst")
			for at := range name {
				name[at] -= byte(i>>at&1) * ('a' - 'A')
			}
			members = append(members, `"`+string(name)+`":1`)
		}
		return members
	}(), ",") + "}"
}

// hardest pairs each parser with its worst-case inputs.
func hardest() []lineartest.Case {
	canonical := func(text string) { _, _ = strictjson.Canonical([]byte(text), "sent_at", "/a/b/c") }
	read := func(media, coding string) func(string) {
		r := req{header: http.Header{"Content-Type": {media}, "Content-Encoding": {coding}}}.request()
		return func(text string) { _, _ = fingerprint.Request(r, []byte(text), 1<<20, []string{"sent_at"}, "") }
	}

	return []lineartest.Case{
		{Name: "long name around many members", Parse: canonical, Input: func(size int) string {
			return `{"` + strings.Repeat("x", size/2) + `":` + lineartest.Count("{", `"%d":1,`, `"last":0}`)(size/2) + "}"
		}},
		{Name: "members in falling order", Parse: canonical, Input: lineartest.Count("{", `"%08d":1,`, `"last":0}`)},
		{Name: "names in all cases", Parse: canonical, Input: inCases},
		{Name: "unordered objects in each other", Parse: canonical, Input: func(size int) string {
			return strings.Repeat(`{"b":0,"a":`, 100) + `"` + strings.Repeat("x", size) + `"` + strings.Repeat("}", 100)
		}},
		{Name: "empty objects", Parse: canonical, Input: lineartest.Repeat("[", "{},", "0]")},
		{Name: "small objects", Parse: canonical, Input: lineartest.Repeat("[", `{"a":0},`, "0]")},
		{Name: "arrays", Parse: canonical, Input: lineartest.Repeat("[", "[[]],", "0]")},
		{Name: "fractions", Parse: canonical, Input: lineartest.Repeat("[", "0.10,", "0]")},
		{Name: "long number", Parse: canonical, Input: lineartest.Repeat("0.", "0", "1")},
		{Name: "escapes", Parse: canonical, Input: lineartest.Repeat(`"`, `\ud83d\ude00`, `"`)},
		{
			Name:  "members",
			Parse: func(text string) { _, _ = idempotency.ObjectMembers([]byte(text)) },
			Input: lineartest.Count("{", `"%d":1,`, `"last":0}`),
		},
		{Name: "form", Parse: read(formType, ""), Input: lineartest.Repeat("", "a&", "")},
		{Name: "form of many names", Parse: read(formType, ""), Input: lineartest.Count("", "%d&", "")},
		{
			Name:  "parts",
			Parse: read("multipart/form-data; boundary=b", ""),
			Input: lineartest.Repeat("", "--b\r\n\r\n\r\n", "--b--"),
		},
		{
			Name:  "almost a boundary",
			Parse: read("multipart/form-data; boundary="+strings.Repeat("b", 60), ""),
			Input: lineartest.Repeat("--"+strings.Repeat("b", 60)+"\r\n\r\n", "\r\n--"+strings.Repeat("b", 59), ""),
		},
		{
			Name:  "headers of a part",
			Parse: read("multipart/form-data; boundary=b", ""),
			Input: lineartest.Repeat("--b\r\n", "A: b\r\n", "\r\n--b--"),
		},
		{
			Name:  "compressed",
			Parse: read("", "gzip"),
			Input: lineartest.Repeat("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x00", "\x00\x00\x00\xff\xff", ""),
		},
		{
			Name:  "query",
			Parse: endpoint(func(u *url.URL, text string) { u.RawQuery = text }),
			Input: lineartest.Repeat("", "%41=%3a&", ""),
		},
		{
			Name:  "path",
			Parse: endpoint(func(u *url.URL, text string) { u.Path, u.RawPath = strings.Repeat("/A", len(text)/4), text }),
			Input: lineartest.Repeat("", "/%41", ""),
		},
		{
			Name:  "key",
			Parse: func(text string) { _, _ = retrytype.KeyFromHeader([]string{text}) },
			Input: lineartest.Repeat(`"`, `\"`, `"`),
		},
		{
			Name:  "Prefer",
			Parse: func(text string) { httpx.PreferWait([]string{text}) },
			Input: lineartest.Repeat("", "a=b;c,", ""),
		},
		{
			Name:  "Prefer, many lines",
			Parse: func(text string) { httpx.PreferWait(strings.Split(text, ",")) },
			Input: lineartest.Repeat("", `";",`, ""),
		},
		{
			Name:  "Retry-After",
			Parse: func(text string) { httpx.ParseRetryAfter(text, time.Time{}) },
			Input: lineartest.Repeat("", " ", "1"),
		},
		{
			Name:  "problem",
			Parse: func(text string) { idempotency.ParseProblem([]byte(text)) },
			Input: lineartest.Count("{", `"%d":1,`, `"last":0}`),
		},
	}
}

func endpoint(set func(*url.URL, string)) func(string) {
	return func(text string) {
		r := req{}.request()
		set(r.URL, text)
		fingerprint.Endpoint(r)
		fingerprint.AppendQuery(nil, r.URL)
	}
}

func TestParsers_UseLinearMemory(t *testing.T) {
	lineartest.Memory(t, 100, hardest()...)
}

// BenchmarkHardestInputs checks that parsing takes linear time: x/linear should be about 1.
func BenchmarkHardestInputs(b *testing.B) { lineartest.Time(b, hardest()...) }

func TestProblemOf_StatusAndRetryAfter(t *testing.T) {
	t.Parallel()
	for status, codes := range map[int][]retrytype.Code{
		400: {"key-missing", "key-malformed", "invalid"},
		401: {"unauthorized"},
		403: {"forbidden"},
		404: {"not-found"},
		409: {"in-progress", "void", "state-changed", "other-region"},
		410: {"result-expired"},
		413: {"too-large"},
		422: {"key-reused", "limit-exceeded", "failed"},
		429: {"rate-limited"},
		500: {"permanent"},
		503: {"too-late", "unavailable", "conflict", "read-only", "unknown"},
	} {
		for _, code := range codes {
			p := idempotency.ProblemOf(&retrytype.Error{Code: code})
			retry := pick(status == 503 || status == 429 || code == "in-progress", 1, 0)
			if p.Status != status || p.Code != code || p.RetryAfter != retry {
				t.Errorf("got %+v, want %d %s with retry_after %d", p, status, code, retry)
			}
		}
	}

	for _, err := range []error{errors.New("secret"), &retrytype.Error{Code: "custom"}} {
		if p := idempotency.ProblemOf(err); p.Status != 503 || p.Code != retrytype.CodeUnknown || p.Detail != "" {
			t.Errorf("got %+v, want 503 unknown without detail", p)
		}
	}
}

func TestParseProblem_NeedsTypeTitleOrCode(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]bool{
		`{"type":"about:blank"}`: true,
		`{"title":"Conflict"}`:   true,
		`{"code":"in-progress"}`: true,
		`{"status":409}`:         false,
		`[]`:                     false,
	} {
		if _, got := idempotency.ParseProblem([]byte(body)); got != want {
			t.Errorf("%s: got %t, want %t", body, got, want)
		}
	}
}
