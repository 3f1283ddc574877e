package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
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
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// plainShop is a non-idempotent service: every POST creates an order. It stores the key header to
// support lookups.
type plainShop struct {
	mu      sync.Mutex
	orders  []shopOrder
	respond func(w http.ResponseWriter, r *http.Request, o shopOrder) // called after the order is stored
}

type shopOrder struct {
	ID   int    `json:"id"`
	Item string `json:"item"`
	Key  string `json:"key"`
}

func (s *plainShop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		found := []shopOrder{}
		for _, o := range s.all() {
			if key := r.URL.Query().Get("key"); key == "" || key == o.Key {
				found = append(found, o)
			}
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"orders": found})
		return
	}

	// A proxy that is killed can leave a request with headers and no body.
	item, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	s.mu.Lock()
	o := shopOrder{len(s.orders) + 1, string(item), r.Header.Get("Idempotency-Key")}
	s.orders = append(s.orders, o)
	s.mu.Unlock()
	if s.respond != nil {
		s.respond(w, r, o)
		return
	}

	w.WriteHeader(http.StatusCreated)
	_ = json.NewEncoder(w).Encode(o)
}

func (s *plainShop) all() []shopOrder {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.orders)
}

// hangUp closes the connection without a response.
func hangUp(http.ResponseWriter, *http.Request, shopOrder) { panic(http.ErrAbortHandler) }

func shopServer(t *testing.T, s http.Handler) string {
	t.Helper()
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	return server.URL
}

// startProxy runs a proxy in this process and returns its URL and its store URL.
func startProxy(t *testing.T, upstream string, args ...string) (address, store string) {
	t.Helper()
	store = "sqlite:" + filepath.Join(t.TempDir(), "proxy.db")
	stdout, in := io.Pipe()
	stderr := &clitest.Buffer{}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan int, 1)
	go func() {
		ended <- run(ctx, append([]string{
			"proxy", "--listen", "127.0.0.1:0", "--upstream", upstream, "--store", store,
			"--caller", "api-key:Authorization", "--anonymous",
		}, args...), in, stderr)
		_ = in.Close()
	}()

	t.Cleanup(func() {
		cancel()
		if code := <-ended; code != cli.ExitOK {
			t.Errorf("exit code of the proxy: got %d, want 0: %s", code, stderr)
		}
	})

	return readyAt(t, stdout, stderr), store
}

// lookupConfig writes the configuration for a plainShop with a lookup, and returns its path.
func lookupConfig(t *testing.T, upstream, deadline string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "proxy.yaml")
	clitest.WriteFile(t, path, fmt.Sprintf(`
upstream: {name: shop, url: %q, deadline: %s}
duplicates: {wait: 0s}
caller: {api_key: Authorization}
routes:
  - match: POST /orders
    anonymous: true
    outcomes: [{status: 201, outcome: succeeded}]
    lookup: {path: "/orders?key={key}", select: "$.orders[0]"}
`, upstream, deadline))
	return path
}

func readyAt(t *testing.T, stdout io.Reader, stderr fmt.Stringer) string {
	t.Helper()
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	_, after, _ := strings.Cut(line, "ready: ")
	address, _, ok := strings.Cut(after, " ")
	if !ok {
		t.Fatalf("ready line: got %q; %s", line, stderr)
	}
	return address
}

// order posts an order and returns the response's status, body and headers.
func order(t *testing.T, address, key, item string, header ...string) (int, string, http.Header) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, address+"/orders",
		strings.NewReader(item))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer default")
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}

	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}

	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, err.Error(), nil
	}
	defer func() { _ = resp.Body.Close() }()

	body, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(body), resp.Header
}

