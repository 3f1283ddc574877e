package main

import (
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
	"github.com/retryproof/retryproof/patterns/check"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// results runs check url with --format json and returns the severities of its findings by code.
func results(t *testing.T, args ...string) map[string]string {
	t.Helper()
	_, stdout, stderr := runHere(t, append([]string{"check", "url", "--format", "json"}, args...)...)
	var report struct {
		Outcome, Reason string
		Results         []struct{ Code, Severity, Came string }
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
			t.Logf("%s %s: %s", r.Severity, r.Code, r.Came)
		}
	}

	return found
}

func TestCheckURL_ServePasses(t *testing.T) {
	t.Parallel()
	s := startServe(t, t.TempDir())
	if got := results(t, s.url+"/payments", "--recipe", "retryproof"); len(got) > 0 {
		t.Errorf("findings: got %v, want none", got)
	}
	s.stop()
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
		{[]string{"curl", plain, "-d", "tea", "--only", "key-missing"}, exitOK, "result: pass"},
		{[]string{plain, "-d", "tea", "--only", "key-missing", "--strict"}, exitFailure, "key-missing"},
		{[]string{plain, "-d", "tea", "--only", "same-key"}, exitFailure, check.Page("same-key")},
		{[]string{plain, "--only", "magic"}, exitMisuse, "--list"},
		{[]string{plain, "--only", "server-error"}, exitInconclusive, "--outage"},
		{[]string{"http://127.0.0.1:1/", "--wait", "1ms"}, exitInconclusive, "server is running"},
		{[]string{"https://api.example.com/orders"}, exitMisuse, "--i-own-this https://api.example.com"},
		{[]string{"https://api.example.com/orders", "--dry-run"}, exitOK, "POST https://api.example.com/orders"},
	} {
		code, stdout, stderr := runHere(t, append([]string{"check", "url"}, c.args...)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%q: got %d %s%s, want %d and %q", c.args, code, stdout, stderr, c.code, c.want)
		}
	}
}

// Kills real processes mid-request: one with durable keys and one with keys in memory.
func TestKill9_CheckURLRestartsServer(t *testing.T) {
	t.Parallel()
	binary, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	shop := shopServer(t, &plainShop{})
	for _, c := range []struct {
		name, path string
		server     []string
		check      []string
		want       map[string]string
	}{
		{"keeps keys", "/payments", []string{"serve"}, []string{"--recipe", "retryproof"}, map[string]string{}},
		{
			"loses keys", "/orders",
			[]string{"proxy", "--upstream", shop, "--route", "POST /orders", "--store", "memory", "--anonymous"},
			[]string{"-d", `{"item":"{unique}"}`, "--count", "/orders", "--select", "$.orders[*]"},
			map[string]string{"server-killed": "error"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			dir, address := t.TempDir(), freeAddress(t)
			pid := filepath.Join(dir, "pid")
			var processes sync.WaitGroup
			t.Cleanup(processes.Wait)
			processes.Go(func() { // restart only after the previous process has released its port and directory
				for t.Context().Err() == nil {
					process := exec.CommandContext(t.Context(), "sh",
						slices.Concat([]string{"-c", `echo $$ >pid; exec "$0" "$@"`, binary},
							c.server, []string{"--listen", address})...)
					process.Dir, process.Env = dir, append(os.Environ(), asCommand+"=1")
					_ = process.Run()
				}
			})

			kill := fmt.Sprintf("p=$(cat '%s'); kill -9 $p; while kill -0 $p 2>/dev/null; do sleep 0.01; done",
				pid)
			for up := false; !up; _ = clock.System().Sleep(t.Context(), 20*time.Millisecond) {
				if c, err := net.Dial("tcp", address); err == nil {
					up = c.Close() == nil
				}
			}

			if got := results(t, append(c.check, "http://"+address+c.path, "--restart", kill, "--only", "server-killed")...); !maps.Equal(got, c.want) {
				t.Errorf("findings: got %v, want %v", got, c.want)
			}
		})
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
