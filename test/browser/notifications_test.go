//go:build integration

package browser

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"html/template"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	smtpserver "github.com/emersion/go-smtp"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/patterns/push/pushtest"
)

// recipient has a fake provider for each channel: iOS, Android, Web Push, SMTP and a mail gateway. Each
// provider accepts its first message, signals the taken channel and hangs without responding.
type recipient struct {
	taken                    chan string
	iPhone, android, browser *pushtest.Server
	keys                     *pushtest.Browser
	pushes                   chan pushtest.Message // received Web Push messages

	// dead is closed to unblock the first SMTP delivery.
	dead chan struct{}
	mu   sync.Mutex
	// mails holds SMTP messages, tagged by Message-ID. forwarded holds gateway messages, tagged by
	// the sender's ID. Only the gateway supports lookups.
	mails, forwarded []pushtest.Message
}

func newRecipient(t *testing.T) *recipient {
	a := &recipient{taken: make(chan string, 1), dead: make(chan struct{}), keys: pushtest.NewBrowser(t), pushes: make(chan pushtest.Message, 10)}
	start := func(name string, p pushtest.Provider) *pushtest.Server {
		s := pushtest.NewServer(t, p)
		s.Hang(func() { a.taken <- name })
		return s
	}

	a.iPhone = start("apns", pushtest.Provider{Read: pushtest.ReadAPNs, Accepted: pushtest.Response{Status: 200, Header: map[string]string{"Apns-Id": "a-1"}}})
	a.android = start("fcm", pushtest.Provider{Read: pushtest.ReadFCM, Accepted: pushtest.Response{Status: 200, Body: `{"name":"projects/shop/messages/f-1"}`}})
	a.browser = start("webpush", pushtest.Provider{Accepted: pushtest.Response{Status: 201, Header: map[string]string{"Location": "/m/w-1"}},
		Read: func(r *http.Request) (pushtest.Message, error) {
			m, err := a.keys.ReadWebPush(r)
			a.pushes <- m
			return m, err
		}})
	return a
}

// record appends m to list and reports whether it is the first message.
func (a *recipient) record(list *[]pushtest.Message, m pushtest.Message) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	*list = append(*list, m)
	return len(*list) == 1
}

func (*recipient) Reset()                                     {}
func (*recipient) Logout() error                              { return nil }
func (*recipient) Mail(string, *smtpserver.MailOptions) error { return nil }
func (*recipient) Rcpt(string, *smtpserver.RcptOptions) error { return nil }

// Data receives an SMTP message.
func (a *recipient) Data(r io.Reader) error {
	m, err := mail.ReadMessage(r)
	if err != nil {
		return err
	}
	text, err := io.ReadAll(m.Body)
	if a.record(&a.mails, pushtest.Message{Tag: m.Header.Get("Message-ID"), Title: m.Header.Get("Subject"), Body: strings.TrimSpace(string(text))}) {
		a.taken <- "smtp"
		<-a.dead
	}
	return err
}

// ServeHTTP implements the mail gateway.
func (a *recipient) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var m struct{ ID, Title, Body string }
	if r.Method == http.MethodGet {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !slices.ContainsFunc(a.forwarded, func(m pushtest.Message) bool { return "/"+m.Tag == r.URL.Path }) {
			w.WriteHeader(http.StatusNotFound)
			return
		}
	} else if json.NewDecoder(r.Body).Decode(&m) == nil && a.record(&a.forwarded, pushtest.Message{Tag: m.ID, Title: m.Title, Body: m.Body}) {
		_, _ = io.Copy(io.Discard, r.Body) // drain the body so that a disconnect is detected
		a.taken <- "gateway"
		<-r.Context().Done()
	}
	fmt.Fprint(w, `{"id":"m-1"}`)
}

const recipientToken = "a-token-of-ann-s"

