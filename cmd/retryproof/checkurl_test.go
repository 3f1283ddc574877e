package main

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/clitest"
	"github.com/retryproof/retryproof/patterns/check"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

// keyedShop is an idempotent order API with one optional bug, named by its finding code.
type keyedShop struct {
	mu        sync.Mutex
	orders    int
	responses map[string]int    // by key
	bodies    map[string]string // by key
	under     map[string]int    // requests that found no record of their key
	bug       string
}

func (s *keyedShop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	write := func(status, id int) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]int{"id": id, "total": id})
	}
	if r.Method == http.MethodGet {
		s.mu.Lock()
		defer s.mu.Unlock()
		write(http.StatusOK, s.orders)
		return
	}

	keys := r.Header.Values("Idempotency-Key")
	key := strings.Trim(strings.Join(keys, ","), `"`)
	text, _ := io.ReadAll(r.Body)
	var order any
	if json.Unmarshal(text, &order) != nil || len(keys) != 1 && s.bug != "key-missing" ||
		len(key) > 255 && s.bug != "key-long" {
		write(http.StatusBadRequest, 0)
		return
	}

	key = key[:min(len(key), 255)]
	if s.bug != "other-caller" {
		key = r.Header.Get("Authorization") + key
	}

	body := string(text)
	if s.bug != "reordered" {
		canonical, _ := json.Marshal(order)
		body = string(canonical)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	id, seen := s.responses[key]
	if seen && s.bug == "concurrent" { // check-then-insert race
		write(http.StatusCreated, id)
		return
	}
	if !seen && s.bug == "concurrent" { // wait briefly for a second request to pass the check
		s.under[key]++
		for range 100 {
			if s.under[key] > 1 {
				break
			}
			s.mu.Unlock()
			_ = clock.System().Sleep(r.Context(), 5*time.Millisecond)
			s.mu.Lock()
		}
	}

	if seen && s.bug != "same-key" {
		if s.bodies[key] != body && s.bug != "other-body" {
			write(http.StatusUnprocessableEntity, 0)
			return
		}
		write(http.StatusCreated, id)
		return
	}

	s.orders++
	s.responses[key], s.bodies[key] = s.orders, body
	write(http.StatusCreated, s.orders)
}

