package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/open"
	"github.com/retryproof/retryproof/cmd/retryproof-payments/internal/operator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/store"
)

// operate runs an operator subcommand against the server.
func (s *served) operate(args ...string) (code int, stdout, stderr string) {
	s.t.Helper()
	var out, err bytes.Buffer
	code = run(s.t.Context(), append([]string{"operator", "--api", s.url}, args...), &out, &err)
	return code, out.String(), err.String()
}

func TestOperator_ResolvesUnknownPayment(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	s := startServe(t, t.TempDir())
	if code, out, _ := s.operate("list"); code != cli.ExitOK || out != "no unresolved payments or refunds\n" {
		t.Errorf("list: got %d, %q", code, out)
	}
	if r := s.do("POST", "/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500","when":"before"}]`); r.status != 200 {
		t.Fatalf("fault: %d %s", r.status, r.body)
	}

	r := s.pay("stuck-tap", 3000)
	_, id, _ := strings.Cut(r.body, `"id":"`)
	id, _, _ = strings.Cut(id, `"`)
	if r.status != 202 || !strings.HasPrefix(id, "pay_") {
		t.Fatalf("got %d %s, want 202", r.status, r.body)
	}
	if code, out, _ := s.operate("list"); code != cli.ExitOK || !strings.Contains(out, id) ||
		!strings.Contains(out, "UNKNOWN") {
		t.Errorf("list: got %d, %q", code, out)
	}

	if code, out, _ := s.operate("find", "stuck-tap"); code != cli.ExitOK || !strings.Contains(out, id) ||
		!strings.Contains(out, "key") {
		t.Errorf("find: got %d, %q", code, out)
	}
	if code, out, _ := s.operate("status"); code != cli.ExitOK || !strings.Contains(out, `"operator": "demo"`) {
		t.Errorf("status: got %d, %q", code, out)
	}
	if code, _, err := s.operate("resolve", id, "--state", "SUCCEEDED", "--reason", "seen"); code != cli.ExitMisuse || !strings.Contains(err, "--reference") {
		t.Errorf("without a reference: got %d, %q", code, err)
	}

	for { // retry while recovery holds the lease
		code, out, err := s.operate("resolve", id, "--state", "VOID", "--reason",
			"no charge there, ticket 4711")
		if code == cli.ExitOK && strings.Contains(out, `"state": "VOID"`) {
			break
		}
		if code != cli.ExitFailure || !strings.Contains(err, "in-progress") {
			t.Fatalf("resolution: got %d, %q, %q", code, out, err)
		}
	}

	if code, _, err := s.operate("recheck", id); code != cli.ExitFailure || !strings.Contains(err, "VOID") {
		t.Errorf("recheck after resolution: got %d, %q", code, err)
	}
	if code, _, err := s.operate("resolve", id, "--state", "FAILED", "--reason", "another opinion"); code != cli.ExitFailure || !strings.Contains(err, "VOID") {
		t.Errorf("a second resolution: got %d, %q", code, err)
	}
	if code, out, _ := s.operate("show", id); code != cli.ExitOK ||
		!strings.Contains(out, "operator demo") || !strings.Contains(out, "ticket 4711") ||
		!regexp.MustCompile(`(?m)^state +VOID$`).MatchString(out) {
		t.Errorf("show: got %d, %q", code, out)
	}

	if code, out, _ := s.operate("show", id, "--format", "json"); code != cli.ExitOK ||
		!strings.Contains(out, `"state": "VOID"`) {
		t.Errorf("show as JSON: got %d, %q", code, out)
	}

	t.Setenv(operator.TokenVariable, "demo-unknown")
	if code, _, err := s.operate("show", id); code != cli.ExitFailure ||
		!strings.Contains(err, operator.TokenVariable) || strings.Contains(err, "demo-unknown") {
		t.Errorf("a wrong token: got %d, %q", code, err)
	}

	t.Setenv(operator.TokenVariable, "demo-operator")
	if code, out, err := s.operate("reconcile", "--from", "2026-01-01T00:00:00Z", "--to", "2026-01-31T00:00:00Z"); code != cli.ExitOK || !strings.Contains(out, "0 differences") {
		t.Errorf("reconcile: got %d, %q, %q", code, out, err)
	}

	s.stop()
}

func TestOperator_RequiresTLSOrLoopback(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	for _, c := range []struct{ api, want string }{
		{"http://example.com", "plain text"}, {"ftp://127.0.0.1", "http or https"}, {"", "http or https"},
	} {
		var out, err bytes.Buffer
		if code := run(t.Context(), []string{"operator", "--api", c.api, "list"}, &out, &err); code != cli.ExitMisuse || !strings.Contains(err.String(), c.want) || strings.Contains(err.String(), "demo-operator") {
			t.Errorf("%q: got %d, %q, want %q", c.api, code, err.String(), c.want)
		}
	}

	t.Setenv(operator.TokenVariable, "")
	var out, err bytes.Buffer
	if code := run(t.Context(), []string{"operator", "list"}, &out, &err); code != cli.ExitMisuse ||
		!strings.Contains(err.String(), operator.TokenVariable) {
		t.Errorf("without a token: got %d, %q", code, err.String())
	}
}

