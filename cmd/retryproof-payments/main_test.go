package main

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

// asCommand is the environment variable that makes the test binary run main, so tests can kill it.
const asCommand = "RETRYPROOF_TEST_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
	}
	http.DefaultClient.Transport = &http.Transport{} // httptest.Server.Close closes the default transport's connections
	os.Exit(m.Run())
}

// runHere runs a command in this process and returns its exit code and output.
func runHere(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = run(t.Context(), args, &out, &errs)
	return code, out.String(), errs.String()
}

func TestUsage_ErrorIsOneLineWithHint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	serve := func(args ...string) []string {
		return append([]string{
			"serve", "--listen", "127.0.0.1:0", "--data", filepath.Join(t.TempDir(), "data"),
		}, args...)
	}

	for _, c := range []struct {
		args []string
		hint string
	}{
		{nil, "--help lists the commands"},
		{[]string{"pay"}, "--help lists the commands"},
		{[]string{"serve", "--listen"}, "--listen: a value is required"},
		{
			serve("--workers", "0", "--relays=-3", "--response-ttl", "1s"),
			"; --workers 0 must be 1 to 1000; --relays -3",
		},
		{serve("--workers", "100000000"), "--workers 100000000 must be 1 to 1000"},
		{serve("--deadline", "1ns"), "--deadline must be at least 100ms"},
		{serve("--margin", "99ms"), "--margin must be at least 100ms"},
		{serve("--psp", "http://u:hunter2@x"), "must have no user"},
		{[]string{"serve", "--colour"}, "COMMAND --help"},
		{serve("--cross-region", "forward"), "requires --region"},
		{serve("--region", "R1"), "Regions require --store"},
		{serve("--store", "memory", "--queue", "memory", "--totals", "external", "--totals-publish", "on-checkpoint"), "Flink"},
		{serve("--tls-cert", "cert.pem"), "both a certificate and a key"},
		{[]string{"serve", "--log-level", "loud"}, "debug"},
		{[]string{"audit"}, "--store"},
		{[]string{"audit", "--store", "memory"}, "nothing to audit"},
		{[]string{"audit", "--store", "sqlite:" + filepath.Join(dir, "nothing.db")}, "does not exist"},
		{
			[]string{"migrate", "status", "--store", "sqlite:" + filepath.Join(dir, "nothing.db")},
			"does not exist",
		},
		{[]string{"explore", "--seeds=-5"}, "--seeds -5"},
		{[]string{"explore", "--workers", "0"}, "--workers 0"},
		{[]string{"explore", "--exhaustive", "--seeds", "5"}, "--seeds"},
		{[]string{"explore", "--exhaustive", "--twice"}, "--twice"},
		{[]string{"explore", "--exhaustive", "--store", "sqlite"}, "--store"},
		{[]string{"audit", "--store", "oracle://u:hunter2@db/x"}, "sqlite:PATH"},
		{[]string{"migrate", "sideways", "--store", "sqlite:x"}, "up"},
		{[]string{"migrate", "sql", "--store", "dynamodb://eu-central-1/payments"}, "migrate sql"},
		{[]string{"migrate", "up", "--store", "memory"}, "migrate up"},
		{serve("--store", "oracle://u:hunter2@db/x"), "sqlite:PATH"},
		{serve("--psp", "stripe"), "http"},
		{serve("--psp", "ftp://x"), `--psp "ftp://x" is not an http or https URL`},
		{serve("--push", "nonsense"), `--push "nonsense" is not an http or https URL`},
		{serve("--push", "ftp://u:hunter2@x"), "http"},
		{serve("--deadline=-1s"), "--deadline"},
		{serve("--deadline", "-1s"), `--deadline="-1s"`},
		{serve("--response-ttl", "3y"), "24h or 30d"},
		{serve("--response-ttl=1s"), "--response-ttl"},
		{serve("--push-timeout=1ms"), "--push-timeout"},
		{[]string{"serve", "--listen", "0.0.0.0:0"}, "--tokens FILE"},
		{[]string{"serve", "--listen", "[::]:0"}, "--tokens FILE"},
		{[]string{"serve", "--listen", "8080"}, "host:port"},
		{serve("--max-wait=1s"), "--trusted-proxies"},
		{serve("--trusted-proxies=everybody"), "10.0.0.0/8"},
		{serve("--trusted-proxies=10.0.0.0/8"), "--arrival-header"},
		{serve("--arrival-header=X-Request-Start"), "--trusted-proxies"},
		{
			serve("--tokens", file("buyers", `{"0123456789abcdef":"u1"}`), "--operators",
				file("operators", `{"hunter2":"alice"}`)),
			"16 bytes",
		},
		{serve("--tokens", filepath.Join(dir, "nothing")), "nothing"},
		{
			serve("--tokens", file("twice", `{"0123456789abcdef":"u1","0123456789abcdef":"u2"}`)),
			"unique tokens",
		},
		{serve("--tokens", file("list", `["a"]`)), "JSON object"},
		{serve("--tokens", file("short", `{"hunter2":"u1"}`)), "16 bytes"},
		{serve("--tokens", file("unnamed", `{"0123456789abcdef":""}`)), "caller"},
	} {
		wantUsageError(t, c.args, c.hint)
	}
}

