package checkconfig

import (
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
	"github.com/retryproof/retryproof/patterns/check"
	"github.com/retryproof/retryproof/patterns/deadline"
)

func TestParse_DurationsInJSONAndYAML(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"20ms":    20 * time.Millisecond,
		"5s":      5 * time.Second,
		"1h30m":   90 * time.Minute,
		"30d":     720 * time.Hour,
		"forever": deadline.Forever,
	} {
		for _, file := range []string{
			`{"client":{"timeout":"` + text + `"}}`, "# comment\nclient:\n  timeout: " + text,
		} {
			if got, err := Parse("f", []byte(file)); err != nil || got.Client.Timeout != want {
				t.Errorf("%q: got %v, %v, want %v", file, got.Client.Timeout, err, want)
			}
		}
	}
}

func TestParse_ErrorsNameFieldAndPosition(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ file, want string }{
		{
			`{"server":{"dedline":"5s"}}`,
			"f:1:12: server.dedline: unknown setting; did you mean deadline?",
		},
		{
			"{\n  \"server\": {\n    \"Deadline\": \"5s\"}}",
			"f:3:5: server.Deadline: unknown setting; did you mean deadline?",
		},
		{`{"server":{"retry_horizon":"5s"}}`, "server.retry_horizon: unknown setting"},
		{`{"client":{"patience":"5s"}}`, "expected one of timeout, retry_horizon"},
		{`{"clients":{"timeout":"5s"}}`, "did you mean client?"},
		{`{"é":1,"x":1}`, "f:1:8: x: unknown setting"},
		{`{"client":{"timeout":"5s","timeout":"6s"}}`, "f:1:27: client.timeout: is set twice"},
		{`{"inbox":{},"inbox":{}}`, "inbox: is set twice"},
		{`{"client":{"timeout":5}}`, `f:1:12: client.timeout: expected a positive duration`},
		{`{"client":{"timeout":null}}`, "client.timeout: has no value"},
		{`{"client":{"timeout":{"a":[1,{}]}}}`, "client.timeout: expected a single value"},
		{`{"client":{"timeout":"5"}}`, `client.timeout: expected a positive duration`},
		{`{"client":{"timeout":"0s"}}`, "positive duration"},
		{`{"client":{"timeout":"-1s"}}`, "positive duration"},
		{`{"client":{"timeout":"999999d"}}`, "duration such as"},
		{`{"client":{"timeout":"1.5d"}}`, "duration such as"},
		{`{"client":{"timeout":""}}`, "duration such as"},
		{`{"psp":{"rate":"fast"}}`, "psp.rate: expected a number above 0"},
		{`{"psp":{"rate":0}}`, "psp.rate: expected a number above 0"},
		{`{"psp":{"rate":1e999}}`, "psp.rate: expected a number above 0"},
		{`{"server":{"guard":"row"}}`, "server.guard: expected one of durable, window, none"},
		{`{"server":{"guard":""}}`, "server.guard: expected one of"},
		{`{"psp":null}`, "psp: has no value"},
		{`{"client":[]}`, "client: expected a mapping"},
		{`[]`, "f:1:1: expected a mapping"},
		{`"x"`, "expected a mapping"},
		{`{} {}`, "one document"},
		{"{}\n---\n{}", "one document"},
		{``, "empty"},
		{`{"client":{`, "yaml:"},
		{`{"client":{"timeout"`, "yaml:"},
		{"{\n\"client\":{,}}", "yaml: line"},
		{`{"client" {}}`, "yaml:"},
		{`{"client":{}} // fine`, "one document"},
		{"psp: {rate: .nan}", "psp.rate"},
		{"psp: {rate: .inf}", "psp.rate"},
		{"client: &loop {timeout: *loop}", "client.timeout"},
		{"{\"client\xff\":{}}", "UTF-8"},
		{strings.Repeat(" ", yamlfile.MaxSize+1), "1048576 bytes"},
	} {
		got, err := Parse("f", []byte(c.file))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.60s: got %v, want %q", c.file, err, c.want)
		}
		if got != (check.Config{}) {
			t.Errorf("%.60s: got %+v beside an error", c.file, got)
		}
	}
}

func TestParse_ReportsAllErrors(t *testing.T) {
	t.Parallel()
	_, err := Parse("f", []byte(`{"client":{"timeout":5,"x":1,"retry_horizon":"soon"},"server":{"guard":"row"},"relay":{"lease":true}}`))
	for _, want := range []string{
		"client.timeout", "client.x", "client.retry_horizon", "server.guard", "relay.lease",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(`{"client":{"timeout":"10s","retry_horizon":"forever"},"psp":{"rate":2.5},"dedup_cache":{"holds":"responses"}}`))
	f.Add([]byte(`{"server":{"x":[{"a":{}}],"guard":"none"}} x`))
	f.Fuzz(func(t *testing.T, file []byte) {
		c, err := Parse("f", file)
		if err != nil {
			if c != (check.Config{}) {
				t.Errorf("%q: got %+v beside %v", file, c, err)
			}
			return
		}

		for _, x := range c.Report().Findings {
			if x.Code == check.CodeInvalid || x.Impact == "" || x.Numbers == "" {
				t.Errorf("%q: got %+v from a file that parses", file, x)
			}
		}
	})
}

func FuzzParseDuration(f *testing.F) {
	for text, want := range map[string]time.Duration{
		"30d":     30 * 24 * time.Hour,
		"5s":      5 * time.Second,
		"0":       0,
		"106751d": 106751 * 24 * time.Hour,
	} {
		if got, err := cli.ParseDuration(text); err != nil || got != want {
			f.Errorf("%q: got %v, %v, want %v", text, got, err, want)
		}
	}

	for _, text := range []string{"", "d", "1.5d", "-1d", "106752d", "3y", "1d2h"} {
		if got, err := cli.ParseDuration(text); err == nil {
			f.Errorf("%q: got %v, want an error", text, got)
		}
	}

	f.Add("99999999999999999999d")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := cli.ParseDuration(text)
		if again, err2 := cli.ParseDuration(got.String()); err == nil && (err2 != nil || again != got) {
			t.Errorf("%q is %v, which reads as %v, %v", text, got, again, err2)
		}
	})
}