// Nothing listens at --api, so these must fail before any request is sent.
func TestOperator_UsageErrorNamesFlag(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	reconcile := []string{"reconcile", "--from", "2026-01-02T00:00:00Z", "--to"}
	for _, c := range []struct {
		args []string
		want string
	}{
		{append(reconcile, "2026-01-01T00:00:00Z"), "--from 2026-01-02T00:00:00Z must be before --to"},
		{append(reconcile, "2026-01-02T00:00:00Z"), "must be before --to"},
		{append(reconcile, "tomorrow"), `--to "tomorrow": expected RFC 3339`},
		{[]string{"reconcile", "--day", "yesterday"}, `--day "yesterday": expected YYYY-MM-DD`},
		{[]string{"reconcile"}, "--day"},
		{[]string{"resolve", "", "--state", "VOID", "--reason", "seen"}, "PAYMENT is empty"},
		{[]string{"resolve", "pay_1", "--state", "VOID", "--reason", " "}, "--reason is empty"},
		{[]string{"show", ""}, "PAYMENT is empty"},
	} {
		code, _, stderr := runHere(t, append([]string{"operator", "--api", "http://127.0.0.1:1"}, c.args...)...)
		if code != cli.ExitMisuse || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) {
			t.Errorf("%v: got %d, %q, want 2 and one line with %q", c.args, code, stderr, c.want)
		}
	}
}

// hostileText is untrusted input that clears a terminal and reverses the text direction.
const hostileText = "42\u009b2J\u202e\x1b[31m\tx\n"

func TestOperator_EscapesTerminalControls(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	text, err := json.Marshal(hostileText)
	if err != nil {
		t.Fatal(err)
	}

	status := http.StatusOK
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(status)
		evidence := fmt.Sprintf(`[{"kind":%[1]s,"name":%[1]s,"by":%[1]s,"detail":%[1]s}]`, text)
		difference := fmt.Sprintf(`{"differences":[{"kind":%[1]s,"detail":%[1]s,"error":%[1]s,"remote":{"reference":%[1]s,"state":%[1]s,"currency":%[1]s}}]}`,
			text)
		if strings.HasSuffix(r.URL.Path, "/reconciliations") {
			fmt.Fprintf(w, `{"payments":%[2]s,"refunds":%[2]s,"code":%[1]s,"detail":%[1]s}`, text, difference)
			return
		}

		fmt.Fprintf(w,
			`{"unknown":[{"kind":%[1]s,"id":%[1]s,"state":%[1]s,"currency":%[1]s}],"dead_letters":[{"hop":%[1]s,"id":%[1]s,"group":%[1]s,"reason":%[1]s}],`+
				`"id":%[1]s,"state":%[1]s,"caller":%[1]s,"order_id":%[1]s,"merchant_id":%[1]s,"charge_id":%[1]s,"decline_code":%[1]s,"currency":%[1]s,"evidence":%[2]s,`+
				`"refunds":[{"id":%[1]s,"state":%[1]s,"refund_id":%[1]s,"failure_code":%[1]s,"evidence":%[2]s}],"code":%[1]s,"detail":%[1]s}`, text, evidence)
	}))

	t.Cleanup(server.Close)
	for _, status = range []int{http.StatusOK, http.StatusConflict} {
		for _, args := range [][]string{
			{"list"},
			{"list", "--format", "json"},
			{"show", "pay_1"},
			{"show", "pay_1", "--format", "json"},
			{"dead-letters"},
			{"dead-letters", "--format", "json"},
			{"reconcile", "--day", "2026-01-01"},
			{"reconcile", "--day", "2026-01-01", "--format", "json"},
			{"resolve", "pay_1", "--state", "VOID", "--reason", "x"},
			{"redrive", "inbox", "ev\u202e"},
		} {
			_, out, errs := runHere(t, append([]string{"operator", "--api", server.URL}, args...)...)
			shown := out + errs
			if !strings.Contains(shown, "42") && args[0] != "redrive" ||
				strings.ContainsFunc(shown, func(r rune) bool {
					return r != '\n' &&
						unicode.In(r, unicode.Cc, unicode.Cf)
				}) {
				t.Errorf("%v, status %d: got %q", args, status, shown)
			}
		}
	}
}

