// Package pushtest is a conformance suite for push drivers, the clients of providers such as APNs
// and FCM. It runs them against a local server that validates requests and injects faults.
//
// Like the API for driver authors, this package may change in a minor release.
package pushtest

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// Driver is the push provider client under test, such as apns.Client.
type Driver interface {
	// Send sends a notification to the device address n.To.
	Send(ctx context.Context, n push.Notification) (push.Receipt, error)
}

// Message is a notification as the fake provider decoded it from the driver's HTTP request.
type Message struct {
	// Tag is the replace ID: a message replaces a displayed one with the same Tag.
	Tag   string `json:"tag"`
	Title string `json:"title"`
	Body  string `json:"body"`
}

// Response is an HTTP response for the fake provider to send.
type Response struct {
	Status int
	Header map[string]string
	Body   string
}

// Rejection is a test case: an error response from the provider, and the error that the driver must
// return for it.
type Rejection struct {
	Response
	Outcome    retrytype.Outcome
	Code       retrytype.Code
	Gone       bool
	RetryAfter time.Duration
}

// Provider describes the push service to test: how to open its driver, and how the fake server
// reads requests and responds to them.
type Provider struct {
	// Open returns the driver under test, connected to s, and a valid device address to send to.
	Open func(t *testing.T, s *httptest.Server) (d Driver, to string)
	// Read decodes a request and reports every violation of the provider's requirements.
	Read func(r *http.Request) (Message, error)
	// Accepted is the response that the fake provider sends when it accepts a message.
	Accepted Response
	// Rejections lists the provider's error responses to test, each with the error that the driver
	// must return for it.
	Rejections []Rejection
}

// Server is a fake push provider that displays the messages it accepts on a single fake device.
type Server struct {
	*httptest.Server
	provider Provider

	mu     sync.Mutex
	next   []func(w http.ResponseWriter, r *http.Request) bool
	screen map[string]Message
	alerts int
}

// NewServer starts a fake provider. Like real providers, it uses HTTP/2.
func NewServer(t *testing.T, p Provider) *Server {
	s := &Server{provider: p, screen: map[string]Message{}}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m, err := p.Read(r)
		if err != nil {
			t.Errorf("the driver sent an invalid request to the fake provider: %v", err)
		}

		// Take the next fault that the test has queued, if any. A fault is a function. It returns
		// false if it has rejected the message, and true if the message is to be accepted without a
		// response.
		s.mu.Lock()
		var fault func(http.ResponseWriter, *http.Request) bool
		if len(s.next) > 0 {
			fault, s.next = s.next[0], s.next[1:]
		}

		s.mu.Unlock()
		if fault != nil && !fault(w, r) {
			return
		}

		s.show(m)
		if fault != nil {
			panic(http.ErrAbortHandler) // accepted, but the response is lost
		}
		p.Accepted.write(w)
	}))

	s.EnableHTTP2 = true
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (a Response) write(w http.ResponseWriter) {
	for name, value := range a.Header { // order: headers are unordered
		w.Header().Set(name, value)
	}
	w.WriteHeader(a.Status)
	_, _ = w.Write([]byte(a.Body))
}

func (s *Server) show(m Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.screen[m.Tag] = m
	s.alerts++
}

// Reject makes the server send the response a to the next request, without accepting the message.
func (s *Server) Reject(a Response) {
	s.script(func(w http.ResponseWriter, _ *http.Request) bool { a.write(w); return false })
}

// DropResponse makes the server accept the next message and then abort the request without
// responding.
func (s *Server) DropResponse() {
	s.script(func(http.ResponseWriter, *http.Request) bool { return true })
}

// Hang makes the server call arrived when it receives the next request, and never respond to it.
func (s *Server) Hang(arrived func()) {
	s.script(func(_ http.ResponseWriter, r *http.Request) bool {
		arrived()
		<-r.Context().Done()
		return true
	})
}

func (s *Server) script(f func(http.ResponseWriter, *http.Request) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = append(s.next, f)
}

// Want fails the test unless shown is the number of notifications on the fake device and alerts is
// the number of accepted messages, including replacements.
func (s *Server) Want(t *testing.T, shown, alerts int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.screen) != shown || s.alerts != alerts {
		t.Errorf("got %d notifications on the device and %d accepted messages, want %d and %d",
			len(s.screen), s.alerts, shown, alerts)
	}
}

// Screen returns the notifications displayed on the fake device, in no particular order.
func (s *Server) Screen() []Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.screen)) // order: unspecified
}

// Run runs the conformance suite against the push driver that p describes.
func Run(t *testing.T, p Provider) {
	for name, test := range map[string]func(*testing.T, *Server, Driver, push.Notification){ // order: parallel
		"duplicate replaces the original notification": duplicate,
		"lost response has an unknown outcome":         lostResponse,
		"timeout has an unknown outcome":               hangs,
		"unreachable provider has the outcome NotDone": unreachable,
		"error responses map to an outcome and a code": rejections,
		"long body is truncated":                       longText,
		"long ReplaceIDs stay distinct when shortened": longIDs,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := NewServer(t, p)
			d, to := p.Open(t, s.Server)
			test(t, s, d, push.Notification{
				To:        to,
				ReplaceID: "ins_1:pay_7",
				Title:     "Payment received",
				Body:      "30.00 USD for order 42",
			})
		})
	}
}

