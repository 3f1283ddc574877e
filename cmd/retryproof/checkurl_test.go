package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/patterns/check"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// results runs check url with --format json and returns the severities of its findings by code.
func results(t *testing.T, args ...string) map[string]string {
	t.Helper()
	_, stdout, stderr := runHere(t, append([]string{"check", "url", "--format", "json"}, args...)...)
	var report struct {
		Outcome, Reason string
		Results         []struct{ Code, Severity, Observed string }
	}

	if err := json.Unmarshal([]byte(stdout), &report); err != nil {
		t.Fatalf("%v: %s%s", err, stdout, stderr)
	}

	if report.Reason != "" {
		t.Errorf("got %s without a result for every experiment: %s", report.Outcome, stdout)
	}

	found := map[string]string{}
	for _, r := range report.Results {
		if r.Severity != "" {
			found[r.Code] = r.Severity
			t.Logf("%s %s: %s", r.Severity, r.Code, r.Observed)
		}
	}

	return found
}

func TestCheckURL_ProxyFixesNonIdempotentService(t *testing.T) {
	t.Parallel()
	service := shopServer(t, &plainShop{})
	request := []string{
		"-d", `{"item":"{unique}","n":1}`, "--other-caller", "Authorization: Bearer bob",
		"--count", "GET /orders", "--select", "$.orders.length()",
	}
	if got := results(t, append(request, service+"/orders")...); got["same-key"] != "error" {
		t.Errorf("findings without the proxy: got %v, want same-key among them", got)
	}

	proxy, _ := startProxy(t, service, "--route", "POST /orders")
	if got := results(t, append(request, proxy+"/orders")...); len(got) > 0 {
		t.Errorf("findings behind the proxy: got %v, want none", got)
	}
}

func TestCheckURL_ExitCodes(t *testing.T) {
	t.Parallel()
	plain := shopServer(t, &plainShop{}) + "/orders"
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"curl", plain, "-d", "tea", "--only", "key-missing"}, cli.ExitOK, "result: pass"},
		{[]string{plain, "-d", "tea", "--only", "key-missing", "--strict"}, cli.ExitFailure, "key-missing"},
		{[]string{plain, "-d", "tea", "--only", "same-key"}, cli.ExitFailure, check.Page("same-key")},
		{[]string{plain, "--only", "magic"}, cli.ExitMisuse, "--list"},
		{[]string{plain, "--only", "server-error"}, cli.ExitInconclusive, "--outage"},
		{[]string{"http://127.0.0.1:1/", "--wait", "1ms"}, cli.ExitInconclusive, "server is running"},
		{[]string{"https://api.example.com/orders"}, cli.ExitMisuse, "--i-own-this https://api.example.com"},
		{[]string{"https://api.example.com/orders", "--dry-run"}, cli.ExitOK, "POST https://api.example.com/orders"},
	} {
		code, stdout, stderr := runHere(t, append([]string{"check", "url"}, c.args...)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%q: got %d %s%s, want %d and %q", c.args, code, stdout, stderr, c.code, c.want)
		}
	}
}

// startKillable runs a server, restarts it whenever it exits, and returns its URL and a shell
// command that kills it.
func startKillable(t *testing.T, command ...string) (url, kill string) {
	t.Helper()
	dir, address := t.TempDir(), clitest.FreeAddress(t)
	ctx, fail := context.WithCancel(t.Context())
	var processes sync.WaitGroup
	t.Cleanup(processes.Wait)
	processes.Go(func() { // restart only after the previous process has released its port and directory
		defer fail()
		for ctx.Err() == nil {
			args := slices.Concat([]string{"-c", `echo $$ >pid; exec "$0" "$@"`}, command, []string{"--listen", address})
			process := exec.CommandContext(ctx, "sh", args...)
			process.Dir, process.Env = dir, append(os.Environ(), asCommand+"=1")
			output, err := process.CombinedOutput()

			// ProcessState is nil if the shell could not be started.
			killed := process.ProcessState != nil && process.ProcessState.ExitCode() < 0
			if ctx.Err() == nil && !killed {
				t.Errorf("the server exited without being killed: %v: %s", err, output)
				return
			}
		}
	})

	for up := false; !up; _ = clock.System().Sleep(t.Context(), 20*time.Millisecond) {
		if ctx.Err() != nil {
			t.FailNow()
		}
		if c, err := net.Dial("tcp", address); err == nil {
			up = c.Close() == nil
		}
	}

	const script = "p=$(cat '%s'); kill -9 $p; while kill -0 $p 2>/dev/null; do sleep 0.01; done"
	return "http://" + address, fmt.Sprintf(script, filepath.Join(dir, "pid"))
}

func TestKill9_CheckURLPassesPaymentService(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it builds the payment service; set -short=false")
	}

	binary := filepath.Join(t.TempDir(), "retryproof-payments")
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", binary, "../retryproof-payments")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	url, kill := startKillable(t, binary, "serve")
	if got := results(t, url+"/payments", "--recipe", "retryproof"); len(got) > 0 {
		t.Errorf("findings: got %v, want none", got)
	}
	if got := results(t, url+"/payments", "--recipe", "retryproof", "--restart", kill, "--only", "server-killed"); len(got) > 0 {
		t.Errorf("findings with kills: got %v, want none", got)
	}
}

func TestKill9_CheckURLFindsKeysInMemory(t *testing.T) {
	t.Parallel()
	binary, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	url, kill := startKillable(t, binary, "proxy", "--upstream", shopServer(t, &plainShop{}),
		"--route", "POST /orders", "--store", "memory", "--anonymous")
	got := results(t, url+"/orders", "-d", `{"item":"{unique}"}`, "--count", "/orders", "--select", "$.orders[*]",
		"--restart", kill, "--only", "server-killed")
	if want := map[string]string{"server-killed": "error"}; !maps.Equal(got, want) {
		t.Errorf("findings: got %v, want %v", got, want)
	}
}

func TestCheckURL_BuiltInRecipes(t *testing.T) {
	t.Parallel()
	shop, _ := startProxy(t, shopServer(t, &plainShop{}), "--route", "POST /orders")
	if got := results(t, "--recipe", "plain", shop+"/orders"); len(got) > 0 {
		t.Errorf("plain: got %v, want none", got)
	}

	provider, err := pspemulator.New(t.Context(), pspemulator.Config{})
	if err != nil {
		t.Fatal(err)
	}

	api := shopServer(t, pspemulator.NewHandler(provider, pspemulator.HandlerConfig{}))
	want := map[string]string{"key-missing": "warn", "key-quoted": "warn", "key-doubled": "warn"} // Stripe's keys are optional and free-form
	if got := results(t, "--recipe", "stripe", api+"/v1/payment_intents", "-H", "Authorization: Bearer "+pspemulator.DefaultAPIKey); !maps.Equal(got, want) {
		t.Errorf("stripe: got %v, want %v", got, want)
	}
}

// experiments returns the codes printed by --list.
func experiments(t *testing.T) (codes []string) {
	t.Helper()
	_, list, _ := runHere(t, "check", "url", "--list")
	for line := range strings.Lines(list) {
		codes = append(codes, strings.Fields(line)[0])
	}
	return codes
}
