//go:build integration

package browser

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// The guide to HTTP handlers quotes spendToken and payWithToken.

var errBadToken = retrytype.Reject(retrytype.CodeForbidden, "the token is invalid or already used", nil)

func spendToken(ctx context.Context, tx *sql.Tx, token string) error {
	err := tx.QueryRowContext(ctx, "DELETE FROM tokens WHERE token = $1 RETURNING token", token).Scan(&token)
	if errors.Is(err, sql.ErrNoRows) {
		return errBadToken
	}
	return err
}

func payWithToken(mux *http.ServeMux, keys *idempotency.Keys[*sql.Tx], pay func(context.Context, *sql.Tx) error) {
	mux.Handle("POST /payments", keys.Tx(func(w http.ResponseWriter, r *http.Request, tx *sql.Tx) error {
		err := spendToken(r.Context(), tx, r.Header.Get("Checkout-Token"))
		if errors.Is(err, errBadToken) {
			http.Error(w, "reload the page and try again", http.StatusForbidden)
		}
		if err != nil {
			return err // rolls back and frees the key
		}

		return pay(r.Context(), tx)
	}))
}

func TestSingleUseToken_InsideHandlerPaysOnce(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	payWithToken(s.mux, s.keys, s.pay)
	p := s.open("")

	s.loseNextReply()
	p.tapPay("done")
	s.wantResend(http.StatusOK)

	p.tapPay("done")
	s.wantPayments(1)
}

func TestSingleUseToken_InsideHandlerRejectsAnotherKey(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	payWithToken(s.mux, s.keys, s.pay)
	p := s.open("")
	p.run(`const token = await nextToken(); nextToken = () => token`)
	p.tapPay("done")

	p.run(`order.intent = 'pay order 43'`)
	p.tapPay("rejected")
	s.wantPayments(1)
}

func TestSingleUseToken_InsideHandlerSurvivesRollback(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	var runs atomic.Int32
	payWithToken(s.mux, s.keys, func(ctx context.Context, tx *sql.Tx) error {
		if runs.Add(1) == 1 {
			return errors.New("the first copy fails after it has spent the token")
		}
		return s.pay(ctx, tx)
	})
	p := s.open("")

	s.loseNextReply()
	p.tapPay("done")
	s.wantResend(http.StatusOK)
	s.wantPayments(1)
}

func TestSingleUseToken_InsideHandlerPaysOnceIfResendOverlaps(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	payWithToken(s.mux, s.keys, func(ctx context.Context, tx *sql.Tx) error {
		s.hangUpAndAwaitResend()
		return s.pay(ctx, tx)
	})
	p := s.open("")

	s.loseNextReply()
	p.tapPay("done")
	s.wantResend(http.StatusConflict)
	s.wantPayments(1)
}

func TestSingleUseToken_InPreparePaysOnce(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		overlap bool
		resend  int
	}{
		"resend after the call":  {resend: http.StatusOK},
		"resend during the call": {overlap: true, resend: http.StatusConflict},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTokenShop(t)
			pay, err := retryproof.Define(s.client, "pay", retryproof.Operation[*sql.Tx, string, string, string]{
				Prepare: spendToken,
				Repeat:  retryproof.Never(),
				Call: func(ctx context.Context, _, _ string) (string, error) {
					if test.overlap {
						s.hangUpAndAwaitResend()
					}
					return "ch_1", s.client.Transact(ctx, s.pay)
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			readToken := func(r *http.Request, _ retryproof.Scope, _ []byte) (string, error) {
				return r.Header.Get("Checkout-Token"), nil
			}
			s.mux.Handle("POST /payments", idempotency.Serve(s.keys, pay, readToken))
			p := s.open("")

			s.loseNextReply()
			p.tapPay("done")
			s.wantResend(test.resend)

			p.tapPay("done")
			s.wantPayments(1)
		})
	}
}

func TestSingleUseToken_InsideMiddlewarePaysOnce(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	middleware, err := s.keys.Middleware("pay", idempotency.External{Repeat: retryproof.Never()})
	if err != nil {
		t.Fatal(err)
	}
	pay := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := s.client.Transact(r.Context(), s.pay); err != nil {
			t.Error(err)
		}
		w.WriteHeader(http.StatusOK)
	})
	s.mux.Handle("POST /payments", middleware.Handler(s.requireToken(http.StatusForbidden, pay)))
	p := s.open("")

	s.loseNextReply()
	p.tapPay("done")
	s.wantResend(http.StatusOK)

	p.tapPay("done")
	s.wantPayments(1)
}