func send(t *testing.T, d Driver, n push.Notification) push.Receipt {
	t.Helper()
	got, err := d.Send(t.Context(), n)
	if err != nil {
		t.Fatalf("Send: %v", err)
	}
	return got
}

// duplicate checks that a second send with the same ReplaceID replaces the first notification on the
// device, and that another ReplaceID adds one.
func duplicate(t *testing.T, s *Server, d Driver, n push.Notification) {
	got := send(t, d, n)
	if got.MessageID == "" || got.Replaces == "" {
		t.Errorf("got receipt %+v, want MessageID and Replaces to be set", got)
	}

	send(t, d, n)
	s.Want(t, 1, 2)
	if got := s.Screen()[0]; got.Title != n.Title || got.Body != n.Body {
		t.Errorf("got %q, %q, want %q, %q", got.Title, got.Body, n.Title, n.Body)
	}

	n.ReplaceID = "ins_1:pay_8"
	send(t, d, n)
	s.Want(t, 2, 3)
}

func wantUnknown(t *testing.T, err error, address string) {
	t.Helper()
	if err == nil || retrytype.OutcomeOf(err) != retrytype.Unknown {
		t.Errorf("Send got no response from the push provider and returned %v; "+
			"want an error with the outcome retrytype.Unknown, because the notification may have been delivered", err)
	}
	if err != nil && strings.Contains(err.Error(), address) {
		t.Errorf("the error leaks the device address: %v", err)
	}
}

// lostResponse checks that a send without a response has an unknown outcome, and that its retry
// leaves one notification on the device.
func lostResponse(t *testing.T, s *Server, d Driver, n push.Notification) {
	s.DropResponse()
	_, err := d.Send(t.Context(), n)
	wantUnknown(t, err, n.To)
	send(t, d, n)
	s.Want(t, 1, 2)
}

func hangs(t *testing.T, s *Server, d Driver, n push.Notification) {
	ctx, cancel := context.WithCancel(t.Context())
	s.Hang(cancel)
	_, err := d.Send(ctx, n)
	wantUnknown(t, err, n.To)
}

// unreachable checks that a refused connection is reported as not sent and retryable. It redirects
// the driver's connections to a closed port.
func unreachable(t *testing.T, s *Server, d Driver, n push.Notification) {
	// Keep the server open, or another test could be assigned its port.
	s.Client().Transport.(*http.Transport).DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == s.Listener.Addr().String() {
			address = "127.0.0.1:1"
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	if _, err := d.Send(t.Context(), n); retrytype.OutcomeOf(err) != retrytype.NotDone ||
		errors.Is(err, push.ErrGone) || retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("got %v, want NotDone with CodeUnavailable, not wrapping push.ErrGone", err)
	}
}

// rejections checks that the driver turns each of the provider's error responses into the expected
// error, and that none of them displays a notification.
func rejections(t *testing.T, s *Server, d Driver, n push.Notification) {
	for _, r := range s.provider.Rejections {
		s.Reject(r.Response)
		_, err := d.Send(t.Context(), n)
		if got := retrytype.OutcomeOf(err); err == nil || got != r.Outcome ||
			retrytype.CodeOf(err) != r.Code || errors.Is(err, push.ErrGone) != r.Gone {
			t.Errorf("provider response %d %s: got %v (%v, %s), want %v, %s, gone %v",
				r.Status, r.Body, err, got, retrytype.CodeOf(err), r.Outcome, r.Code, r.Gone)
		}
		if e, ok := errors.AsType[*retrytype.Error](err); ok && e.RetryAfter != r.RetryAfter {
			t.Errorf("provider response %d %s: got RetryAfter %v, want %v",
				r.Status, r.Body, e.RetryAfter, r.RetryAfter)
		}
	}

	s.Want(t, 0, 0)
	send(t, d, n) // the driver still works
}

// longText checks that a body over the provider's limit is cut at a character boundary and ends in an
// ellipsis. The text has multi-byte characters, and characters that JSON escapes.
func longText(t *testing.T, s *Server, d Driver, n push.Notification) {
	n.Body = strings.Repeat("€ \"\\<\n", 3000)
	send(t, d, n)
	got := s.Screen()[0].Body
	kept, cut := strings.CutSuffix(got, "…")
	if !cut || len(kept) < 500 || !utf8.ValidString(got) || !strings.HasPrefix(n.Body, kept) {
		t.Errorf("got %d bytes, %.30q…, want at least the first 500 bytes of the text and an ellipsis", len(got), got)
	}
}

// longIDs checks that long ReplaceIDs that differ only at the end stay distinct when the driver
// shortens them, and that an empty ReplaceID stays empty.
func longIDs(t *testing.T, s *Server, d Driver, n push.Notification) {
	common := strings.Repeat("x", 200)
	for _, id := range []string{common + "1", common + "2", common + "1"} {
		n.ReplaceID = id
		send(t, d, n)
	}

	s.Want(t, 2, 3) // two notifications from three sends
	for _, id := range []string{"", ""} {
		n.ReplaceID = id
		if got := send(t, d, n); got.Replaces != "" {
			t.Errorf("got Receipt.Replaces %q for an empty ReplaceID, want it empty", got.Replaces)
		}
	}
}