// settings returns the environment and flags that point the server at the fake providers.
func (a *recipient) settings(t *testing.T) (env, flags []string) {
	t.Helper()
	folder := t.TempDir()
	file := func(name string, text []byte) string {
		path := filepath.Join(folder, name)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}

	mailServer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	smtp := smtpserver.NewServer(smtpserver.BackendFunc(func(*smtpserver.Conn) (smtpserver.Session, error) { return a, nil }))
	smtp.Domain = "localhost"
	go func() { _ = smtp.Serve(mailServer) }()
	service := httptest.NewServer(a)
	t.Cleanup(func() { _ = smtp.Close(); service.Close() })
	public, private := pushtest.VAPIDKeys(t)
	env = []string{
		"SSL_CERT_FILE=" + file("ca.pem",
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.iPhone.Certificate().Raw})),
		"APNS_URL=" + a.iPhone.URL, "APNS_KEY_FILE=" + file("key.p8", pushtest.AppleKey(t)), "APNS_KEY_ID=ABC123DEFG", "APNS_TEAM_ID=DEF123GHIJ", "APNS_TOPIC=" + pushtest.App,
		"FCM_URL=" + a.android.URL, "FCM_CREDENTIALS_FILE=" + file("account.json", pushtest.NewGoogle(t).Account(t)),
		"WEBPUSH_HOSTS=" + a.browser.Listener.Addr().String(), "VAPID_PUBLIC_KEY=" + public, "VAPID_PRIVATE_KEY=" + private, "VAPID_CONTACT=" + pushtest.Contact,
		"SMTP_URL=smtp://" + mailServer.Addr().String(), "SMTP_FROM=Shop <shop@example.com>", "GATEWAY_URL=" + service.URL,
	}
	flags = []string{
		"--tokens", file("tokens.json",
			[]byte(`{"`+recipientToken+`":"ann@example.com"}`)), "--psp", "emulator", "--push", "fcm,apns,webpush,smtp,gateway",
	}
	return env, flags
}

// request sends an API request as the recipient and decodes the response.
func (a *recipient) request(t *testing.T, s *server, method, path, body string, response any) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, s.URL+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer "+recipientToken)
	r.Header.Set("Idempotency-Key", "tap-1")
	got, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = got.Body.Close() }()
	text, _ := io.ReadAll(got.Body)
	if got.StatusCode/100 != 2 || response != nil && json.Unmarshal(text, response) != nil {
		t.Fatalf("%s %s: %s %s", method, path, got.Status, text)
	}
}

// The server is killed after every provider has accepted the notification and before any responds.
// The next process waits for the leases of those calls to expire.
func TestNotifications_KillAfterSendShowsOnePerDevice(t *testing.T) {
	t.Parallel()
	queue := testservice.RabbitMQ(t)
	testservice.Chromium(t)
	a := newRecipient(t)
	env, flags := a.settings(t)
	s := startServerWith(t, env, append(flags, "--queue", queue)...)
	for device, address := range map[string][2]string{"android": {"fcm", pushtest.Android}, "iphone": {"apns", pushtest.IPhone}, "laptop": {"webpush", a.keys.Subscription(a.browser.URL + "/wpush/1")}} {
		text, _ := json.Marshal(map[string]string{"provider": address[0], "address": address[1]})
		a.request(t, s, http.MethodPut, "/devices/"+device+"/address", string(text), nil)
	}

	var paid struct{ ID string }
	a.request(t, s, http.MethodPost, "/payments",
		`{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`, &paid)

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	var accepted []string
	for range 5 {
		select {
		case name := <-a.taken:
			accepted = append(accepted, name)
		case <-ctx.Done():
			t.Fatalf("only %v have a message", accepted)
		}
	}
	s.kill()
	s.start()

	close(a.dead)
	if want := []string{"apns", "fcm", "gateway", "smtp", "webpush"}; !slices.Equal(slices.Sorted(slices.Values(accepted)), want) {
		t.Errorf("accepted by %v, want each provider once", accepted)
	}

	hop := struct{ State, Messages string }{}
	await(ctx, t, "the notification to reach a final state", func() bool {
		var table struct {
			Hops []struct {
				State    string
				Messages json.RawMessage
			}
		}
		a.request(t, s, http.MethodGet, "/payments/"+paid.ID+"/hops", "", &table)
		last := table.Hops[len(table.Hops)-1]
		hop.State, hop.Messages = last.State, string(last.Messages)
		return hop.State != "PENDING"
	})
	a.check(t, hop.Messages)
	a.checkServiceWorker(t)
}

