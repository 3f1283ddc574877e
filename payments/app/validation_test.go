package app_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestValidation_CorrectedRequestReusesKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(request{key: keyK1, token: "expired"}), http.StatusUnauthorized, retrytype.CodeUnauthorized)
	want(t, w.send(request{key: keyK1, body: `{"order_id":"42"}`}), http.StatusBadRequest, retrytype.CodeInvalid)
	want(t, w.send(request{key: keyK1, path: "/payments?dry=1"}), http.StatusBadRequest, retrytype.CodeInvalid)
	w.wantNothing()
	w.wantKeyUnused(keyK1)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(1)
}

func TestValidation_MalformedKeysClaimNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	server := httptest.NewServer(w.system.Handler())
	t.Cleanup(server.Close)
	random := rand.New(rand.NewPCG(9, 9))
	text := func(n int) string {
		b := make([]byte, n)
		for i := range b {
			b[i] = 'a' + byte(random.IntN(26))
		}
		return string(b)
	}

	for _, c := range []struct {
		name string
		keys []string
		code retrytype.Code
	}{
		{"missing", nil, retrytype.CodeKeyMissing},
		{"empty", []string{""}, retrytype.CodeKeyMissing},
		{"blanks", []string{"   "}, retrytype.CodeKeyMissing},
		{"quoted empty", []string{`""`}, retrytype.CodeKeyMissing},
		{"two lines", []string{"K1", "K2"}, retrytype.CodeKeyMalformed},
		{"byte 0xff", []string{"K\xff"}, retrytype.CodeKeyMalformed},
		{"256 bytes", []string{text(256)}, retrytype.CodeKeyMalformed},
		{"4096 bytes", []string{text(4096)}, retrytype.CodeKeyMalformed},
		{"16384 bytes", []string{text(16384)}, retrytype.CodeKeyMalformed},
		{"an e-mail address", []string{"ann@example.org"}, retrytype.CodeKeyMalformed},
		{"255 bytes", []string{text(255)}, ""},
	} {
		for _, token := range []string{"t-u1", "t-u2"} {
			r, err := http.NewRequestWithContext(
				t.Context(),
				http.MethodPost,
				server.URL+"/payments",
				strings.NewReader(order(3000)),
			)
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Authorization", "Bearer "+token)
			r.Header[idempotency.HeaderKey] = c.keys
			resp, err := server.Client().Do(r)
			if err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
			got := read(t, resp)
			_ = resp.Body.Close()
			status := http.StatusBadRequest
			if c.code == "" {
				status = http.StatusCreated
			}
			if got.status != status || got.code != c.code {
				t.Errorf("%s: got %d %q, want %d %q", c.name, got.status, got.code, status, c.code)
			}
		}
		if c.code != "" {
			w.wantNothing()
		}
	}

	w.wantCharges(2) // 255 bytes, of two buyers
}

// counting is a large request body that counts the bytes read.
type counting struct {
	left, read int64
}

func (c *counting) Read(b []byte) (int, error) {
	if c.left == 0 {
		return 0, io.EOF
	}

	n := min(int64(len(b)), c.left)
	c.left, c.read = c.left-n, c.read+n
	return copy(b, bytes.Repeat([]byte(" "), int(n))), nil
}

func TestValidation_LimitsBodyWithoutContentLength(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	body := &counting{left: 50 << 20}
	r := httptest.NewRequest(http.MethodPost, "/payments", body)
	r.ContentLength = -1
	r.Header.Set("Authorization", "Bearer t-u1")
	r.Header.Set(idempotency.HeaderKey, keyK1)
	rec := httptest.NewRecorder()
	w.system.Handler().ServeHTTP(rec, r)
	want(t, read(t, rec.Result()), http.StatusRequestEntityTooLarge, retrytype.CodeTooLarge)
	if body.read > 128<<10 {
		t.Errorf("read %d bytes of a body that may have 64 KiB", body.read)
	}

	w.wantNothing()
}

func TestValidation_LimitsChunkedBody(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	server := httptest.NewServer(w.system.Handler())
	t.Cleanup(server.Close)
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	fmt.Fprintf(
		conn,
		"POST /payments HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer t-u1\r\nIdempotency-Key: %s\r\nTransfer-Encoding: chunked\r\n\r\n",
		keyK1,
	)
	go func() { // 50 MiB; the server stops reading long before
		for range 50 << 8 {
			if _, err := fmt.Fprintf(conn, "1000\r\n%s\r\n", strings.Repeat(" ", 4096)); err != nil {
				return
			}
		}
	}()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	want(t, read(t, resp), http.StatusRequestEntityTooLarge, retrytype.CodeTooLarge)
	w.wantNothing()
}