// The token must only ever be sent to --api.
func TestOperator_DoesNotFollowRedirects(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	other := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("redirect target received %s %s with %q", r.Method, r.URL, r.Header.Get("Authorization"))
	}))

	t.Cleanup(other.Close)
	for _, status := range []int{301, 302, 303, 307, 308} {
		server := httptest.NewServer(http.RedirectHandler(other.URL+"/operator/unknown", status))
		t.Cleanup(server.Close)
		if code, out, errs := runHere(t, "operator", "--api", server.URL, "list"); code != cli.ExitFailure || out != "" || !strings.Contains(errs, other.URL) {
			t.Errorf("%d: got %d, %q, %q", status, code, out, errs)
		}
	}
}

// seedDeadLetters acts as a faulty earlier release that dead-letters a valid and a malformed event.
func seedDeadLetters(t *testing.T, dir string) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	db, err := open.Store(t.Context(), "sqlite:"+filepath.Join(dir, "ledger.db"), payments.Tables(), open.MigrateSchema)
	must(err)
	q, err := memory.New(clock.System(), memory.Config{})
	must(err)
	client, err := retryproof.New(store.Portable(db.DB), retryproof.Config{Service: "payments", Queue: q})
	must(err)
	must(client.Subscribe("merchant-credit", func(context.Context, *store.Tx, retryproof.Message) error {
		return retryproof.Reject(retryproof.CodePermanent, "a fault\nof an old version", nil)
	}))

	for id, body := range map[string]string{ // order: independent
		"pay_old:SUCCEEDED": `{"payment_id":"pay_old","caller":"u1","order_id":"41","merchant_id":"m2","amount":700,"currency":"USD"}`,
		"pay_bad:SUCCEEDED": `{"payment_id":`,
	} {
		must(q.Send(t.Context(), queue.Message{ID: id, Group: "m2", Type: "payment.succeeded", Body: []byte(body)}))
		for _, task := range client.Tasks() {
			_, _ = task.RunOnce(t.Context()) // the handler fails on purpose
		}
	}
	must(db.Close())
}

func TestOperator_ListsAndRedrivesDeadLetters(t *testing.T) {
	t.Setenv(operator.TokenVariable, "demo-operator")
	dir := t.TempDir()
	seedDeadLetters(t, dir)

	s := startServe(t, dir)
	if code, out, _ := s.operate("dead-letters"); code != cli.ExitOK ||
		!strings.Contains(out, "pay_old:SUCCEEDED") ||
		!strings.Contains(out, "a fault of an old version") || strings.Count(out, "\n") != 3 {
		t.Errorf("dead-letters: got %d, %q", code, out)
	}
	if code, out, _ := s.operate("dead-letters", "--format", "json"); code != cli.ExitOK ||
		!strings.Contains(out, `"hop":"inbox"`) {
		t.Errorf("dead-letters as JSON: got %d, %q", code, out)
	}

	if r := s.get("/metrics"); !strings.Contains(r.body, "retryproof_inbox_dead_letters 2") {
		t.Errorf("metrics: got %s, want 2 dead letters", r.body)
	}
	if code, out, err := s.operate("redrive", "inbox", "pay_old:SUCCEEDED"); code != cli.ExitOK ||
		out != "applied: pay_old:SUCCEEDED\n" {
		t.Errorf("redrive: got %d, %q, %q", code, out, err)
	}
	if r := s.get("/merchants/m2/balance"); !strings.Contains(r.body, `"balance":700`) {
		t.Errorf("m2: got %s, want 700", r.body)
	}

	for _, c := range []struct {
		args     []string
		code     int
		wantText string
	}{
		{[]string{"inbox", "pay_old:SUCCEEDED"}, cli.ExitFailure, "not-found"},
		{[]string{"outbox", "pay_old:SUCCEEDED"}, cli.ExitFailure, "not-found"},
		{[]string{"inbox", "pay_bad:SUCCEEDED"}, cli.ExitFailure, "JSON"},
		{[]string{"moon", "pay_bad:SUCCEEDED"}, cli.ExitMisuse, "outbox"},
		{[]string{"inbox", ""}, cli.ExitMisuse, "operator dead-letters"},
	} {
		if code, _, err := s.operate(append([]string{"redrive"}, c.args...)...); code != c.code ||
			!strings.Contains(err, c.wantText) {
			t.Errorf("redrive %v: got %d, %q, want %d and %q", c.args, code, err, c.code, c.wantText)
		}
	}

	if code, out, _ := s.operate("dead-letters"); code != cli.ExitOK ||
		!strings.Contains(out, "pay_bad:SUCCEEDED") || strings.Count(out, "\n") != 2 {
		t.Errorf("dead-letters afterwards: got %d, %q", code, out)
	}

	s.stop()
}