// check verifies the deliveries. Each device shows one notification and alerted twice. The gateway
// supports lookups and sent one email. SMTP is at-least-once and sent two with one Message-ID.
func (a *recipient) check(t *testing.T, messages string) {
	t.Helper()
	for _, want := range []string{`"fcm","state":"SENT","message_id":"f-1","replaces":"`, `"apns","state":"SENT","message_id":"a-1","replaces":"`, `"webpush","state":"SENT","message_id":"w-1","replaces":"`,
		`"gateway","state":"SENT","message_id":"m-1"`, `"smtp","state":"SENT","message_id":"`} {
		if !strings.Contains(messages, want) {
			t.Errorf("got %s, want %s", messages, want)
		}
	}

	for _, screen := range []*pushtest.Server{a.iPhone, a.android, a.browser} {
		screen.Want(t, 1, 2)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.forwarded) != 1 || len(a.mails) != 2 || a.mails[0] != a.mails[1] || a.mails[0].Tag == "" {
		t.Errorf("got %v from the service and %v from the mail server, want one, and two with one Message-ID", a.forwarded, a.mails)
	}
}

// checkServiceWorker passes both Web Push messages to the service worker, which must show one notification.
func (a *recipient) checkServiceWorker(t *testing.T) {
	t.Helper()
	site := newAPI(t).URL
	p := openTab(t, site)
	if _, err := evaluate[bool](p, `navigator.serviceWorker.register('/worker.js').then(() => { window.came = 0; navigator.serviceWorker.onmessage = () => window.came++; return true })`); err != nil {
		t.Fatal(err)
	}

	deliver := p.pushes(site)
	var m pushtest.Message
	for range 2 {
		m = <-a.pushes
		text, _ := json.Marshal(m)
		deliver(string(text), m.Tag+" "+m.Body)
	}

	p.await(`window.came >= 2`)
	shown, err := evaluate[[]pushtest.Message](p,
		`navigator.serviceWorker.ready.then((r) => r.getNotifications()).then((all) => all.map(({ tag, title, body }) => ({ tag, title, body })))`)
	if err != nil || len(shown) != 1 || shown[0] != m {
		t.Fatalf("the browser shows %v, %v, want %v alone", shown, err, m)
	}
	a.docsScreenshot(p, shown)
}

// screens renders the notifications on every channel for a documentation screenshot.
var screens = template.Must(template.New("").Parse(`<!doctype html><meta charset="utf-8"><style>
body { margin: 0; padding: 16px; font: 15px/1.4 system-ui, sans-serif; background: #eef1f4; color: #1b2733; display: grid; grid-template-columns: repeat(5, 1fr); gap: 12px; align-items: start }
section { background: #33475b; border-radius: 16px; padding: 10px } h2 { font-size: 14px; margin: 0 0 8px; color: #fff }
p { background: #fff; border-radius: 10px; margin: 0 0 8px; padding: 8px 10px } b { display: block } small { color: #e3eaf0 }
</style>{{range .}}<section><h2>{{.Where}}</h2>{{range .Shows}}<p><b>{{.Title}}</b>{{.Body}}</p>{{end}}<small>{{.Came}}</small></section>{{end}}`))

func (a *recipient) docsScreenshot(p *tab, inBrowser []pushtest.Message) {
	p.t.Helper()
	type screen struct {
		Where, Came string
		Shows       []pushtest.Message
	}

	var page bytes.Buffer
	if err := screens.Execute(&page, []screen{
		{"iPhone (APNs)", "delivered twice, shown once", a.iPhone.Screen()}, {"Android (FCM)", "delivered twice, shown once", a.android.Screen()},
		{"Browser (Web Push)", "delivered twice, shown once", inBrowser},
		{"Mail (gateway)", "sent once, using a lookup", a.forwarded},
		{"Mail (SMTP)", "both under one Message-ID", a.mails},
	}); err != nil {
		p.t.Fatal(err)
	}
	p.do(chromedp.Navigate("data:text/html;base64," + base64.StdEncoding.EncodeToString(page.Bytes())))
	p.docsScreenshot("last-hop", 1100, 285, chromedp.CaptureScreenshot())
}