func TestProxy_DeduplicatesRetries(t *testing.T) {
	t.Parallel()
	s := &plainShop{}
	proxy, _ := startProxy(t, shopServer(t, s), "--route", "POST /orders")
	status, first, _ := order(t, proxy, "key-1-0123456789ab", "tea")
	again, repeat, header := order(t, proxy, "key-1-0123456789ab", "tea")
	if status != 201 || again != 201 || first != repeat || header.Get("Idempotency-Replayed") != "true" {
		t.Errorf("got %d %q, then %d %q %v", status, first, again, repeat, header)
	}

	for _, c := range []struct {
		what, key, item string
		header          []string
		want            int
		orders          int
	}{
		{"another body", "key-1-0123456789ab", "coffee", nil, 422, 1},
		{"no key", "", "tea", nil, 400, 1},
		{"another caller", "key-1-0123456789ab", "tea", []string{"Authorization", "Bearer ann"}, 422, 1},
		{"another key", "key-2-0123456789ab", "tea", nil, 201, 2},
	} {
		if got, body, _ := order(t, proxy, c.key, c.item, c.header...); got != c.want ||
			len(s.all()) != c.orders {
			t.Errorf("%s: got %d and %d orders, want %d and %d: %s",
				c.what, got, len(s.all()), c.want, c.orders, body)
		}
	}

	if key := s.all()[0].Key; len(key) != 26 {
		t.Errorf("the service's key: got %q, want a derived one", key)
	}
}

func TestProxy_ManualResolution(t *testing.T) {
	t.Parallel()
	s := &plainShop{respond: hangUp}
	proxy, store := startProxy(t, shopServer(t, s), "--route", "POST /orders")
	order(t, proxy, "key-1-0123456789ab", "tea")

	code, list := -1, ""
	for code != cli.ExitOK { // the proxy registers its name in the background
		code, list, _ = runHere(t, "admin", "--store", store, "find", s.all()[0].Key)
	}
	id := regexp.MustCompile(`op_\w{24}`).FindString(list)
	if _, list, _ = runHere(t, "admin", "--store", store, "unknown"); id == "" || !strings.Contains(list, id) {
		t.Fatalf("the list lacks %q:\n%s", id, list)
	}

	if code, out, errs := runHere(t, "admin", "--store", store, "resolve", id, "--state", "SUCCEEDED",
		"--reply", `{"status": 201, "body": "order 1"}`, "--by", "ann", "--reason", "order 1 is there"); code != 0 {
		t.Fatalf("resolution: got %d, %s%s", code, out, errs)
	}

	if status, body, _ := order(t, proxy, "key-1-0123456789ab", "tea"); status != 201 || body != "order 1" || len(s.all()) != 1 {
		t.Errorf("after the resolution: got %d %s and %d orders", status, body, len(s.all()))
	}
}

func TestProxy_ErasesUserByID(t *testing.T) {
	t.Parallel()
	s := &plainShop{}
	proxy, store := startProxy(t, shopServer(t, s), "--route", "POST /orders", "--caller", "header:X-User", "--anonymous=false")
	_, first, _ := order(t, proxy, "key-1-0123456789ab", "tea", "X-User", "ann")

	for code := -1; code != cli.ExitOK; { // the proxy registers its name in the background
		code, _, _ = runHere(t, "admin", "--store", store, "status")
	}
	if code, out, errs := runHere(t, "admin", "--store", store, "erase", "ann", "--by", "olga", "--reason", "request 88"); code != 0 {
		t.Fatalf("erasure: got %d, %s%s", code, out, errs)
	}

	if _, body, _ := order(t, proxy, "key-1-0123456789ab", "tea", "X-User", "ann"); body == first || len(s.all()) != 1 {
		t.Errorf("after the erasure: got %s and %d orders", body, len(s.all()))
	}
}

func TestProxy_UnprotectedRoutesStream(t *testing.T) {
	t.Parallel()
	upstream := http.NewServeMux()
	first := make(chan bool)
	upstream.HandleFunc("POST /upload", func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprintln(w, n)
		_ = http.NewResponseController(w).Flush()
		<-first // wait until the client has read the first line
		fmt.Fprintln(w, "end")
	})

	upstream.HandleFunc("GET /socket", func(w http.ResponseWriter, _ *http.Request) {
		conn, both, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		line, _ := both.ReadString('\n')
		fmt.Fprint(conn, line)
	})

	proxy, _ := startProxy(t, shopServer(t, upstream), "--route", "POST /orders")
	r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, proxy+"/upload",
		bytes.NewReader(make([]byte, 3<<20)))

	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		close(first)
		t.Fatal(err)
	}

	lines := bufio.NewScanner(resp.Body)
	lines.Scan()
	close(first)
	if got := lines.Text(); got != "3145728" || !lines.Scan() || lines.Text() != "end" {
		t.Errorf("upload: got %q, then %q", got, lines.Text())
	}

	_ = resp.Body.Close()
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", strings.TrimPrefix(proxy, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()

	fmt.Fprint(conn, "GET /socket HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	_ = conn.SetReadDeadline(clock.System().Now().Add(10 * time.Second))
	echo := bufio.NewScanner(conn)
	for echo.Scan() && echo.Text() != "" { // the header
	}

	fmt.Fprintln(conn, "hello")
	echo.Scan()
	if got := echo.Text(); got != "hello" {
		t.Errorf("socket: got %q", got)
	}
}

