package checkurl

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

var discard = cli.Output{Stdout: io.Discard, Stderr: io.Discard}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestRecipe_ErrorIsOneLineWithPosition(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ text, want string }{
		{"bodey: tea", `2:1: unknown field "bodey" (did you mean the body field?)`},
		{"url: http://127.0.0.1:2/", "2:1: field url is set twice"},
		{"body: 'tea\ncount: /orders", "2: invalid YAML"},
		{`body: {"item": 1}`, "2:7: body: expected a string"},
		{"body:", "2:6: body: the field is empty"},
		{`body: '{"item":{unique}}'`, "2:7: body: invalid JSON at byte 10"},
		{"body: item={uniqe}", "2:7: body: unknown placeholder {uniqe}"},
		{"body: '@nothing.json'", "2:7: body: open "},
		{"body: a=1\nform: [b=2]", "3:7: form: cannot be combined"},
		{"form: [b]", `2:7: form: multipart field "b"`},
		{"method: PO ST", "2:9: method: "},
		{"headers: [a]", "2:10: headers: expected"},
		{"headers:\n  A: b\n  Bad Name: c", `4:3: headers: "Bad Name" is not a valid header name`},
		{"headers:\n  X-Key: {key}", "3:10: headers: expected a string"},
		{"key_header: 'X Key'", "2:13: key_header: "},
		{"count: /orders\nselect: orders[", "3:9: select: "},
		{"select: $.total", "2:9: select: requires --count"},
		{"count: ftp://host/", "2:8: count: "},
		{"count: /orders?item={unique}", "2:8: count: uses {unique}, but the request does not"},
		{"count: /orders?key={key}", "2:8: count: filtering by {key} can hide duplicates"},
		{"count: /orders\ncount_command: wc -l", "3:16: count_command: cannot be combined"},
		{"id: id", "2:5: id: "},
		{"success:\n  - 201\n  - 2000", `4:5: success: invalid rule "2000"`},
		{"in_progress: 409 $.code = 1", "2:14: in_progress: invalid rule"},
		{"success: 409\nrejected: [422, 409]", `3:17: rejected: "409" is also listed under success`},
		{"wait: 30", `2:7: wait: "30" is not a duration`},
		{"body: a=1\nother_body: a=1", "3:13: other_body: must differ"},
		{"other_url: http://example.com/", "2:12: other_url: expected a different path"},
		{"headers: {A: b}\nother_caller: {A: b}", "3:15: other_caller: must differ"},
		{"outage: 'true'", "2:9: outage: --outage and --repair"},
		{"restart: kill $(cat pid", "2:10: restart: invalid shell command"},
		{"skip: [same-key, magic]", `2:18: skip: unknown experiment "magic"`},
	} {
		path := writeFile(t, "r.yaml", "url: http://127.0.0.1:1/\n"+c.text+"\n")
		_, err := (&Command{Recipe: path, MaxRequests: 1}).prober(discard)
		if err == nil || !strings.HasPrefix(err.Error(), path+":"+c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: got %v, want one line with %s", c.text, err, c.want)
		}
	}
}

func TestRecipe_FlagErrorNamesTheFlag(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{
		{"--select", "$["},
		{"--success", "ok"},
		{"--header", "no colon"},
		{"--cacert", writeFile(t, "ca.pem", "text")},
		{"--key", "k1"},
		{"--recipe", "nothing.yaml"},
	} {
		_, err := parse(t, append([]string{"--recipe", "plain"}, args...)...).prober(discard)
		if err == nil || !strings.HasPrefix(err.Error(), args[0]) {
			t.Errorf("%q: got %v, want an error that starts with the flag", args, err)
		}
	}
}

func TestRecipe_ReferenceIsCompleteAndValid(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../docs/reference/recipes.md")
	if err != nil {
		t.Fatal(err)
	}

	for name := range new(recipe).settings() {
		if !strings.Contains(string(page), "| `"+name+"` |") {
			t.Errorf("the field %s is not documented", name)
		}
	}

	examples := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(page, -1)
	if len(examples) == 0 {
		t.Fatal("the page has no example")
	}
	for _, m := range examples {
		path := writeFile(t, "example.yaml", string(m[1]))
		if _, err := (&Command{Recipe: path, MaxRequests: 1}).prober(discard); err != nil {
			t.Error(err)
		}
	}
}

func FuzzRecipe(f *testing.F) {
	f.Add("url: a\nheaders: &h {A: b}\nother_caller: *h\nsuccess: [201, 409 $.id]\nwait: 1s")
	f.Add("- a")
	f.Fuzz(func(t *testing.T, text string) {
		r := &recipe{sources: map[string]source{}}
		if err := r.parse("r.yaml", []byte(text)); err != nil && !strings.HasPrefix(err.Error(), "r.yaml:") {
			t.Errorf("got %v, want a position", err)
		}
		_ = r.validateResponses()
	})
}

// Changing a field must change that field and no other.
func FuzzFields(f *testing.F) {
	f.Add(`{"a": [1, {"b" : "x\"9"}], "c":null,"d":-1.50, "e":true}`)
	f.Add("a=1&b%5B0%5D=x+y&c")
	f.Add("<o><n a='1'>19</n></o>")
	f.Fuzz(func(t *testing.T, body string) {
		const form = "application/x-www-form-urlencoded"
		before := bodyFields(body, form)
		for i, field := range before {
			changed := field.set(body, field.changed())
			if changed == body {
				t.Errorf("%s: the body is unchanged", field.path)
			}

			after := jsonFields(changed)
			for j := range min(len(after), len(jsonFields(body))) {
				if differs := after[j].value != before[j].value; differs != (i == j) {
					t.Errorf("%s: got %s", field.path, changed)
				}
			}
		}
	})
}
