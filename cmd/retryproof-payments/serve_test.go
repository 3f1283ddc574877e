package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// served is a serve command running in the test process.
type served struct {
	t      *testing.T
	url    string
	ready  string
	ctrlC  context.CancelFunc
	ended  chan int
	stderr *clitest.Buffer
}

var readyLine = regexp.MustCompile(`^retryproof is ready: (http://127\.0\.0\.1:\d+) .*Ctrl-C`)

// startServe starts a server on a free port and waits until it takes payments. The ready line comes
// before the first check of the database, and a payment waits only 4 seconds for that.
func startServe(t *testing.T, data string, args ...string) *served {
	t.Helper()
	s := launchServe(t, data, args...)
	s.eventually("/readyz", `"status":"ready"`)
	return s
}

// launchServe starts a server and waits for its ready line. A stall of the machine can outlast the
// default --deadline, and turn a 201 into a 202.
func launchServe(t *testing.T, data string, args ...string) *served {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	stdout, in := io.Pipe()
	s := &served{t: t, ctrlC: cancel, ended: make(chan int, 1), stderr: &clitest.Buffer{}}
	go func() {
		s.ended <- run(ctx, append([]string{
			"serve", "--listen", "127.0.0.1:0", "--data", data, "--deadline", "20s",
		}, args...), in, s.stderr)
		close(s.ended)
		_ = in.Close()
	}()

	lines := bufio.NewReader(stdout)
	var err error
	if s.ready, err = lines.ReadString('\n'); err != nil {
		cancel()
		t.Fatalf("no ready line: exit code %d, %s", <-s.ended, s.stderr)
	}

	go func() { _, _ = io.Copy(io.Discard, lines) }()
	m := readyLine.FindStringSubmatch(s.ready)
	if m == nil {
		t.Fatalf("ready line: got %q", s.ready)
	}

	s.url = m[1]
	t.Cleanup(func() { // runs before the data directory is removed
		cancel()
		<-s.ended
	})

	return s
}

// stop interrupts the server and waits for a clean exit.
func (s *served) stop() {
	s.t.Helper()
	s.ctrlC()
	if code := <-s.ended; code != cli.ExitOK {
		s.t.Errorf("exit code: got %d, want 0: %s", code, s.stderr)
	}
}

type reply struct {
	status   int
	replayed bool
	body     string
}

func (s *served) do(method, path, token, key, body string, faults ...string) reply {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer "+cmp.Or(token, "demo-u1"))
	if strings.HasPrefix(path, "/admin/") {
		r.Header.Set("Content-Type", "application/json")
	}
	r.Header["Demo-Faults"] = faults
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}

	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close() //nolint:errcheck // fully read

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}

	validateOpenAPI(s.t, s.url, r, body, resp, text)
	return reply{resp.StatusCode, resp.Header.Get("Idempotency-Replayed") == "true", string(text)}
}

// get sends a GET as a buyer, or as the merchant for /merchants/ paths.
func (s *served) get(path string) reply {
	s.t.Helper()
	token := ""
	if rest, of := strings.CutPrefix(path, "/merchants/"); of {
		token, _, _ = strings.Cut("demo-"+rest, "/")
	}
	return s.do(http.MethodGet, path, token, "", "")
}

// pay pays order 42.
func (s *served) pay(key string, amount int) reply {
	s.t.Helper()
	return s.payOrder("42", key, amount)
}

func (s *served) payOrder(order, key string, amount int, faults ...string) reply {
	s.t.Helper()
	const body = `{"order_id":%q,"amount":%d,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`
	return s.do(http.MethodPost, "/payments", "", key, fmt.Sprintf(body, order, amount), faults...)
}

// eventually polls path until the response contains text.
func (s *served) eventually(path, text string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 60*time.Second)
	defer cancel()

	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		got := s.get(path)
		if strings.Contains(got.body, text) {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			s.t.Fatalf("GET %s: got %d %s, want %s in it", path, got.status, got.body, text)
		}
	}
}

// gauge returns the line of /metrics in which one of the library's gauges has this value.
func (s *served) gauge(name string, value int) string {
	s.t.Helper()
	_, labels, _ := strings.Cut(s.get("/metrics").body, "\nretryproof_status_up")
	labels, _, _ = strings.Cut(labels, " ")
	return name + labels + " " + strconv.Itoa(value) + "\n"
}

// wantCharges asserts the number of charges recorded by the provider emulator.
func (s *served) wantCharges(want int) {
	s.t.Helper()
	var got struct{ Charges []json.RawMessage }
	if err := json.Unmarshal([]byte(s.get("/outside/psp/_emulator/charges").body), &got); err != nil {
		s.t.Fatal(err)
	}
	if len(got.Charges) != want {
		s.t.Errorf("charges: got %d, want %d", len(got.Charges), want)
	}
}