// This is the control: it shows the harm that the other tests rule out.
func TestSingleUseToken_BeforeKeyWith403PaysTwice(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	s.mux.Handle("POST /payments", s.requireToken(http.StatusForbidden, s.keyedPayment()))
	p := s.open("")

	s.loseNextReply()
	p.tapPay("rejected")
	s.wantResend(http.StatusForbidden)

	p.tapPay("done")
	s.wantPayments(2)
}

func TestSingleUseToken_BeforeKeyWith401PaysOnce(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	s.mux.Handle("POST /payments", s.requireToken(http.StatusUnauthorized, s.keyedPayment()))
	p := s.open("")

	s.loseNextReply()
	p.tapPay("done") // the client retries with a new token and the same key
	s.wantResend(http.StatusUnauthorized)

	p.tapPay("done")
	s.wantPayments(1)
}

func TestSingleUseToken_ClassifyFallbackPaysOnce(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	s.mux.Handle("POST /payments", s.requireToken(http.StatusForbidden, s.keyedPayment()))
	p := s.open(classifyFallback(t))

	s.loseNextReply()
	p.tapPay("pending")
	s.wantResend(http.StatusForbidden)

	p.tapPay("done")
	s.wantPayments(1)
}

func TestSingleUseToken_ClassifyFallbackResolvesTrueRejection(t *testing.T) {
	t.Parallel()
	s := newTokenShop(t)
	s.mux.Handle("POST /payments", s.requireToken(http.StatusForbidden, s.keyedPayment()))
	p := s.open(classifyFallback(t))

	p.run(`window.validToken = nextToken; nextToken = () => 'forged'`)
	p.tapPay("pending")

	p.run(`nextToken = validToken`)
	p.assert(`client.pending().then(([entry]) => client.resolve(entry.key)).then((got) => got.outcome === 'void')`)
	s.wantPayments(0)

	p.tapPay("done")
	s.wantPayments(1)
}

// classifyFallback returns the option that the client's README gives for a server that cannot change.
func classifyFallback(t *testing.T) string {
	t.Helper()
	readme, err := os.ReadFile("../../js/README.md")
	if err != nil {
		t.Fatal(err)
	}

	option := regexp.MustCompile(`(?ms)^  classify: \(response\) => \{$.*?^  \},$`).Find(readme)
	if option == nil {
		t.Fatal("js/README.md no longer shows a classify option")
	}
	return string(option)
}

// tokenShop issues single-use tokens, and can lose the reply to a payment. Each test adds its own
// route for POST /payments.
type tokenShop struct {
	*paymentShop
	keys *idempotency.Keys[*sql.Tx]

	mu           sync.Mutex
	loseNext     bool
	lost         *lostRequest
	resendStatus []int
}

// lostRequest is the payment whose reply is lost.
type lostRequest struct {
	token    string
	conn     net.Conn
	resent   context.Context // ends when the response to the browser's resend is ready
	onResent func()
	finished chan struct{}
}

// connection counts the requests on one of the browser's connections.
type connection struct {
	net.Conn
	requests atomic.Int32
}

type connectionKey struct{}

func newTokenShop(t *testing.T) *tokenShop {
	t.Helper()
	shop := newPaymentShop(t)
	if _, err := shop.db.Pool().ExecContext(t.Context(), "CREATE TABLE tokens (token text PRIMARY KEY)"); err != nil {
		t.Fatal(err)
	}

	buyer := func(*http.Request) (string, error) { return "ann", nil }
	keys := idempotency.New(shop.client, idempotency.Config{Caller: buyer})
	return &tokenShop{paymentShop: shop, keys: keys}
}

