package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/clitest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const (
	byForwardAuth = "caller: {forward_auth: {url: /me, select: $.id}}\n"
	createdRoute  = "routes: [{match: POST /orders, lookup: {path: '/orders?key={key}', select: '$.orders[0]', status: 201}}]\n"
)

// newSessionShop returns a shop that redirects every session but ann's to its login page.
func newSessionShop(t *testing.T) *shop {
	s := newShop(t)
	signedIn := func(next http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Header.Get("Cookie") != "sessionid=ann":
				http.Redirect(w, r, "/login?next="+r.URL.Path, http.StatusFound)
			case r.URL.Path == "/me":
				fmt.Fprint(w, `{"id": "ann"}`)
			default:
				next(w, r)
			}
		}
	}
	s.on("GET", signedIn(s.list))
	s.on("POST", signedIn(s.create))
	return s
}

// countingDB counts its updates.
type countingDB struct {
	store.DB
	updates atomic.Int64
}

func (db *countingDB) Update(ctx context.Context, op store.Op) error {
	db.updates.Add(1)
	return db.DB.Update(ctx, op)
}

// withoutTasks returns a proxy in which only requests write to the database.
func withoutTasks(t *testing.T, s *shop, settings string) (*Proxy, *countingDB) {
	upstream := "upstream: {name: shop, url: '" + s.URL + "'}\n"
	config, err := ParseConfig("p.yaml", []byte(upstream+settings))
	if err != nil {
		t.Fatal(err)
	}

	db := &countingDB{DB: memory.New()}
	p, err := New(config, db, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p, db
}

func wantStatus(t *testing.T, p *Proxy, session, key, body string, want int) {
	t.Helper()
	r := httptest.NewRequest("POST", "/orders", strings.NewReader(body))
	r.Header.Set("Cookie", "sessionid="+session)
	r.Header.Set("Idempotency-Key", long(key))
	r.Header.Set("Content-Type", "application/json")

	w := httptest.NewRecorder()
	p.ServeHTTP(w, r)
	if w.Code != want {
		t.Fatalf("session %s, key %q: got %d %s, want %d", session, key, w.Code, w.Body, want)
	}
}

func TestStrangers_BadInputWritesNothing(t *testing.T) {
	t.Parallel()
	p, db := withoutTasks(t, newSessionShop(t), byForwardAuth+createdRoute)

	for i := range 1000 {
		wantStatus(t, p, fmt.Sprint("invented", i), fmt.Sprint(i), "{}", 401)
	}
	wantStatus(t, p, "ann", "", "{}", 400)
	wantStatus(t, p, "ann", strings.Repeat("k", 1000), "{}", 400)
	wantStatus(t, p, "ann", "k", "{", 400)
	wantStatus(t, p, "ann", "k", strings.Repeat("[", 100_000)+strings.Repeat("]", 100_000), 400)
	wantStatus(t, p, "ann", "k", strings.Repeat("1", 1<<20+1), 413)
	if got := db.updates.Load(); got != 0 {
		t.Errorf("got %d updates, want none", got)
	}

	wantStatus(t, p, "ann", "k", "{}", 201)
	if db.updates.Load() == 0 {
		t.Error("the updates of a valid request were not counted")
	}
}

// Without a lookup, the upstream's rejection frees the key.
func TestStrangers_UnverifiedCookieLeavesNoRecord(t *testing.T) {
	t.Parallel()
	p, _ := withoutTasks(t, newSessionShop(t), "caller: {cookie: sessionid}\n"+plainRoute)

	wantStatus(t, p, "ann", "k", "{}", 201)
	for i := range 20 {
		wantStatus(t, p, fmt.Sprint("invented", i), fmt.Sprint(i), "{}", 302)
	}

	records := 0
	err := admin.New(p.client).EachOperation(t.Context(), func(admin.Request) bool {
		records++
		return true
	})
	if err != nil || records != 1 {
		t.Errorf("got %d records and %v, want only ann's", records, err)
	}
}

func TestLookup_SuccessWithoutRecordDoesNotDisableIt(t *testing.T) {
	t.Parallel()
	s := newSessionShop(t)
	p := start(t, s.URL+", deadline: 2s", byForwardAuth+createdRoute)

	s.on("POST", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "your cart is empty") })
	p.want(p.retry("empty", "Cookie", "sessionid=ann"), 200)

	s.on("POST", s.create)
	p.want(p.retry("order", "Cookie", "sessionid=ann"), 201)
	eventually(t, "a check", func() bool { return p.counted(metricLookupChecks) })
	if !p.counted(`result="passed"`) || p.counted(`checks_total{result="failed"`) {
		t.Error("the lookup is not verified")
	}
}

// The budget has room for 500 requests, so only their bytes can exceed it.
func TestStrangers_BufferedUploadsAreBounded(t *testing.T) {
	t.Parallel()
	for name, route := range map[string]string{
		"unverified caller": plainRoute,
		"method override":   "routes: [{match: PATCH /orders}]\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := start(t, newShop(t).URL, byAPIKey+route+"limits: {client_stall: 1h}")
			unfinished := "POST /orders HTTP/1.1\r\nHost: x\r\nAuthorization: invented\r\n" +
				"Idempotency-Key: " + long("k") + "\r\nContent-Length: 1000001\r\n\r\n" + strings.Repeat("x", 1e6)

			var closed atomic.Int64
			for range 40 {
				conn, err := net.Dial("tcp", strings.TrimPrefix(p.url, "http://"))
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = conn.Close() })

				fmt.Fprint(conn, unfinished)
				go func() {
					_, _ = conn.Read(make([]byte, 1))
					closed.Add(1)
				}()
			}

			eventually(t, "at most 30 uploads", func() bool { return closed.Load() >= 10 })
			p.want(p.retry("k1"), 201)
		})
	}
}

func TestConsole_ViewerOnlyReadsAndIsLogged(t *testing.T) {
	t.Parallel()
	viewers := t.TempDir() + "/viewers.json"
	clitest.WriteFile(t, viewers, `{"token-of-vera-001": "vera"}`)
	p := start(t, newShop(t).URL, byAPIKey+plainRoute+"log: {access: true}\n"+
		"admin: {listen: '127.0.0.1:0', viewers_file: "+viewers+"}")
	p.want(p.retry("private"), 201)

	withPassword := strings.Replace(p.admin, "//", "//:token-of-vera-001@", 1)
	p.want(p.do("GET", withPassword+"/admin/search.json?key="+long("private"), ""), 200)
	p.want(p.do("POST", withPassword+"/admin/actions.json", "{}"), 403)
	p.want(p.do("POST", p.admin+"/admin/actions.json", "{}", "Authorization", "Bearer token-of-vera-001"), 403)
	p.stop()

	log := p.log.String()
	if !matches(`path=/admin/actions.json status=403 .*operator=vera`, log) || matches(`private|token-of`, log) {
		t.Errorf("want the viewer's requests, and no key or token, in the log:\n%s", log)
	}
}

func TestStrangers_CannotMakeALongLogLine(t *testing.T) {
	t.Parallel()
	p := start(t, "http://127.0.0.1:1", byAPIKey+plainRoute+"log: {access: true, level: debug}")
	huge := strings.Repeat("X", 6000)
	p.want(p.do(huge, p.url+"/"+huge, "", "Idempotency-Key", "k"), 502)
	p.stop()

	for line := range strings.Lines(p.log.String()) {
		if len(line) > 4096 {
			t.Errorf("got a line of %d bytes", len(line))
		}
	}
}
