package smtp_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/mail"
	"strings"
	"sync"
	"testing"
	"unicode/utf8"

	smtpserver "github.com/emersion/go-smtp"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/patterns/push/drivers/smtp"
	"github.com/retryproof/retryproof/retrytype"
)

// server is a real SMTP server with an in-memory mailbox and scripted faults.
type server struct {
	url string
	mu  sync.Mutex
	got []*mail.Message
	// onRcpt and onData are the responses to RCPT and DATA. lost accepts the message and closes
	// the connection.
	onRcpt, onData error
	lost           bool
}

func newServer(t *testing.T, options ...func(*smtpserver.Server)) *server {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serveOn(t, listener, options...)
}

func serveOn(t *testing.T, listener net.Listener, options ...func(*smtpserver.Server)) *server {
	s := &server{}
	inner := smtpserver.NewServer(smtpserver.BackendFunc(func(c *smtpserver.Conn) (smtpserver.Session, error) {
		return &session{s, c}, nil
	}))

	inner.Domain = "localhost"
	for _, option := range options {
		option(inner)
	}
	go func() { _ = inner.Serve(listener) }()
	t.Cleanup(func() { _ = inner.Close() })
	s.url = "smtp://" + listener.Addr().String()
	return s
}

type session struct {
	s *server
	c *smtpserver.Conn
}

func (*session) Reset()        {}
func (*session) Logout() error { return nil }

// Mail rejects a client that has not greeted with a qualified name, as strict servers do.
func (s *session) Mail(from string, _ *smtpserver.MailOptions) error {
	if !strings.Contains(s.c.Hostname(), ".") {
		return &smtpserver.SMTPError{Code: 504, EnhancedCode: smtpserver.EnhancedCode{5, 5, 2}, Message: "need a qualified name"}
	}
	return s.checkSyntax(from)
}

func (s *session) Rcpt(to string, _ *smtpserver.RcptOptions) error {
	return cmp.Or(s.checkSyntax(to), s.s.onRcpt)
}

// checkSyntax rejects a non-ASCII address unless the server has SMTPUTF8.
func (s *session) checkSyntax(address string) error {
	if utf8.RuneCountInString(address) == len(address) || s.c.Server().EnableSMTPUTF8 {
		return nil
	}
	return &smtpserver.SMTPError{Code: 501, EnhancedCode: smtpserver.EnhancedCode{5, 1, 3}, Message: "bad address syntax"}
}

func (s *session) Data(r io.Reader) error {
	m, err := mail.ReadMessage(r)
	if err != nil {
		return err
	}

	text, _ := io.ReadAll(m.Body)
	m.Body = strings.NewReader(string(text))
	s.s.mu.Lock()
	defer s.s.mu.Unlock()

	if s.s.onData != nil {
		return s.s.onData
	}

	s.s.got = append(s.s.got, m)
	if s.s.lost {
		_ = s.c.Conn().Close()
	}
	return nil
}

