package app_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	pushemulator "github.com/retryproof/retryproof/patterns/push/emulator"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/repair"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/memory"
)

var start = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)

const (
	keyK1 = "0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e07"
	keyK2 = "0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e08"
)

// world is the service and its dependencies, in memory and in virtual time.
type world struct {
	t        testing.TB
	clock    *clocktest.Clock
	store    *memory.Store
	keyStore *memory.Store // nil unless useKeyStore was called
	core     *pspemulator.Core
	psp      *processor
	phones   *pushemulator.Emulator
	queue    *queuememory.Queue
	mail     *mailbox
	seen     *counts
	log      *logText
	tokens   *tokens
	deps     payments.Deps
	config   app.Config
	system   *app.App
	consoles map[*app.App]http.Handler
}

// newWorld creates a world; tune can change its dependencies and configuration. The
// merchant m1 opens with 12,000.
func newWorld(t testing.TB, tune ...func(*world)) *world {
	t.Helper()
	w := &world{
		t:      t,
		clock:  clocktest.New(start),
		store:  memory.NewFrom(installationSeed),
		mail:   &mailbox{},
		seen:   &counts{n: map[string]float64{}},
		log:    &logText{},
		tokens: &tokens{caller: map[string]string{"t-u1": "u1", "t-u2": "u2", "t-u1:x": "u1:x"}},
	}
	var err error
	if w.core, err = pspemulator.New(t.Context(), pspemulator.Config{Clock: w.clock, Deliverer: w.mail}); err != nil {
		t.Fatal(err)
	}
	if w.phones, err = pushemulator.New(t.Context(), pushemulator.Config{Clock: w.clock}); err != nil {
		t.Fatal(err)
	}
	if w.queue, err = queuememory.New(w.clock, queuememory.Config{}); err != nil {
		t.Fatal(err)
	}

	w.psp = &processor{Client: w.core.Client(), calls: map[string]int{}}
	w.config.API = httpapi.Config{
		Authenticate: w.tokens.authenticate,
		Merchant:     merchantOf,
		Operator:     olga,
		BuyerRefunds: 1000 * time.Hour,
	}
	w.deps = payments.Deps{
		DB:         w.store,
		Queue:      w.queue,
		PSP:        w.psp,
		Push:       w.phones,
		Clock:      w.clock,
		Logger:     slog.New(slog.NewTextHandler(w.log, nil)),
		Metrics:    w.seen,
		Currencies: psp.StripeCurrencies(),
	}
	for _, f := range tune {
		f(w)
	}

	w.system = w.process(w.deps)
	if err := w.system.OpenMerchant(t.Context(), "m1", "USD", 12_000); err != nil {
		t.Fatal(err)
	}
	return w
}

// process creates another process with the given dependencies.
func (w *world) process(deps payments.Deps) *app.App {
	w.t.Helper()
	s, err := app.New(deps, w.config)
	if err != nil {
		w.t.Fatal(err)
	}
	return s
}

// at advances the clock to the given number of seconds after the start.
func (w *world) at(seconds float64) {
	w.t.Helper()
	d := start.Add(time.Duration(seconds * float64(time.Second))).Sub(w.clock.Now())
	if d < 0 {
		w.t.Fatalf("the clock is past %v s already: %v", seconds, w.clock.Now().Sub(start))
	}

	w.clock.Advance(d)
}

func (w *world) wantTime(seconds float64) {
	w.t.Helper()
	if got := w.clock.Now().Sub(start).Seconds(); got != seconds {
		w.t.Errorf("time: got %v s, want %v s", got, seconds)
	}
}

// tokens maps bearer tokens to callers, and can revoke them.
type tokens struct {
	mu     sync.Mutex
	caller map[string]string
}

func (k *tokens) authenticate(token string) (string, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	caller, ok := k.caller[token]
	return caller, ok
}

func (k *tokens) set(token, caller string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.caller, token)
	if caller != "" {
		k.caller[token] = caller
	}
}

// merchantOf is the merchant of a token such as t-m1.
func merchantOf(token string) (string, bool) {
	name, ok := strings.CutPrefix(token, "t-m")
	return "m" + name, ok
}

// olga authenticates the default operator.
func olga(token string) (string, bool) { return "olga", token == "t-olga" }

// counts implements payments.Metrics.
type counts struct {
	mu sync.Mutex
	n  map[string]float64
}