func wantUsageError(t *testing.T, args []string, hint string) {
	t.Helper()
	code, stdout, stderr := runHere(t, args...)
	if code != cli.ExitMisuse || stdout != "" {
		t.Errorf("%v: got exit code %d and %q, want %d and nothing", args, code, stdout, cli.ExitMisuse)
	}
	last := strings.TrimSpace(stderr[strings.LastIndex(strings.TrimSpace(stderr), "\n")+1:])
	if !strings.HasPrefix(last, "retryproof-payments: ") || !strings.Contains(last, hint) {
		t.Errorf("%v: got %q, want one line with %q", args, stderr, hint)
	}
	if strings.Contains(stderr, "hunter2") {
		t.Errorf("%v: a secret is shown: %q", args, stderr)
	}
}

func TestHelp_FitsScreenAtEveryLevel(t *testing.T) { //nolint:paralleltest // it sets the environment
	if commands := clitest.CheckHelp(t, runHere); !slices.Contains(commands, "regions move") {
		t.Errorf("checked only %q", commands)
	}
}

func TestHelpAll_ShowsAdvancedFlags(t *testing.T) {
	t.Parallel()
	for flag, want := range map[string]bool{"--help": false, "--help-all": true} {
		if _, help, _ := runHere(t, "serve", flag); strings.Contains(help, "--max-voids") != want {
			t.Errorf("%s: got %s", flag, help)
		}
	}
}

func TestAudit_DoesNotCreateDatabase(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "nothing.db")
	code, _, stderr := runHere(t, "audit", "--store", "sqlite:"+path)
	if code != cli.ExitMisuse || strings.Count(stderr, "\n") != 1 {
		t.Errorf("got %d, %q, want 2 and one line", code, stderr)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("the audit made a database")
	}
}

func TestStore_UnreachableIsOneLine(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{
		{"audit"},
		{"migrate", "up"},
		{"explore", "--seeds", "1"},
		{"serve", "--listen", "127.0.0.1:0", "--data", t.TempDir()},
	} {
		code, _, stderr := runHere(t, append(args, "--store", "postgres://u:hunter2@127.0.0.1:1/x")...)
		want := "retryproof-payments: --store: PostgreSQL at 127.0.0.1:1 cannot be reached: connection refused (user u, database x)\n"
		if code != cli.ExitFailure || stderr != want {
			t.Errorf("%v: got %d, %q, want %q", args, code, stderr, want)
		}
	}
}

func TestVersion_PrintsBuildInfo(t *testing.T) {
	t.Parallel()
	for _, arg := range []string{"version", "--version"} {
		code, stdout, stderr := runHere(t, arg)
		if code != cli.ExitOK || stderr != "" || !strings.HasPrefix(stdout, "retryproof-payments ") ||
			!strings.Contains(stdout, runtime.Version()) {
			t.Errorf("%s: got %d, %q, %q", arg, code, stdout, stderr)
		}
	}
}
