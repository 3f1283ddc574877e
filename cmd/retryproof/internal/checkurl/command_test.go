package checkurl

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// The commands are typical of browser dev tools, Postman and hand-written curl.
func TestCurl_BuildsTheSameRequest(t *testing.T) {
	t.Parallel()
	upload := writeFile(t, "note.bin", "hello")
	for _, c := range []struct{ args, want []string }{
		{
			[]string{"-i", "http://localhost/orders", "-H", "X-Idempotency-Key: k1", "-d", "item=tea"},
			[]string{"POST /orders ", "X-Idempotency-Key: KEY", "x-www-form-urlencoded", "\r\n\r\nitem=tea"},
		},
		{
			[]string{
				"localhost/orders", "-H", "content-type: application/json", "-H", "content-length: 99",
				"-H", "host: shop.test", "-b", "sid=1", "--data-raw", `{"n":1}`, "--compressed", "--insecure",
			},
			[]string{"Host: shop.test", "Content-Length: 7", "Cookie: sid=1", "Idempotency-Key: KEY"},
		},
		{
			[]string{
				"-sS", "-XPUT", "localhost/orders/7", "-u", "sk_1:", "-d", "a=1", "-d", "b=2",
				"--data-urlencode", "c=x {unique}",
			},
			[]string{"PUT /orders/7 ", "a=1&b=2&c=x+UNIQUE", "Authorization: Basic c2tfMTo="},
		},
		{
			[]string{"--json", `{"n":1}`, "--url", "localhost/o", "-o", "/dev/null", "-w", "%{http_code}"},
			[]string{"POST /o ", "Content-Type: application/json"},
		},
		{
			[]string{"--location", "localhost", "--form", `item="{unique}"`, "-F", "f=@" + upload + ";type=a/b"},
			[]string{
				"multipart/form-data; boundary=", "name=\"item\"\r\n\r\nUNIQUE\r\n",
				"filename=\"note.bin\"\r\nContent-Type: a/b\r\n\r\nhello\r\n",
			},
		},
	} {
		p, err := parse(t, c.args...).prober(discard)
		if err != nil {
			t.Fatal(err)
		}

		r := p.request()
		r.unique, r.key = "UNIQUE", "KEY"
		built, err := r.build(t.Context(), p.Method)
		if err != nil {
			t.Fatal(err)
		}

		var wire strings.Builder
		_ = built.Write(&wire)
		for _, want := range c.want {
			if !strings.Contains(wire.String(), want) || strings.Count(wire.String(), "KEY") != 1 {
				t.Errorf("%q: got %q, want %q and one key", c.args, &wire, want)
			}
		}
	}
}

func TestCommand_TrustsCACert(t *testing.T) {
	t.Parallel()
	web := httptest.NewUnstartedServer(newShop())
	web.Config.ErrorLog = log.New(io.Discard, "", 0)
	web.StartTLS()
	t.Cleanup(web.Close)

	args := []string{web.URL + "/orders", "-H", "Authorization: Bearer ann", "-d", orderBody, "--only", "same-key"}
	err := parse(t, args...).Run(t.Context(), discard)
	if !errors.As(err, new(cli.InconclusiveError)) || !strings.Contains(err.Error(), "--cacert") {
		t.Errorf("without --cacert: got %v, want inconclusive with that hint", err)
	}

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})
	args = append(args, "--cacert", writeFile(t, "ca.pem", string(ca)))
	if err := parse(t, args...).Run(t.Context(), discard); err != nil {
		t.Errorf("with --cacert: got %v, want a pass", err)
	}
}

func TestCommand_CountsWithShellCommand(t *testing.T) {
	t.Parallel()
	orders := writeFile(t, "orders", "")
	web := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if f, err := os.OpenFile(orders, os.O_APPEND|os.O_WRONLY, 0); err == nil {
			_, _ = fmt.Fprintln(f, r.FormValue("item"))
			_ = f.Close()
		}
	}))
	t.Cleanup(web.Close)

	var stdout strings.Builder
	c := parse(t, web.URL, "-d", "item={unique}", "--only", "same-key",
		"--count-command", "grep -c {unique} '"+orders+"'")
	if err := c.Run(t.Context(), cli.Output{Stdout: &stdout}); err == nil ||
		!strings.Contains(stdout.String(), "side effects: 5, expected 1") {
		t.Errorf("got %v and %s, want five side effects", err, &stdout)
	}
}

func TestCommand_RunsRepairAfterInterrupt(t *testing.T) {
	t.Parallel()
	ctx, ctrlC := context.WithCancel(t.Context())
	defer ctrlC()

	down, shop := filepath.Join(t.TempDir(), "down"), newShop()
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := os.Stat(down); err == nil {
			ctrlC()
		}
		shop.ServeHTTP(w, r)
	}))
	t.Cleanup(web.Close)

	err := parse(t, web.URL, "-H", "Authorization: Bearer ann", "-d", orderBody, "--only", "server-error",
		"--outage", "touch '"+down+"'", "--repair", "rm '"+down+"'").Run(ctx, discard)
	if _, statErr := os.Stat(down); statErr == nil || ctx.Err() == nil || !errors.As(err, new(cli.InconclusiveError)) {
		t.Errorf("got %v and %v, want an inconclusive run, and the outage ended", err, statErr)
	}
}

func TestReport_Formats(t *testing.T) {
	t.Parallel()
	r := server{change: replayWith(order{"total": 1})}.check(t, "--other-caller", "Authorization: Bearer eve",
		"--only", "same-key,other-caller,retry-horizon,key-doubled")
	render := func(format string) []byte {
		var b strings.Builder
		if err := r.print(cli.Output{Stdout: &b}, format); err != nil {
			t.Fatal(err)
		}
		return []byte(b.String())
	}

	var decoded struct {
		Outcome   string
		Results   []map[string]any
		NotTested []gap `json:"not_tested"`
	}
	if err := json.Unmarshal(render("json"), &decoded); err != nil || decoded.Outcome != outcomeFail {
		t.Fatalf("JSON: got %q, %v, want a failure", decoded.Outcome, err)
	}
	for _, name := range strings.Fields("code sent impact fix source page severity observed outcome") {
		if decoded.Results[0][name] == nil {
			t.Errorf("JSON: %s is missing from %v", name, decoded.Results[0])
		}
	}
	for _, flag := range []string{"--lifetime", "--only new-key", "--count or --count-command"} {
		if !slices.ContainsFunc(decoded.NotTested, func(g gap) bool { return g.Flag == flag }) ||
			!strings.Contains(text(r), "use "+flag) {
			t.Errorf("not tested: got %v, want %s among them", decoded.NotTested, flag)
		}
	}

	var suite struct {
		Tests    int `xml:"tests,attr"`
		Failures int `xml:"failures,attr"`
		Errors   int `xml:"errors,attr"`
		Skipped  int `xml:"skipped,attr"`
	}
	if err := xml.Unmarshal(render("junit"), &suite); err != nil || fmt.Sprint(suite) != "{4 1 1 1}" {
		t.Errorf("JUnit: got %+v, %v, want 4 tests with one failure, error and skip", suite, err)
	}
}