// Two instances share one store and are killed at random while the upstream drops responses.
func TestProxy_KilledInstancesCreateEachOrderOnce(t *testing.T) {
	t.Parallel()
	killProxies(t, "sqlite:"+filepath.Join(t.TempDir(), "proxy.db"))
}

func TestProxy_KilledInstancesCreateEachOrderOnceOnPostgres(t *testing.T) {
	t.Parallel()
	killProxies(t, testservice.FreshPostgres(t))
}

// onWrite is an io.Writer that calls itself on every write.
type onWrite func()

func (f onWrite) Write(b []byte) (int, error) {
	f()
	return len(b), nil
}

func killProxies(t *testing.T, store string) {
	t.Helper()
	s := &plainShop{}
	s.respond = func(w http.ResponseWriter, r *http.Request, o shopOrder) {
		if rand.N(5) == 0 {
			hangUp(w, r, o)
		}
		w.WriteHeader(http.StatusCreated)
	}

	upstream := shopServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = clock.System().Sleep(context.WithoutCancel(r.Context()), rand.N(50*time.Millisecond)) // keeps working after a disconnect
		s.ServeHTTP(w, r)
	}))

	config := lookupConfig(t, upstream, "500ms")
	ctx, stop := context.WithCancel(t.Context())
	instances := []string{clitest.FreeAddress(t), clitest.FreeAddress(t)}
	var kills sync.WaitGroup
	killed := make([]int, len(instances))
	for i, listen := range instances {
		kills.Go(func() {
			for ctx.Err() == nil {
				process, cancel := context.WithCancel(ctx)
				c := exec.CommandContext(process, os.Args[0], "proxy", "--listen", listen,
					"--config", config, "--store", store)

				c.Env = append(os.Environ(), asCommand+"=1")
				var errs bytes.Buffer
				c.Stderr = &errs
				c.Stdout = onWrite(func() { time.AfterFunc(300*time.Millisecond+rand.N(700*time.Millisecond), cancel) }) // timed from the ready line
				if _ = c.Run(); process.Err() == nil {
					t.Errorf("proxy exited unexpectedly: %s", errs.String())
					cancel()
					stop()
					return
				}

				cancel()
				killed[i]++
			}
		})
	}

	// Reruns need a lookup that some success has verified, even if every buyer's first order is lost.
	kills.Go(func() {
		for n := 0; clock.System().Sleep(ctx, 500*time.Millisecond) == nil; n++ {
			order(t, "http://"+instances[0], fmt.Sprint("another-request-", n), "")
		}
	})

	var buyers sync.WaitGroup
	const each = 5
	for buyer := range 8 {
		buyers.Go(func() {
			for n := range each {
				item := fmt.Sprintf("%d-%d", buyer, n)
				for status := 0; status != 200 && status != 201 && ctx.Err() == nil; {
					status, _, _ = order(t, "http://"+instances[rand.N(len(instances))], "the-key-of-order-"+item, item)
					_ = clock.System().Sleep(ctx, rand.N(20*time.Millisecond))
				}
			}
		})
	}

	buyers.Wait()
	stop()
	kills.Wait()
	made := map[string]int{}
	for _, o := range s.all() {
		made[o.Item]++
	}

	delete(made, "")
	for item, n := range made {
		if n != 1 {
			t.Errorf("order %s: made %d times", item, n)
		}
	}

	if got, want := len(made), 8*each; got != want {
		t.Errorf("orders: got %d, want %d", got, want)
	}

	t.Logf("kills: %v", killed)
}

func TestProxy_KilledInstancesCreateEachOrderOnceOnMySQL(t *testing.T) {
	t.Parallel()
	killProxies(t, testservice.FreshMySQL(t))
}