// results runs check url with --format json and returns the severities of its findings by code.
func results(t *testing.T, args ...string) map[string]string {
	t.Helper()
	_, stdout, stderr := runHere(t, append([]string{"check", "url", "--format", "json"}, args...)...)
	var report struct {
		Results []struct{ Code, Severity, Came string }
	}

	if err := json.Unmarshal([]byte(stdout), &report); err != nil {
		t.Fatalf("%v: %s%s", err, stdout, stderr)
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

func TestCheckURL_DetectsEachBug(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		bug  string
		want []string
		args []string
	}{
		{"", nil, nil},
		{
			"same-key",
			[]string{
				"concurrent", "key-quoted", "lost-response", "reordered", "retry-horizon", "same-key",
				"server-killed",
			},
			[]string{"--restart", "true", "--lifetime", "1ms"},
		},
		{"concurrent", []string{"concurrent"}, []string{"--only", "concurrent"}}, // other experiments may also hit the race
		{"other-body", []string{"other-body"}, nil},
		{"reordered", []string{"reordered"}, nil},
		{"other-caller", []string{"other-caller"}, nil},
		{"key-missing", []string{"key-doubled", "key-missing"}, nil},
		{"key-long", []string{"key-long"}, nil},
	} {
		t.Run(c.bug, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(&keyedShop{
				bug:       c.bug,
				responses: map[string]int{},
				bodies:    map[string]string{},
				under:     map[string]int{},
			})

			t.Cleanup(server.Close)
			got := slices.Sorted(maps.Keys(results(t,
				append(c.args, server.URL+"/orders", "-H", "Authorization: Bearer ann", "-d", `{"item":"{unique}","n":1}`,
					"--other-caller", "Authorization: Bearer bob", "--count", "/orders",
					"--select", "$.total")...)))
			if !slices.Equal(got, c.want) {
				t.Errorf("findings: got %q, want %q", got, c.want)
			}
		})
	}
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

func TestCheckURL_SafetyLimitsAndErrors(t *testing.T) {
	t.Parallel()
	plain := shopServer(t, &plainShop{})
	page := shopServer(t, http.RedirectHandler("/login", http.StatusFound))
	html := shopServer(t,
		http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "<html>Welcome</html>") }))

	after := func(status int) string { // returns status after the first order
		var n atomic.Int64
		return shopServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if n.Add(1) > 1 {
				w.WriteHeader(status)
			}
			_, _ = io.WriteString(w, `{"id":1}`)
		}))
	}

	mistaken := filepath.Join(t.TempDir(), "recipe.yaml")
	clitest.WriteFile(t, mistaken, "url: http://127.0.0.1:1/\nbodey: tea\n")
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"https://api.example.com/orders"}, exitMisuse, "--i-own-this https://api.example.com"},
		{
			[]string{"https://api.example.com/orders", "--dry-run"},
			exitOK,
			"POST https://api.example.com/orders",
		},
		{
			[]string{plain + "/orders", "--body", "tea", "--max-requests", "3"},
			exitFailure,
			"--max-requests 3 (3 requests were sent)",
		},
		{[]string{page}, exitFailure, "/login"},
		{[]string{html}, exitFailure, "Welcome"},
		{[]string{after(http.StatusUnauthorized)}, exitFailure, "expired (2 requests were sent)"},
		{
			[]string{after(http.StatusTooManyRequests)},
			exitFailure,
			"limit for this run (13 requests were sent)",
		},
		{[]string{"--recipe", mistaken}, exitMisuse, "line 2: field bodey not found"},
		{[]string{plain, "--outage", "true"}, exitMisuse, "--outage and --repair"},
		{[]string{"http://127.0.0.1:1/", "--max-requests", "1"}, exitFailure, "1 requests were sent"},
		{[]string{plain, "--recipe", "nothing.yaml"}, exitMisuse, "retryproof, stripe, plain"},
		{[]string{plain, "--only", "magic"}, exitMisuse, "--list"},
		{[]string{"--list"}, exitOK, "server-killed"},
	} {
		code, stdout, stderr := runHere(t, append([]string{"check", "url"}, c.args...)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%q: got %d %s%s, want %d and %q", c.args, code, stdout, stderr, c.code, c.want)
		}
	}

	_, stdout, _ := runHere(t, "check", "url", plain+"/orders", "-d", "tea", "--only",
		"same-key", "--format", "junit")
	var suite struct {
		Failures int `xml:"failures,attr"`
	}

	if err := xml.Unmarshal([]byte(stdout), &suite); err != nil || suite.Failures != 1 ||
		!strings.Contains(stdout, check.Page("same-key")) {
		t.Errorf("JUnit: got %d failures, %v, want one with its page: %s", suite.Failures, err, stdout)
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
			[]string{"proxy", "--upstream", shop, "--route", "POST /orders", "--store", "memory"},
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

// The commands are typical of browser dev tools, Postman and hand-written curl.
func TestCheckURL_AcceptsCurlCommands(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		command []string // AT is the server's host and port
		want    string
	}{
		{[]string{"curl", "-i", "http://AT/orders", "-H", "Idempotency-Key: k1", "-d", "item=tea"},
			"POST /orders application/x-www-form-urlencoded item=tea"},
		{
			[]string{
				"curl", "http://AT/orders", "-H", "accept: */*", "-H",
				"content-type: application/json", "-b", "sid=1", "--data-raw", `{"n":1}`,
				"--compressed", "--insecure",
			},
			`POST /orders application/json {"n":1} sid=1`,
		},
		{
			[]string{
				"curl", "--location", "http://AT/orders", "--header", "Content-Type: text/plain",
				"--data", "tea",
			},
			"POST /orders text/plain tea",
		},
		{
			[]string{
				"curl", "-sS", "-XPUT", "AT/orders/7", "-u", "sk_1:", "-d", "a=1", "-d", "b=2",
				"--data-urlencode", "c=x y",
			},
			"PUT /orders/7 application/x-www-form-urlencoded a=1&b=2&c=x+y Basic c2tfMTo=",
		},
		{
			[]string{
				"curl", "--json", `{"n":1}`, "--url", "http://AT/orders", "-o", "/dev/null", "-w",
				"%{http_code}",
			},
			`POST /orders application/json {"n":1}`,
		},
	} {
		var got atomic.Value
		var made atomic.Int64
		server := shopServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			got.Store(strings.TrimSpace(strings.Join([]string{
				r.Method, r.URL.Path, r.Header.Get("Content-Type"), string(body),
				r.Header.Get("Cookie") + r.Header.Get("Authorization"),
			}, " ")))
			_, _ = fmt.Fprintf(w, `{"id":%d}`, made.Add(1))
		}))

		args := []string{"check", "url"}
		for _, arg := range c.command {
			args = append(args, strings.ReplaceAll(arg, "AT", strings.TrimPrefix(server, "http://")))
		}

		if code, _, stderr := runHere(t, append(args, "--only", "same-key")...); code != exitFailure ||
			got.Load() != c.want {
			t.Errorf("%q: got %d, %v, want 1, %v: %s", c.command, code, got.Load(), c.want, stderr)
		}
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

// Consecutive 64-bit IDs are equal when parsed as float64.
func TestCheckURL_DistinguishesLargeIDs(t *testing.T) {
	t.Parallel()
	shop := shopServer(t, &keyedShop{orders: 1 << 60, responses: map[string]int{}, bodies: map[string]string{}})
	if got := results(t, shop, "-d", `{"n":1}`, "--only", "same-key"); len(got) > 0 {
		t.Errorf("findings: got %v, want none", got)
	}
}

func TestCheckURL_RunsRepairAfterInterrupt(t *testing.T) {
	t.Parallel()
	ctx, ctrlC := context.WithCancel(t.Context())
	defer ctrlC()

	down := filepath.Join(t.TempDir(), "down")
	shop := shopServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if _, err := os.Stat(down); err == nil {
			ctrlC()
		}
		_, _ = io.WriteString(w, `{"id":1}`)
	}))

	run(ctx, []string{
		"check", "url", shop, "--only", "server-error", "--outage", "touch '" + down + "'",
		"--repair", "rm '" + down + "'",
	}, io.Discard, io.Discard)

	if _, err := os.Stat(down); err == nil || ctx.Err() == nil {
		t.Errorf("got %v and %v, want an interruption, and the outage ended", ctx.Err(), err)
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