// open starts the server, and returns a tab with a client that has these further options. The
// client gets a new token for each attempt, so a token that arrives twice was resent by the browser.
func (s *tokenShop) open(options string) *tab {
	s.t.Helper()
	s.mux.HandleFunc("POST /tokens", func(w http.ResponseWriter, r *http.Request) {
		token := rand.Text()
		if _, err := s.db.Pool().ExecContext(r.Context(), "INSERT INTO tokens VALUES ($1)", token); err != nil {
			s.t.Error(err)
		}
		_, _ = io.WriteString(w, token)
	})

	server := httptest.NewUnstartedServer(s)
	server.Config.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, connectionKey{}, &connection{Conn: conn})
	}
	server.Start()
	s.t.Cleanup(server.Close)

	p := openTab(s.t, server.URL)
	p.run(`const { Client, MemoryJournal, classify } = await import('/retryproof.js')
		window.order = { caller: '', intent: 'pay order 42', url: '/payments', body: { cents: 3000 } }
		window.nextToken = async () => (await fetch('/tokens', { method: 'POST' })).text()
		window.client = new Client({
			journal: new MemoryJournal(),
			// An attempt never times out, and a retry does not wait.
			clock: { now: () => 0, sleep: (ms) => new Promise((resolve) => ms < 1e9 && resolve()) },
			attemptTimeout: 1e9,
			authorize: async () => ({ 'Checkout-Token': await nextToken() }),
			resolveUrl: (entry) => entry.url + '?idempotency=resolve',
			` + options + `
		})`)
	return p
}

func (p *tab) tapPay(want string) {
	p.t.Helper()
	got, err := evaluate[string](p, `client.send(order).then((got) => got.outcome)`)
	if err != nil || got != want {
		p.fatalf("outcome: got %q, %v, want %q", got, err, want)
	}
}

// keyedPayment returns a route that pays once per key, and checks no token.
func (s *tokenShop) keyedPayment() http.Handler {
	pay := func(_ http.ResponseWriter, r *http.Request, tx *sql.Tx) error { return s.pay(r.Context(), tx) }
	return s.keys.Tx(pay, idempotency.WithStatusCheck())
}

// requireToken is middleware that spends the token for good, as the check of a CAPTCHA does.
func (s *tokenShop) requireToken(status int, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := s.client.Transact(r.Context(), func(ctx context.Context, tx *sql.Tx) error {
			return spendToken(ctx, tx, r.Header.Get("Checkout-Token"))
		})
		if err != nil {
			http.Error(w, "the token is invalid or already used", status)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// loseNextReply makes the server run the next payment, and close its connection without a response.
func (s *tokenShop) loseNextReply() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loseNext = true
}

// hangUpAndAwaitResend closes the connection of the lost request while that is still running.
func (s *tokenShop) hangUpAndAwaitResend() {
	s.mu.Lock()
	lost := s.lost
	s.mu.Unlock()

	_ = lost.conn.Close()
	<-lost.resent.Done()
}

func (s *tokenShop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	conn := r.Context().Value(connectionKey{}).(*connection)
	reused := conn.requests.Add(1) > 1
	token := r.Header.Get("Checkout-Token")

	s.mu.Lock()
	lose := s.loseNext && r.URL.Path == "/payments"
	if lose && reused {
		s.loseNext = false
		s.lost = &lostRequest{token: token, conn: conn, finished: make(chan struct{})}
		s.lost.resent, s.lost.onResent = context.WithCancel(s.t.Context())
	}
	lost := s.lost
	s.mu.Unlock()

	switch {
	case lose && !reused:
		// Chromium resends only if it has used the connection before. It normally has, for the token.
		// Otherwise, have the client try again.
		w.WriteHeader(http.StatusTooManyRequests)
	case lose:
		s.mux.ServeHTTP(httptest.NewRecorder(), r)
		close(lost.finished)
		_ = conn.Close()
	case lost != nil && token == lost.token:
		s.serveResend(w, r, lost)
	default:
		s.mux.ServeHTTP(w, r)
	}
}

// serveResend records the status of the browser's resend. It holds the response until the lost
// request has finished, so that the client's next attempt cannot race with that request.
func (s *tokenShop) serveResend(w http.ResponseWriter, r *http.Request, lost *lostRequest) {
	response := httptest.NewRecorder()
	s.mux.ServeHTTP(response, r)
	lost.onResent()
	<-lost.finished

	s.mu.Lock()
	s.resendStatus = append(s.resendStatus, response.Code)
	s.mu.Unlock()

	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = response.Body.WriteTo(w)
}

// wantResend checks that the browser resent the lost request once, and got this status.
func (s *tokenShop) wantResend(status int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.resendStatus, []int{status}) {
		s.t.Errorf("statuses of the browser's resends: got %v, want [%d]", s.resendStatus, status)
	}
}