func (c *counts) Add(name string, n float64, labels ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n[name+" "+strings.Join(labels, "=")] += n
}

func (w *world) wantMetric(name string, want float64) {
	w.t.Helper()
	w.seen.mu.Lock()
	defer w.seen.mu.Unlock()
	if got := w.seen.n[name]; got != want {
		w.t.Errorf("%s: got %v, want %v", name, got, want)
	}
}

// logText captures the log.
type logText struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logText) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logText) lines(with string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), with)
}

// request is one request; empty fields get defaults: a payment of 3000 for order 42 by u1.
type request struct {
	method, path, token, key, body string
	amount                         int64
	ownOrder                       bool // pay an order that is named after key
	ctx                            context.Context
	header                         http.Header
}

func order(amount int64) string {
	return fmt.Sprintf(
		`{"order_id":"42","amount":%d,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`,
		amount,
	)
}

func (a request) request() *http.Request {
	body := cmp.Or(a.body, order(cmp.Or(a.amount, 3000)))
	if a.ownOrder {
		body = strings.Replace(body, `"42"`, strconv.Quote(a.key), 1)
	}
	method := cmp.Or(a.method, http.MethodPost)
	if method == http.MethodGet {
		body = ""
	}

	r := httptest.NewRequest(method, cmp.Or(a.path, "/payments"), strings.NewReader(body))
	r.Header.Set("Authorization", "Bearer "+cmp.Or(a.token, "t-u1"))
	if a.key != "" {
		r.Header.Set(idempotency.HeaderKey, a.key)
	}

	for name, values := range a.header {
		r.Header[name] = values
	}
	if a.ctx != nil {
		r = r.WithContext(a.ctx)
	}
	return r
}

// response is a recorded HTTP response.
type response struct {
	status int
	header http.Header
	body   string
	code   retrytype.Code
}

func (w *world) send(a request) response {
	w.t.Helper()
	if strings.HasPrefix(a.path, "/admin/") {
		return w.sendToConsole(a)
	}
	return sendTo(w.t, w.system, a)
}

func sendTo(t testing.TB, s *app.App, a request) response {
	t.Helper()
	rec := httptest.NewRecorder()
	s.Handler().ServeHTTP(rec, a.request())
	return read(t, rec.Result())
}

func read(t testing.TB, resp *http.Response) response {
	t.Helper()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Errorf("the body: %v", err)
	}

	problem, _ := idempotency.ParseProblem(text)
	return response{status: resp.StatusCode, header: resp.Header, body: string(text), code: problem.Code}
}

func (w *world) get(path string) response {
	w.t.Helper()
	return w.send(request{method: http.MethodGet, path: path})
}

// getAsOperator is get as an operator.
func (w *world) getAsOperator(path string) response {
	w.t.Helper()
	return w.send(request{method: http.MethodGet, path: path, token: "t-olga"})
}

// want checks status and problem code.
func want(t testing.TB, got response, status int, code retrytype.Code) {
	t.Helper()
	if got.status != status || got.code != code {
		t.Errorf("got %d %q, want %d %q: %s", got.status, got.code, status, code, got.body)
	}
}

// wantSame checks that got replays first and has the replay header.
func wantSame(t testing.TB, got, first response) {
	t.Helper()
	if got.status != first.status || got.body != first.body {
		t.Errorf("the retry: got %d %s, want %d %s", got.status, got.body, first.status, first.body)
	}
	if got := got.header.Get(idempotency.HeaderReplayed); got != "true" {
		t.Errorf("%s: got %q, want true", idempotency.HeaderReplayed, got)
	}
}

func scopeOf(caller, key string) retrytype.Scope {
	return retrytype.Scope{Endpoint: "payments", Caller: caller, Key: retrytype.Key(key)}
}

func idOf(caller, key string) retrytype.ID {
	return payments.PaymentID(scopeOf(caller, key))
}

// source is a constant random source.
type source uint64

func (s source) Uint64() uint64 { return uint64(s) }

// installationSeed generates the world's installation ID, idOne.
const installationSeed = source(1)

var idOne = core.NewInstallationID(entropy.Token(installationSeed))

// refOf returns a payment's reference at the processor.
func refOf(caller, key string) string { return idOne.Name(string(idOf(caller, key))) }

func (w *world) wantState(key string, state retrytype.State) payments.Payment {
	w.t.Helper()
	p, err := payments.NewReader(w.store).Payment(w.t.Context(), idOf("u1", key), payments.AnyCaller)
	if err != nil {
		w.t.Fatal(err)
	}
	if p.State != state {
		w.t.Errorf("state: got %s, want %s", p.State, state)
	}
	return p
}