func TestServe_PrintsAddressAndStopsOnInterrupt(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	s := startServe(t, data, "--store", "memory", "--queue", "memory")
	if !strings.Contains(s.ready, data) {
		t.Errorf("ready line lacks the data directory: %q", s.ready)
	}

	for path, text := range map[string]string{
		"/healthz":          "ok",
		"/readyz":           "ready",
		"/":                 "<html",
		"/js/retryproof.js": "function",
	} {
		if got := s.get(path); got.status != http.StatusOK || !strings.Contains(got.body, text) {
			t.Errorf("GET %s: got %d, want 200 with %q", path, got.status, text)
		}
	}

	s.stop()
	if !strings.Contains(s.stderr.String(), "stopping") {
		t.Errorf("log: got %q, want a shutdown message", s.stderr)
	}
}

func TestServe_RestartKeepsState(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	restartKeepsEverything(t, data, "sqlite:"+filepath.Join(data, "ledger.db"))
}

func TestServe_RestartKeepsStateOnDynamoDBAndSQS(t *testing.T) { //nolint:paralleltest // it sets the environment
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	name := fmt.Sprint("serve-", time.Now().UnixNano())
	store := "dynamodb://eu-central-1/" + name + "?partitions=1&endpoint=" + testservice.DynamoDB(t)
	queue := "sqs://eu-central-1/" + name + "?endpoint=" + testservice.SQS(t)
	restartKeepsEverything(t, t.TempDir(), store, "--store", store, "--queue", queue)
}

func restartKeepsEverything(t *testing.T, data, store string, args ...string) {
	t.Helper()
	s := startServe(t, data, args...)
	first := s.pay("key-1", 3000)
	if first.status != http.StatusCreated || first.replayed {
		t.Fatalf("got %+v, want a fresh 201", first)
	}
	if again := s.pay("key-1", 3000); again != (reply{http.StatusCreated, true, first.body}) {
		t.Errorf("retry: got %+v, want %s", again, first.body)
	}

	if got := s.pay("key-1", 3500); got.status != http.StatusUnprocessableEntity {
		t.Errorf("another amount: got %d, want 422", got.status)
	}

	s.eventually("/merchants/m1/balance", `"balance":15000`)
	s.eventually("/phone/screen?to=u1", "USD 30.00 for order 42")
	s.wantCharges(1)
	s.stop()

	code, stdout, stderr := runHere(t, "audit", "--store", store, "--format", "json")
	var audit auditReport
	if err := json.Unmarshal([]byte(stdout), &audit); err != nil || code != cli.ExitOK {
		t.Fatalf("audit: got %d, %v, %s", code, err, stderr)
	}
	if audit.Payments.Succeeded != 1 || audit.Credits != 1 || audit.CreditSum != 3000 ||
		audit.NotificationsSent != 1 || audit.OutboxWaiting != 0 || len(audit.Disagreements) != 0 {
		t.Errorf("audit: got %+v", audit)
	}

	code, stdout, _ = runHere(t, "audit", "--store", store)
	if code != cli.ExitOK || !regexp.MustCompile(`payments SUCCEEDED +1\n`).MatchString(stdout) {
		t.Errorf("audit: got %d, %s", code, stdout)
	}

	s = startServe(t, data, args...)
	if again := s.pay("key-1", 3000); again != (reply{http.StatusCreated, true, first.body}) {
		t.Errorf("after the restart: got %+v, want %s", again, first.body)
	}

	s.wantCharges(1)
	s.eventually("/merchants/m1/balance", `"balance":15000`)
	s.eventually("/phone/screen?to=u1", "USD 30.00 for order 42")
	var payment struct{ ID string }
	if err := json.Unmarshal([]byte(first.body), &payment); err != nil {
		t.Fatal(err)
	}

	s.eventually("/payments/"+payment.ID+"/hops", `"first requests":1`)
	if got := s.do(http.MethodGet, "/payments/"+payment.ID, "demo-u2", "", ""); got.status != http.StatusNotFound {
		t.Errorf("another buyer's payment: got %d, want 404", got.status)
	}

	s.stop()
}

func TestServe_DemoFaultLosesProviderResponse(t *testing.T) {
	t.Parallel()
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")
	const off, on = `{"lose_psp_reply":false,"slow":false}` + "\n", `{"lose_psp_reply":true,"slow":false}` + "\n"
	if got := s.get("/phone/faults"); got.body != off {
		t.Errorf("got %s, want %s", got.body, off)
	}
	if got := s.do(http.MethodPost, "/phone/faults", "", "", `{"smoke":true}`); got.status != http.StatusBadRequest {
		t.Errorf("an unknown switch: got %d, want 400", got.status)
	}

	if got := s.do(http.MethodPost, "/phone/faults", "", "", on); got.body != on {
		t.Errorf("got %s, want %s", got.body, on)
	}
	// Drop the webhook, or it may resolve the payment before the request returns.
	if got := s.do(http.MethodPost, "/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"webhook_never"}]`); got.status != http.StatusOK {
		t.Fatalf("faults: got %+v", got)
	}

	first := s.pay("key-1", 3000)
	if first.status != http.StatusAccepted || !strings.Contains(first.body, `"state":"PROCESSING"`) {
		t.Errorf("got %+v, want 202 PROCESSING", first)
	}
	if got := s.do(http.MethodPost, "/phone/faults", "", "", off); got.body != off {
		t.Errorf("got %s, want %s", got.body, off)
	}

	s.eventually("/merchants/m1/balance", `"balance":15000`) // resolved by recovery
	if got := s.pay("key-1", 3000); got.status != http.StatusCreated || !got.replayed {
		t.Errorf("got %+v, want the final 201", got)
	}

	s.wantCharges(1)
	for _, name := range []string{
		`retryproof_payments_total{result="first"} 1`,
		`retryproof_payments_total{result="unknown"} 1`,
		`retryproof_outbox_events_total{result="sent"} 1`,
		`retryproof_inbox_messages_total{result="applied"} 1`,
		s.gauge("retryproof_outbox_waiting", 0), s.gauge("retryproof_outbox_dead_letters", 0), "go_goroutines",
	} {
		s.eventually("/metrics", name) // counters are updated after each commit
	}

	if strings.Contains(s.get("/metrics").body, "key-1") {
		t.Error("a key is in /metrics")
	}

	s.payOrder("43", "key-2", 3000)
	s.eventually("/metrics", "retryproof_webhooks_total")
	if got := s.do(http.MethodPost, "/phone/faults", "", "", `{"slow":true}`); !strings.Contains(got.body, `"slow":true`) {
		t.Errorf("got %s, want slow", got.body)
	}
	s.stop()
}