func TestAuth_RevokedBuyerGetsNoReplay(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first := w.send(request{key: keyK1})
	want(t, first, http.StatusCreated, "")
	w.tokens.set("t-u1", "")
	rejected := w.send(request{key: keyK1})
	want(t, rejected, http.StatusUnauthorized, retrytype.CodeUnauthorized)
	if strings.Contains(rejected.body, string(idOf("u1", keyK1))) {
		t.Errorf("the rejection names the payment: %s", rejected.body)
	}

	w.tokens.set("t-u1", "u1")
	wantSame(t, w.send(request{key: keyK1}), first)
	w.wantCalls(1)
}

func TestPayment_ScopesDoNotCollide(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.send(request{key: "k", token: "t-u1:x"})
	b := w.send(request{key: "x:k", token: "t-u1"})
	want(t, a, http.StatusCreated, "")
	want(t, b, http.StatusCreated, "")
	if a.header.Get("Location") == b.header.Get("Location") {
		t.Error("two scopes share a payment")
	}
	if sent := w.psp.requests(); sent[0].Key == sent[1].Key {
		t.Error("two scopes share a processor key")
	}

	w.wantCharges(2)
	id := string(idOf("u1", "x:k"))
	for _, path := range []string{"/payments/" + id + "/refund", "/orders/1/cancel"} {
		if got := w.send(request{key: "x:k", path: path}); got.status/100 != 4 || strings.Contains(got.body, id) {
			t.Errorf("%s: got %d %s, want a rejection that names no payment", path, got.status, got.body)
		}
	}
	want(t, w.send(request{key: "x:k", path: "/payments?dry=1"}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)

	w.wantCalls(2)
}

// A proxy may join two header lines or drop one of them.
func TestValidation_RejectsJoinedHeaders(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	for _, keys := range [][]string{{keyK1 + "," + keyK1}, {keyK1 + ", " + keyK1}, {keyK1, keyK1}, {keyK1, keyK2}, {keyK2 + ","}} {
		h := http.Header{idempotency.HeaderKey: keys}
		want(t, w.send(request{header: h}), http.StatusBadRequest, retrytype.CodeKeyMalformed)
		want(t, w.send(request{path: "/payments/resolve", header: h}), http.StatusBadRequest, retrytype.CodeKeyMalformed)
		want(t, w.send(request{path: "/payments/" + string(idOf("u1", keyK1)) + "/refunds", body: `{"amount":1000}`, header: h}),
			http.StatusBadRequest, retrytype.CodeKeyMalformed)
	}

	for _, h := range []http.Header{
		{httpapi.HeaderDevice: {"D1,D1"}, httpapi.HeaderDeviceAction: {"7"}},
		{httpapi.HeaderDevice: {"D1"}, httpapi.HeaderDeviceAction: {"7,7"}},
		{httpapi.HeaderDevice: {"D1", "D1"}, httpapi.HeaderDeviceAction: {"7"}},
	} {
		want(t, w.send(request{key: keyK2, header: h}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	for _, tokens := range [][]string{{"Bearer t-u1", "Bearer t-u2"}, {"Bearer t-u1, Bearer t-u2"}} {
		want(t, w.send(request{key: keyK2, header: http.Header{"Authorization": tokens}}),
			http.StatusUnauthorized, retrytype.CodeUnauthorized)
	}

	w.wantCharges(1)
}

func TestValidation_AmountsAreExact(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, amount := range []string{
		"3000.0", "3e3", `"3000"`, "30.00", "-0", "-1", "0", "null", "[3000]", "true", "100000000", "9007199254740992", "9007199254740993",
		"9223372036854775807", "9223372036854775808", "18446744073709551616", strings.Repeat("9", 400),
	} {
		want(t, w.send(request{key: keyK1, body: strings.Replace(order(3000), "3000", amount, 1)}),
			http.StatusBadRequest, retrytype.CodeInvalid)
	}

	w.wantNothing()
	want(t, w.send(request{key: keyK1, amount: 99_999_999}), http.StatusCreated, "")
	want(t, w.send(request{key: keyK1, amount: 99_999_998}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	want(t, w.send(request{key: keyK2, amount: 50, ownOrder: true}), http.StatusCreated, "")
	sent := w.psp.requests()
	if len(sent) != 2 || sent[0].Amount != 99_999_999 || sent[1].Amount != 50 {
		t.Errorf("sent to the processor: got %+v, want 99999999 and 50", sent)
	}
}

func TestValidation_TextIsComparedByteForByte(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	orderID := func(text string) string { return strings.Replace(order(3000), `"42"`, `"`+text+`"`, 1) }
	for _, bad := range []string{
		"A\xff", "A\xfe", `\ude00\ud83d`, `\ud83d`, `a\u0000b`, strings.Repeat("x", 201), "",
	} {
		want(t, w.send(request{key: keyK1, body: orderID(bad)}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	for _, body := range []string{
		"", "null", "[]", "3", "{}", order(3000) + "x", strings.Replace(order(3000), `"amount":3000`, `"amount":3000,"amount":3500`, 1),
		strings.Replace(order(3000), `"USD"`, `"usd"`, 1), strings.Replace(order(3000), `"USD"`, `"US"`, 1), strings.Replace(order(3000), `"USD"`, `1`, 1),
		strings.Replace(order(3000), `"pm_1"`, `null`, 1), strings.Replace(order(3000), `"amount":3000,`, ``, 1),
	} {
		if body == "" {
			body = " "
		}
		want(t, w.send(request{key: keyK1, body: body}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	w.wantNothing()
	const composed, decomposed = "caf\u00e9", "cafe\u0301"
	want(t, w.send(request{key: keyK1, body: orderID(composed)}), http.StatusCreated, "")
	want(t, w.send(request{key: keyK1, body: orderID(decomposed)}), http.StatusUnprocessableEntity,
		retrytype.CodeKeyReused)
	want(t, w.send(request{key: keyK1, body: orderID(`caf\u00e9`)}), http.StatusCreated, "") // the same text, escaped
	want(t, w.send(request{key: keyK2, body: orderID(decomposed)}), http.StatusCreated, "")
	w.wantCharges(2)
}

// nextOrder is the input of a future release that fingerprints one more field.
type nextOrder struct {
	PaymentID  retrytype.ID `json:"payment_id"`
	Buyer      string       `json:"buyer"`
	OrderID    string       `json:"order_id"`
	MerchantID string       `json:"merchant_id"`
	Amount     int64        `json:"amount"`
	Currency   string       `json:"currency"`
	Method     string       `json:"payment_method"`
	Capture    string       `json:"capture"`
}

func (o nextOrder) Fingerprint() retrytype.Fingerprint {
	return retrytype.FingerprintOf(
		retrytype.Text("order_id", o.OrderID),
		retrytype.Int("amount", o.Amount),
		retrytype.Text("currency", o.Currency),
		retrytype.Text("payment_method", o.Method),
		retrytype.Text("merchant_id", o.MerchantID),
		retrytype.Text("capture", o.Capture).Since(2),
	)
}

// Retries must match across a deployment, or a rollback, of a release with a new field.
func TestFingerprint_NewFieldKeepsRetriesMatching(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")

	client, err := retryproof.New(store.Portable(w.store), retryproof.Config{
		Service:    "payments",
		Clock:      w.clock,
		IDPrefixes: map[string]string{"pay": "payments", "ref": "payments/*/refunds"},
	})
	if err != nil {
		t.Fatal(err)
	}

	next, err := retryproof.Define(client, "charge", retryproof.Operation[*store.Tx, nextOrder, []byte, []byte]{
		Repeat: retryproof.Never(),
		Call:   func(context.Context, string, nextOrder) ([]byte, error) { return nil, errNoResponse },
	})
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		key    string
		amount int64
		want   retrytype.Code
	}{
		{keyK1, 3000, ""},
		{keyK1, 3500, retrytype.CodeKeyReused},
		{keyK2, 3000, retrytype.CodeUnknown},
	} {
		in := nextOrder{idOf("u1", c.key), "u1", "42", "m1", c.amount, "USD", "pm_1", "now"}
		if _, err := next.Do(t.Context(), scopeOf("u1", c.key), in); retrytype.CodeOf(err) != c.want {
			t.Errorf("next release, %+v: got %v", c, err)
		}
	}

	// After a rollback, this release must match the payment that the next one began. It must not
	// finish it, because it would charge without the new field.
	want(t, w.send(request{key: keyK2, amount: 3500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
	want(t, w.send(request{key: keyK2}), http.StatusAccepted, "")
	w.resolve(0)
	w.wantCharges(1)
}
