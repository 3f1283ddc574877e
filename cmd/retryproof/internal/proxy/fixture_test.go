package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

// shop is an upstream that does not deduplicate. It stores the key header to support lookups.
type shop struct {
	*httptest.Server

	mu       sync.Mutex
	orders   []shopOrder
	handlers map[string]http.HandlerFunc // by method, replacing the defaults
}

type shopOrder struct {
	ID   int    `json:"id"`
	Item string `json:"item"`
	Key  string `json:"key"`
}

func newShop(t *testing.T) *shop {
	s := &shop{handlers: map[string]http.HandlerFunc{}}
	s.on("POST", s.create)
	s.on("GET", s.list)

	s.Server = httptest.NewServer(s)
	t.Cleanup(s.Close)
	return s
}

func (s *shop) on(method string, handler http.HandlerFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handlers[method] = handler
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	handler := s.handlers[r.Method]
	s.mu.Unlock()
	handler(w, r)
}

func (s *shop) commit(key, item string) shopOrder {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.orders = append(s.orders, shopOrder{ID: len(s.orders) + 1, Item: item, Key: key})
	return s.orders[len(s.orders)-1]
}

func (s *shop) place(r *http.Request) shopOrder {
	item, _ := io.ReadAll(r.Body)
	return s.commit(r.Header.Get("Idempotency-Key"), string(item))
}

func (s *shop) create(w http.ResponseWriter, r *http.Request) {
	o := s.place(r)
	w.WriteHeader(http.StatusCreated)
	_ = json.NewEncoder(w).Encode(o)
}

// createAndCrash places the order and closes the connection without a response.
func (s *shop) createAndCrash(w http.ResponseWriter, r *http.Request) {
	s.place(r)
	crash(w, r)
}

func crash(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// list ignores an empty filter, as many APIs do.
func (s *shop) list(w http.ResponseWriter, r *http.Request) {
	key := r.URL.Query().Get("key")
	found := slices.DeleteFunc(s.all(), func(o shopOrder) bool { return key != "" && o.Key != key })
	_ = json.NewEncoder(w).Encode(map[string]any{"orders": found})
}

func (s *shop) all() []shopOrder {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]shopOrder{}, s.orders...)
}

func (s *shop) wantOrders(t *testing.T, want int) {
	t.Helper()
	if got := s.all(); len(got) != want {
		t.Errorf("got the orders %+v, want %d", got, want)
	}
}

// syncBuffer collects the output of several goroutines.
type syncBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// running is a proxy in this process.
type running struct {
	t          *testing.T
	url, admin string
	log        *syncBuffer
	client     *http.Client
	stop       func()
}

const (
	byAPIKey    = "caller: {api_key: Authorization}\n"
	forLookup   = "anonymous: true, outcomes: [{status: 201, outcome: succeeded}], "
	plainRoute  = "routes: [{match: POST /orders}]\n"
	lookupRoute = "routes: [{match: POST /orders, " + forLookup + "lookup: {path: '/orders?key={key}', select: '$.orders[*]'}}]\n"
	noWait      = "duplicates: {wait: 0s}\nclock_skew: 100ms\n"
)

// start runs a proxy. upstream is its URL and any further settings; rest is the rest of the file.
func start(t *testing.T, upstream, rest string) *running {
	t.Helper()
	if !strings.Contains(upstream, "name:") {
		upstream += ", name: shop"
	}
	for name, value := range map[string]string{"store:": "memory", "admin:": "{listen: '127.0.0.1:0'}"} {
		if !strings.Contains(rest, name) {
			rest += "\n" + name + " " + value
		}
	}

	command := &Command{Config: filepath.Join(t.TempDir(), "proxy.yaml"), Listen: "127.0.0.1:0"}
	clitest.WriteFile(t, command.Config, "upstream: {url: "+upstream+"}\n"+rest)

	p := &running{t: t, log: &syncBuffer{}}
	p.client = &http.Client{
		Transport:     &http.Transport{DisableCompression: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	stdout, in := io.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- command.Run(ctx, cli.Output{Stdout: in, Stderr: p.log})
		_ = in.Close()
	}()

	p.stop = sync.OnceFunc(func() {
		p.client.CloseIdleConnections()
		cancel()
		if err := <-ended; err != nil || t.Failed() {
			t.Errorf("the proxy returned %v and logged:\n%s", err, p.log)
		}
	})
	t.Cleanup(p.stop)

	line, _ := bufio.NewReader(stdout).ReadString('\n')
	ready := regexp.MustCompile(`ready: (\S+) .* admin on (\S+)`).FindStringSubmatch(line)
	if ready == nil {
		t.Fatalf("got the output %q", line)
	}
	p.url, p.admin = ready[1], "http://"+ready[2]
	return p
}

func sharedStore(t *testing.T) string {
	return "store: sqlite:" + filepath.Join(t.TempDir(), "keys.db") + "\n"
}

type reply struct {
	status int
	header http.Header
	body   string
}

func (r reply) String() string { return fmt.Sprint(r.status, " ", r.body) }

func (r reply) replayed() bool { return r.header.Get("Idempotency-Replayed") == "true" }

// do sends a request. headers are alternating names and values; an empty value removes the header.
func (p *running) do(method, url, body string, headers ...string) reply {
	p.t.Helper()
	r, err := http.NewRequestWithContext(p.t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		p.t.Fatal(err)
	}
	for pair := range slices.Chunk(headers, 2) {
		if r.Header.Set(pair[0], pair[1]); pair[1] == "" {
			r.Header.Del(pair[0])
		}
	}
	r.Host = r.Header.Get("Host")

	resp, err := p.client.Do(r)
	if err != nil {
		return reply{body: err.Error()}
	}
	defer func() { _ = resp.Body.Close() }()

	text, _ := io.ReadAll(resp.Body)
	return reply{resp.StatusCode, resp.Header, string(text)}
}

// order posts an order as the caller ann, unless headers replace her credentials.
func (p *running) order(key string, headers ...string) reply {
	p.t.Helper()
	headers = append([]string{"Idempotency-Key", long(key), "Authorization", "ann"}, headers...)
	return p.do("POST", p.url+"/orders", "tea", headers...)
}

// long makes a key acceptable from an unverified caller.
func long(key string) string {
	if key == "" {
		return ""
	}
	return key + "-0123456789abcdef"
}

// retry repeats an order while it returns 503.
func (p *running) retry(key string, headers ...string) (last reply) {
	p.t.Helper()
	eventually(p.t, "a final response", func() bool {
		last = p.order(key, headers...)
		return last.status != http.StatusServiceUnavailable
	})
	return last
}

func (p *running) want(got reply, status int) {
	p.t.Helper()
	if got.status != status {
		p.t.Errorf("got %v, want %d", got, status)
	}
}

// counted reports whether a counter whose series contains text is above zero.
func (p *running) counted(text string) bool {
	series := regexp.MustCompile(`(?m)^[^#\n]*` + regexp.QuoteMeta(text) + `.* [1-9]\d*$`)
	return series.MatchString(p.do("GET", p.admin+"/metrics", "").body)
}

// verify places an order, which verifies the lookup.
func (p *running) verify() {
	p.t.Helper()
	p.retry("first")
	eventually(p.t, "a verified lookup", func() bool { return p.counted(`result="passed"`) })
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	for !done() {
		if clock.System().Sleep(ctx, 100*time.Millisecond) != nil {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func matches(pattern, text string) bool { return regexp.MustCompile(pattern).MatchString(text) }