func open(t *testing.T, url string) *smtp.Client {
	t.Helper()
	c, err := smtp.New(smtp.Config{URL: url, From: "Shop <shop@example.com>"})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

var receipt = push.Notification{
	ID:    "ins_1:pay_7:SUCCEEDED",
	To:    "ann@example.com",
	Title: "Payment\r\nBcc: x@evil.example",
	Body:  "30,00 € for order 42",
}

func TestSend_UsesStableMessageID(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	c := open(t, s.url)
	for range 2 {
		if _, err := c.Send(t.Context(), receipt); err != nil {
			t.Fatal(err)
		}
	}

	first, second := s.got[0].Header, s.got[1].Header
	if first.Get("Message-ID") == "" || first.Get("Message-ID") != second.Get("Message-ID") ||
		first.Get("Bcc") != "" || first.Get("To") != "<ann@example.com>" {
		t.Errorf("got %v and %v, want one Message-ID and no injected header", first, second)
	}

	text, _ := io.ReadAll(s.got[0].Body)
	if !strings.Contains(string(text), "30,00 =E2=82=AC for order 42") {
		t.Errorf("got %s, want the text", text)
	}
}

func TestSend_ReachesAnIPv6Address(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	// This address is the listener's, and works on a machine without IPv6 too.
	url := strings.Replace(serveOn(t, listener).url, "127.0.0.1", "[::ffff:127.0.0.1]", 1)
	if _, err := open(t, url).Send(t.Context(), receipt); err != nil {
		t.Error(err)
	}
}

func TestSend_ClassifiesResponses(t *testing.T) {
	t.Parallel()
	reject := func(code int, class smtpserver.EnhancedCode) error {
		return &smtpserver.SMTPError{Code: code, EnhancedCode: class, Message: "no ann@example.com"}
	}

	for name, c := range map[string]struct {
		set     func(*server)
		outcome retrytype.Outcome
		code    retrytype.Code
		gone    bool
	}{
		"unknown mailbox": {
			func(s *server) { s.onRcpt = reject(550, smtpserver.EnhancedCode{5, 1, 1}) },
			retrytype.NotDone,
			retrytype.CodePermanent,
			true,
		},
		"unknown sender": {
			func(s *server) { s.onRcpt = reject(553, smtpserver.EnhancedCode{5, 1, 8}) },
			retrytype.NotDone,
			retrytype.CodePermanent,
			false,
		},
		"policy rejection": {
			func(s *server) { s.onRcpt = reject(550, smtpserver.EnhancedCode{5, 7, 1}) },
			retrytype.NotDone,
			retrytype.CodePermanent,
			false,
		},
		"greylisted": {
			func(s *server) { s.onRcpt = reject(451, smtpserver.EnhancedCode{4, 7, 1}) },
			retrytype.NotDone,
			retrytype.CodeUnavailable,
			false,
		},
		"content rejected": {
			func(s *server) { s.onData = reject(554, smtpserver.EnhancedCode{5, 6, 0}) },
			retrytype.NotDone,
			retrytype.CodePermanent,
			false,
		},
		"full": {
			func(s *server) { s.onData = reject(452, smtpserver.EnhancedCode{4, 2, 2}) },
			retrytype.NotDone,
			retrytype.CodeUnavailable,
			false,
		},
		"response lost": {func(s *server) { s.lost = true }, retrytype.Unknown, retrytype.CodeUnknown, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newServer(t)
			c.set(s)
			_, err := open(t, s.url).Send(t.Context(), receipt)
			if err == nil || retrytype.OutcomeOf(err) != c.outcome ||
				retrytype.CodeOf(err) != c.code || errors.Is(err, push.ErrGone) != c.gone {
				t.Errorf("got %v (%v, %s), want %v, %s, gone %v",
					err, retrytype.OutcomeOf(err), retrytype.CodeOf(err), c.outcome, c.code, c.gone)
			}
			if err != nil && strings.Contains(err.Error(), "ann@") {
				t.Errorf("got %v, want no address in it", err)
			}
		})
	}
}

func TestSend_EncodesDomainsAsPunycode(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	c, err := smtp.New(smtp.Config{URL: s.url, From: "Shop <shop@bücher.example>"})
	if err != nil {
		t.Fatal(err)
	}

	for to, want := range map[string]string{
		"Ann@MÜNCHEN.example": "<Ann@xn--mnchen-3ya.example>",
		"ann@straße.example":  "<ann@xn--strae-oqa.example>",
		"ann@Mail_1.example":  "<ann@Mail_1.example>",
	} {
		n := receipt
		n.To = to
		if _, err := c.Send(t.Context(), n); err != nil {
			t.Fatalf("%s: %v", to, err)
		}

		header := s.got[len(s.got)-1].Header
		if header.Get("To") != want || !strings.HasSuffix(header.Get("Message-ID"), "@xn--bcher-kva.example>") {
			t.Errorf("%s: got %v, want %s and a Message-ID in ASCII", to, header, want)
		}
	}
}

func TestSend_NonASCIIMailboxNeedsSMTPUTF8(t *testing.T) {
	t.Parallel()
	n := receipt
	n.To = "jörg@example.com"

	_, err := open(t, newServer(t).url).Send(t.Context(), n)
	if retrytype.CodeOf(err) != retrytype.CodePermanent || errors.Is(err, push.ErrGone) {
		t.Errorf("without SMTPUTF8: got %v, want CodePermanent and a mailbox that is not gone", err)
	}

	s := newServer(t, func(s *smtpserver.Server) { s.EnableSMTPUTF8 = true })
	if _, err := open(t, s.url).Send(t.Context(), n); err != nil || len(s.got) != 1 {
		t.Errorf("with SMTPUTF8: got %v and %d emails, want one", err, len(s.got))
	}
}

func TestClient_RejectsBadServerOrAddress(t *testing.T) {
	t.Parallel()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := open(t, "smtp://127.0.0.1:1").Send(ended, receipt); retrytype.OutcomeOf(err) != retrytype.NotDone || retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("got %v, want NotDone with CodeUnavailable", err)
	}

	for _, to := range []string{"", "u1", "Ann <ann@example.com>", "a@b\r\nRCPT TO:<c@d>"} {
		n := receipt
		n.To = to
		if _, err := open(t, "smtp://127.0.0.1:1").Send(t.Context(), n); retrytype.CodeOf(err) != retrytype.CodePermanent {
			t.Errorf("%q: got %v, want CodePermanent", to, err)
		}
	}

	for _, c := range []smtp.Config{
		{},
		{URL: "smtp://u:hunter2@", From: "a@b"},
		{URL: "http://u:hunter2@x", From: "a@b"},
		{URL: "smtp://x"},
	} {
		if _, err := smtp.New(c); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%v: got %v, want an error without the password", c, err)
		}
	}
}