func TestServe_TokenFileDisablesDemo(t *testing.T) {
	t.Parallel()
	tokens := filepath.Join(t.TempDir(), "tokens.json")
	clitest.WriteFile(t, tokens, `{"0123456789abcdef":"ann"}`)
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory", "--tokens",
		tokens, "--psp", "emulator", "--push", "emulator")
	if got := s.pay("key-1", 3000); got.status != http.StatusUnauthorized {
		t.Errorf("a demo token: got %d, want 401", got.status)
	}

	got := s.do(http.MethodPost, "/payments", "0123456789abcdef", "key-1",
		`{"order_id":"1","amount":500,"currency":"USD","payment_method":"pm_1","merchant_id":"any"}`)
	if got.status != http.StatusCreated {
		t.Errorf("got %+v, want 201", got)
	}

	wantNoDemoPayments(s, "0123456789abcdef")
	for _, path := range []string{
		"/", "/phone/faults", "/phone/screen?to=ann", "/outside/psp/_emulator/charges",
		"/outside/push/totals",
	} {
		if got := s.get(path); got.status != http.StatusNotFound {
			t.Errorf("GET %s: got %d, want 404", path, got.status)
		}
	}

	s.stop()
}

func TestServe_PortInUseIsReported(t *testing.T) {
	t.Parallel()
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory")
	code, _, stderr := runHere(t, "serve", "--listen", strings.TrimPrefix(s.url, "http://"),
		"--data", t.TempDir())
	if code != cli.ExitFailure || !strings.Contains(stderr, "another port") {
		t.Errorf("got %d, %q, want 1 and a hint", code, stderr)
	}
	s.stop()
}

func TestServe_AdminListenerSeparatesOperatorRoutes(t *testing.T) {
	t.Parallel()
	admin := clitest.FreeAddress(t)
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory", "--admin-listen", admin)
	public, apart := s.url, "http://"+admin
	for path, want := range map[string][2]int{
		"/metrics":             {404, 200},
		"/admin/payments":      {404, 200},
		"/admin/overview.json": {404, 200},
		"/healthz":             {200, 200},
		"/readyz":              {200, 200},
		"/payments/pay_x":      {401, 404},
		"/":                    {200, 404},
	} {
		for i, url := range []string{public, apart} {
			s.url = url
			if got := s.do(http.MethodGet, path, "demo-operator", "", ""); got.status != want[i] {
				t.Errorf("%s%s: got %d, want %d", []string{"public", "apart"}[i], path, got.status, want[i])
			}
		}
	}

	s.stop()
}

func TestServe_UnauthenticatedConnectionsDoNotBlockPayments(t *testing.T) {
	t.Parallel()
	s := startServe(t, t.TempDir(), "--store", "memory", "--queue", "memory", "--max-connections", "16")
	for range 40 {
		c, err := net.Dial("tcp", strings.TrimPrefix(s.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		_, _ = io.WriteString(c, "GET / HTTP/1.1\r\n") // may already be evicted
	}

	if got := s.pay("key-1", 3000); got.status != http.StatusCreated {
		t.Errorf("got %+v, want 201", got)
	}

	s.stop()
}

func TestServe_CreditsPaymentOnceOnMySQL(t *testing.T) {
	t.Parallel()
	data, database := t.TempDir(), testservice.FreshMySQL(t)
	for range 2 {
		s := startServe(t, data, "--store", database)
		if got := s.pay("k1", 3000); got.status != http.StatusCreated {
			t.Errorf("got %d %s, want 201", got.status, got.body)
		}
		s.eventually("/merchants/m1/balance", `15000`)
		s.stop()
	}

	if code, out, stderr := runHere(t, "audit", "--store", database); code != cli.ExitOK {
		t.Errorf("audit: got %d, %q, %q", code, out, stderr)
	}
}
