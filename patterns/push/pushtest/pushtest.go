// Package pushtest judges drivers of push providers against a local server that checks
// what is sent and misbehaves on script.
package pushtest

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/push"
)

// Driver is what a driver does.
type Driver interface {
	// Send hands a notification for one address to the provider.
	Send(ctx context.Context, n push.Notification) (push.Receipt, error)
}

// Message is what a server has read of a request.
type Message struct {
	// Tag is what it replaces on the screen.
	Tag   string `json:"tag"`
	Title string `json:"title"`
	Body  string `json:"body"`
}

// Response is what a server says.
type Response struct {
	Status int
	Header map[string]string
	Body   string
}

// Rejection is an answer that takes nothing, and what the driver must make of it.
type Rejection struct {
	Response
	Outcome    retryproof.Outcome
	Code       retryproof.Code
	Gone       bool
	RetryAfter time.Duration
}

// Provider is what one provider's server and driver are like.
type Provider struct {
	// Open returns a driver that sends to the server, and an address there.
	Open func(t *testing.T, s *httptest.Server) (d Driver, to string)
	// Read reads a request and returns everything that the provider would refuse in it.
	Read func(r *http.Request) (Message, error)
	// Accepted is the answer to a message that was taken.
	Accepted Response
	// Rejections are the others.
	Rejections []Rejection
}

// Server is a provider with one phone.
type Server struct {
	*httptest.Server
	provider Provider

	mu     sync.Mutex
	next   []func(w http.ResponseWriter, r *http.Request) bool
	screen map[string]Message
	alerts int
}

// NewServer starts a provider over HTTP/2, as the real ones are.
func NewServer(t *testing.T, p Provider) *Server {
	s := &Server{provider: p, screen: map[string]Message{}}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m, err := p.Read(r)
		if err != nil {
			t.Errorf("the provider would refuse the request: %v", err)
		}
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
			panic(http.ErrAbortHandler) // taken, and the answer is lost
		}
		p.Accepted.write(w)
	}))
	s.EnableHTTP2 = true
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (a Response) write(w http.ResponseWriter) {
	for name, value := range a.Header { // order: a header has none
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

// Reject gives the next request an answer that takes nothing.
func (s *Server) Reject(a Response) {
	s.script(func(w http.ResponseWriter, _ *http.Request) bool { a.write(w); return false })
}

// DropResponse takes the next message and cuts the connection.
func (s *Server) DropResponse() {
	s.script(func(http.ResponseWriter, *http.Request) bool { return true })
}

// Hang calls arrived with the next request and never answers it.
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

// Want checks how many notifications the phone shows and how often it made a sound.
func (s *Server) Want(t *testing.T, shown, alerts int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.screen) != shown || s.alerts != alerts {
		t.Errorf("got %d notifications and %d alerts, want %d and %d", len(s.screen), s.alerts, shown, alerts)
	}
}

// Screen is what the phone shows.
func (s *Server) Screen() []Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Message
	for _, m := range s.screen { // order: for screens of one
		out = append(out, m)
	}
	return out
}

// Run judges a driver.
func Run(t *testing.T, p Provider) {
	for name, test := range map[string]func(*testing.T, *Server, Driver, push.Notification){ // order: parallel
		"a repeat takes the first one's place":         duplicate,
		"a lost answer is unknown":                     lostResponse,
		"a provider that never answers is unknown":     hangs,
		"a provider that is not there took nothing":    unreachable,
		"every answer means what the provider says":    rejections,
		"a long text is shortened at a character":      longText,
		"a long replace id still names one thing only": longIDs,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := NewServer(t, p)
			d, to := p.Open(t, s.Server)
			test(t, s, d, push.Notification{To: to, ReplaceID: "ins_1:pay_7", Title: "Payment received", Body: "30.00 USD for order 42"})
		})
	}
}

func send(t *testing.T, d Driver, n push.Notification) push.Receipt {
	t.Helper()
	got, err := d.Send(t.Context(), n)
	if err != nil {
		t.Fatalf("got %v, want it taken", err)
	}
	return got
}

func duplicate(t *testing.T, s *Server, d Driver, n push.Notification) {
	got := send(t, d, n)
	if got.MessageID == "" || got.Replaces == "" {
		t.Errorf("got %+v, want the provider's id and what is replaced", got)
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
	if err == nil || retryproof.OutcomeOf(err) != retryproof.Unknown {
		t.Errorf("got %v, want an unknown outcome", err)
	}
	if err != nil && strings.Contains(err.Error(), address) {
		t.Errorf("the error shows the phone's address: %v", err)
	}
}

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

func unreachable(t *testing.T, s *Server, d Driver, n push.Notification) {
	// The server stays: the port of one that is closed may be given to another test's.
	s.Client().Transport.(*http.Transport).DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == s.Listener.Addr().String() {
			address = "127.0.0.1:1"
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	if _, err := d.Send(t.Context(), n); retryproof.OutcomeOf(err) != retryproof.NotDone || errors.Is(err, push.ErrGone) || retryproof.CodeOf(err) != retryproof.CodeUnavailable {
		t.Errorf("got %v, want that nothing was sent, for now", err)
	}
}

func rejections(t *testing.T, s *Server, d Driver, n push.Notification) {
	for _, r := range s.provider.Rejections {
		s.Reject(r.Response)
		_, err := d.Send(t.Context(), n)
		if got := retryproof.OutcomeOf(err); err == nil || got != r.Outcome || retryproof.CodeOf(err) != r.Code || errors.Is(err, push.ErrGone) != r.Gone {
			t.Errorf("%d %s: got %v (%v, %s), want %v, %s, gone %v", r.Status, r.Body, err, got, retryproof.CodeOf(err), r.Outcome, r.Code, r.Gone)
		}
		if e, ok := errors.AsType[*retryproof.Error](err); ok && e.RetryAfter != r.RetryAfter {
			t.Errorf("%d %s: got a wait of %v, want %v", r.Status, r.Body, e.RetryAfter, r.RetryAfter)
		}
	}
	s.Want(t, 0, 0)
	send(t, d, n) // and goes on afterwards
}

func longText(t *testing.T, s *Server, d Driver, n push.Notification) {
	n.Body = strings.Repeat("€ \"\\<\n", 3000)
	send(t, d, n)
	got := s.Screen()[0].Body
	kept, cut := strings.CutSuffix(got, "…")
	if !cut || len(kept) < 500 || !utf8.ValidString(got) || !strings.HasPrefix(n.Body, kept) {
		t.Errorf("got %d bytes, %.30q…, want the beginning of the text and an ellipsis", len(got), got)
	}
}

func longIDs(t *testing.T, s *Server, d Driver, n push.Notification) {
	common := strings.Repeat("x", 200)
	for _, id := range []string{common + "1", common + "2", common + "1"} {
		n.ReplaceID = id
		send(t, d, n)
	}
	s.Want(t, 2, 3)
	for _, id := range []string{"", ""} {
		n.ReplaceID = id
		if got := send(t, d, n); got.Replaces != "" {
			t.Errorf("got %q replaced, want nothing", got.Replaces)
		}
	}
}