func (w *world) audit() repair.AuditReport {
	w.t.Helper()
	a, err := repair.Audit(w.t.Context(), w.store)
	if err != nil {
		w.t.Fatal(err)
	}
	return a
}

// wantNothing checks that there is no claim, payment, event or processor call.
func (w *world) wantNothing() {
	w.t.Helper()
	if a := w.audit(); len(a.ByState) != 0 || a.OutboxWaiting != 0 {
		w.t.Errorf("got %+v, want no claim and no payment", a)
	}

	w.wantCalls(0)
}

// wantCharges checks the number of charges at the processor.
func (w *world) wantCharges(want int) {
	w.t.Helper()
	if got := len(w.core.Charges()); got != want {
		w.t.Errorf("charges: got %d, want %d", got, want)
	}
}

// wantCalls counts charge requests to the processor.
func (w *world) wantCalls(want int) {
	w.t.Helper()
	if got := w.psp.count("charge"); got != want {
		w.t.Errorf("charge calls: got %d, want %d", got, want)
	}
}

func (w *world) wantBalance(want int64) {
	w.t.Helper()
	got, err := payments.NewReader(w.store).Balance(w.t.Context(), payments.MerchantAccount("m1"), "USD")
	if err != nil {
		w.t.Fatal(err)
	}
	if got != want {
		w.t.Errorf("m1: got %d, want %d", got, want)
	}
}

func (w *world) wantOutbox(waiting int64) {
	w.t.Helper()
	if a := w.audit(); a.OutboxWaiting != waiting {
		w.t.Errorf("outbox: got %d, want %d", a.OutboxWaiting, waiting)
	}
}

func (w *world) wantScreen(shown int, alerts int64) {
	w.t.Helper()
	screen := w.phones.Screen("u1")
	if got := w.phones.Totals().Alerts; len(screen) != shown || got != alerts {
		w.t.Errorf("screen: got %d shown, %d alerts, want %d and %d", len(screen), got, shown, alerts)
	}
}

// deliver relays, applies and notifies until nothing is due.
func (w *world) deliver() {
	w.t.Helper()
	w.credit()
	w.drain(w.system.NotifyOnce)
}

// drain repeats step until it has nothing to do.
func (w *world) drain(step func(context.Context) (int, error)) {
	w.t.Helper()
	for range 10_000 {
		n, err := step(w.t.Context())
		if err != nil {
			w.t.Fatal(err)
		}
		if n == 0 {
			return
		}
	}
}

func (w *world) fault(f pspemulator.Fault) {
	w.t.Helper()
	if f.Operation == "" {
		f.Operation = pspemulator.OperationCharge
	}
	if err := w.core.AddFaults(f); err != nil {
		w.t.Fatal(err)
	}
}

// webhooks returns the payloads that the processor has sent since the last call.
func (w *world) webhooks() [][]byte {
	w.t.Helper()
	if _, err := w.core.RunOnce(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	return w.mail.take()
}

// post delivers a webhook with a fresh signature.
func (w *world) post(payload []byte) response {
	w.t.Helper()
	return w.postSigned(payload, pspemulator.Sign(pspemulator.DefaultWebhookSecret, payload, w.clock.Now()))
}

func (w *world) postSigned(payload []byte, signature string) response {
	w.t.Helper()
	r := httptest.NewRequest(http.MethodPost, "/webhooks/psp", bytes.NewReader(payload))
	r.Header.Set(pspemulator.SignatureHeader, signature)
	rec := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(rec, r)
	return read(w.t, rec.Result())
}

// wantWebhook checks for status 200 and the given result.
func wantWebhook(t testing.TB, got response, what string) {
	t.Helper()
	if got.status != http.StatusOK || !strings.Contains(got.body, `"result":"`+what+`"`) {
		t.Errorf("webhook: got %d %s, want 200 %q", got.status, got.body, what)
	}
}

// mailbox holds the processor's webhooks for the test to deliver.
type mailbox struct {
	mu  sync.Mutex
	got [][]byte
}

func (m *mailbox) Deliver(_ context.Context, payload []byte, _ string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.got = append(m.got, slices.Clone(payload))
	return nil
}

func (m *mailbox) take() [][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	got := m.got
	m.got = nil
	return got
}
