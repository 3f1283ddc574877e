package proxy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/clitest"
)

func deadlineOf(r *http.Request) time.Time {
	ms, _ := strconv.ParseInt(r.Header.Get("Idempotency-Deadline"), 10, 64)
	return time.UnixMilli(ms)
}

// A timeout middleware responds while the handler keeps working.
func TestRecovery_ResponseIsNoProofThatWorkStopped(t *testing.T) {
	t.Parallel()
	for _, status := range []int{408, 500, 502, 503, 504} {
		t.Run(strconv.Itoa(status), func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			p := start(t, s.URL+", deadline: 1h", byAPIKey+lookupRoute+noWait)
			p.verify()

			keys := make(chan string, 10)
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				keys <- r.Header.Get("Idempotency-Key")
				w.WriteHeader(status)
			})
			eventually(t, "a retry that is held back", func() bool {
				if got := p.order("k1"); got.status < 500 {
					t.Fatalf("while the outcome is unknown: got %v", got)
				}
				return len(keys) > 1 || p.counted(`result="before_deadline"`)
			})

			s.commit(<-keys, "tea")
			if got := p.retry("k1"); got.status != 200 || !strings.Contains(got.body, `"id":2`) || len(keys) > 0 {
				t.Errorf("got %v after %d reruns, want order 2 and none", got, len(keys))
			}
		})
	}
}

// The deadline of a rerun counts too, and so does one that another instance started.
func TestRecovery_EachRerunWaitsForThePreviousDeadline(t *testing.T) {
	t.Parallel()
	for name, route := range map[string]string{
		"lookup": lookupRoute,
		"rerun":  "routes: [{match: POST /orders, rerun: true}]\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, config := newShop(t), byAPIKey+route+noWait+sharedStore(t)
			upstream := s.URL + ", deadline: 1s"
			instances := []*running{start(t, upstream, config), start(t, upstream, config)}
			if route == lookupRoute {
				instances[0].verify()
			}

			var mu sync.Mutex
			var sent int
			var busyUntil time.Time
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				mu.Lock()
				defer mu.Unlock()

				if early := time.Until(busyUntil); early > 0 {
					t.Errorf("request %d arrived %v before the previous deadline", sent+1, early)
				}
				busyUntil = deadlineOf(r)
				if sent++; sent < 3 {
					crash(w, r)
				}
				s.create(w, r)
			})

			turn := 0
			eventually(t, "the order", func() bool {
				turn++
				return instances[turn%2].order("k1").status/100 == 2
			})
		})
	}
}

func TestRecovery_OverdueUpstreamDelaysTheRerun(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	p := start(t, s.URL+", deadline: 2s", byAPIKey+"routes: [{match: POST /orders, rerun: true}]\n"+noWait)

	s.on("POST", func(_ http.ResponseWriter, r *http.Request) {
		s.place(r)
		<-r.Context().Done()
	})
	eventually(t, "a timeout", func() bool { return p.order("k1").status == 503 && p.counted(`result="overdue"`) })

	for began := time.Now(); time.Since(began) < 300*time.Millisecond; { // past the clock skew
		p.want(p.order("k1"), 503)
	}
	s.wantOrders(t, 1)
}

func TestRecovery_LookupResolvesTheFirstRequest(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", s.createAndCrash)

	var paths sync.Map
	s.on("GET", func(w http.ResponseWriter, r *http.Request) {
		paths.Store(r.Host+r.URL.EscapedPath()+" "+r.Header.Get("Authorization"), true)
		s.list(w, r)
	})
	p := start(t, s.URL, byAPIKey+`
routes:
  - match: POST /carts/{id}/pay
    anonymous: true
    lookup:
      path: /carts/{id}/orders?key={key}
      select: $.orders[0]
      status: 201`)

	for range 2 {
		got := p.do("POST", p.url+"/carts/a%2Fb/pay", "tea", "Idempotency-Key", long("k1"), "Authorization", "ann", "Host", "shop.example")
		if got.status != 201 || !strings.HasPrefix(got.body, `{"id":1,`) {
			t.Errorf("got %v, want order 1", got)
		}
	}
	if _, ok := paths.Load("shop.example/carts/a%2Fb/orders ann"); !ok {
		t.Error("the lookup lacks the request's host, wildcard or credentials")
	}
	s.wantOrders(t, 1)
}

func TestRecovery_BrokenLookupIsNeverEvidence(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it waits for six deadlines in real time; set -short=false")
	}

	for name, c := range map[string]struct {
		lookup string
		get    func(*shop) http.HandlerFunc
		result string
	}{
		"filter is ignored": {lookup: "{path: '/orders?ref={key}', select: '$.orders[0]'}", result: "failed"},
		"no select":         {lookup: "{path: '/orders?key={key}'}", result: "failed"},
		"wrong element":     {lookup: "{path: '/orders?key={key}', select: '$.orders[1]'}", result: "failed"},
		"wrong member":      {lookup: "{path: '/orders?key={key}', select: '$.items[0]'}", result: "error"},
		"wrong path": {
			lookup: "{path: '/order/{key}'}",
			get:    func(*shop) http.HandlerFunc { return http.NotFound },
			result: "failed",
		},
		"prefix is compared": {
			lookup: "{path: '/orders?key={key}'}",
			get: func(s *shop) http.HandlerFunc {
				return func(w http.ResponseWriter, r *http.Request) {
					if !strings.HasPrefix(r.FormValue("key"), s.all()[0].Key[:8]) {
						w.WriteHeader(http.StatusNotFound)
					}
					fmt.Fprint(w, `{"id":1}`)
				}
			},
			result: "failed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			if c.get != nil {
				s.on("GET", c.get(s))
			}
			p := start(t, s.URL+", deadline: 2s", byAPIKey+noWait+"routes: [{match: POST /orders, "+forLookup+"lookup: "+c.lookup+"}]")
			p.want(p.retry("first"), 201)

			deadline := make(chan time.Time, 10)
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				deadline <- deadlineOf(r)
				s.createAndCrash(w, r)
			})
			eventually(t, "the request", func() bool { return p.order("k1").status != 503 || len(deadline) > 0 })

			late := (<-deadline).Add(500 * time.Millisecond)
			eventually(t, "the deadline", func() bool {
				passed := time.Now().After(late)
				p.want(p.order("k1"), 503)
				return passed && p.counted(`checks_total{result="`+c.result+`"`)
			})
			s.wantOrders(t, 2)
		})
	}
}

// A router without backends returns 404, where the verified lookup returned an empty list.
func TestRecovery_UnfamiliarAbsenceIsNotEvidence(t *testing.T) {
	t.Parallel()
	for name, get := range map[string]http.HandlerFunc{
		"404": http.NotFound,
		"error": func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"orders": [], "error": "timeout"}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			p := start(t, s.URL+", deadline: 2s", byAPIKey+lookupRoute+noWait)
			p.verify()

			s.on("GET", get)
			s.on("POST", s.createAndCrash)
			eventually(t, "a retry that is held back", func() bool {
				p.want(p.order("k1"), 503)
				return len(s.all()) > 2 || p.counted(`result="lookup_unverified"`)
			})

			s.on("GET", s.list)
			p.want(p.retry("k1"), 200)
			s.wantOrders(t, 2)
		})
	}
}

func TestRecovery_LookupErrorIsNotARecord(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", crash)

	var lookups atomic.Int64
	s.on("GET", func(w http.ResponseWriter, r *http.Request) {
		if lookups.Add(1) > 1 {
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(w, `{"error": "timeout"}`)
	})

	p := start(t, s.URL, byAPIKey+noWait+"routes: [{match: POST /orders, "+forLookup+"lookup: {path: '/orders/{key}'}}]")
	eventually(t, "the lookups", func() bool {
		p.want(p.order("k1"), 503)
		return lookups.Load() > 1
	})
}

func TestRecovery_VerificationSurvivesRestartButNotFailure(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	upstream, config := s.URL+", deadline: 2s", byAPIKey+lookupRoute+noWait+sharedStore(t)
	lose := func(p *running, key string) {
		var arrived atomic.Bool
		s.on("POST", func(w http.ResponseWriter, r *http.Request) {
			arrived.Store(true)
			crash(w, r)
		})
		eventually(t, "the request", func() bool { return p.order(key).status != 503 || arrived.Load() })
		s.on("POST", s.create)
	}

	before := start(t, upstream, config)
	before.verify()
	lose(before, "k1")
	before.stop()

	// A deployment of the upstream stops storing the key, which the rerun's own success reveals.
	after := start(t, upstream, config)
	s.on("GET", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"orders":[]}`) })
	after.want(after.retry("k1"), 201)
	eventually(t, "a failed check", func() bool { return after.counted(`checks_total{result="failed"`) })

	lose(after, "k2")
	eventually(t, "a retry that is held back", func() bool {
		return after.order("k2").status != 503 || after.counted(`result="lookup_unverified"`)
	})
	s.wantOrders(t, 2)
}

func TestRecovery_BackgroundLookupUsesItsOwnCredentials(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.on("POST", s.createAndCrash)
	s.on("GET", func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Service") != "proxy" || r.Header.Get("Authorization") != "" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		s.list(w, r)
	})
	p := start(t, s.URL, byAPIKey+noWait+
		"routes: [{match: POST /orders, "+forLookup+"lookup: {path: '/orders?key={key}', select: '$.orders[0]', headers: {X-Service: proxy}}}]")

	p.want(p.order("k1"), 503)
	eventually(t, "recovery", func() bool { return p.counted(`"recovered"`) })
	if got := p.order("k1"); got.status != 200 || !got.replayed() {
		t.Errorf("got %v, want a replay", got)
	}
}

func TestRecovery_OperatorResolvesInTheConsole(t *testing.T) {
	t.Parallel()
	s, operators := newShop(t), t.TempDir()+"/operators.json"
	s.on("POST", s.createAndCrash)
	clitest.WriteFile(t, operators, `{"token-of-olga-001": "olga"}`)
	p := start(t, s.URL, byAPIKey+plainRoute+"admin: {listen: '127.0.0.1:0', operators_file: "+operators+"}")

	p.want(p.order("k1"), 503)
	p.want(p.order("k1"), 503)
	p.want(p.do("GET", p.admin+"/admin/work.json", ""), 401)

	found := p.do("GET", p.admin+"/admin/search.json?key="+s.all()[0].Key, "", "Authorization", "Bearer token-of-olga-001")
	id := regexp.MustCompile(`op_\w{24}`).FindString(found.body)
	resolve := `{"kind": "resolve", "targets": ["` + id + `"], "outcome": "SUCCEEDED", "reason": "order 1 exists",
		"reply": {"status": 201, "body": "order 1"}}`
	result := p.do("POST", p.admin+"/admin/actions.json", resolve,
		"Authorization", "Bearer token-of-olga-001", "Content-Type", "application/json")

	if got := p.order("k1"); got.status != 201 || got.body != "order 1" {
		t.Errorf("got %v after the resolution returned %v", got, result)
	}
	s.wantOrders(t, 1)
}

func TestSend_UnsentRequestReleasesItsKey(t *testing.T) {
	t.Parallel()
	s, config := newShop(t), byAPIKey+plainRoute+sharedStore(t)
	untrusted := httptest.NewTLSServer(s)
	t.Cleanup(untrusted.Close)

	for _, upstream := range []string{"http://127.0.0.1:1", untrusted.URL} {
		p := start(t, upstream, config)
		if got := p.order("k1"); got.status != 503 || !strings.Contains(got.body, `"code":"unavailable"`) {
			t.Errorf("%s: got %v, want unavailable", upstream, got)
		}
	}

	ca := t.TempDir() + "/ca.pem"
	clitest.WritePEM(t, ca, "CERTIFICATE", untrusted.Certificate().Raw)
	p := start(t, untrusted.URL+", ca_file: "+ca, config)
	p.want(p.retry("k1"), 201)
}

// The upstream may close an idle connection at any moment, and http.Transport would then either
// report a lost response or send the request again.
func TestSend_NeverReusesAConnection(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	var used sync.Map
	once := func(next http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if _, again := used.LoadOrStore(r.RemoteAddr, true); again {
				crash(w, r)
			}
			next(w, r)
		}
	}
	s.on("POST", once(s.create))
	s.on("GET", once(s.list))

	p := start(t, s.URL, byAPIKey+plainRoute)
	for i := range 3 {
		p.want(p.do("GET", p.url+"/orders", ""), 200)
		p.want(p.order(fmt.Sprint("k", i)), 201)
	}
}

func TestDuplicate_WaitsAndThenGetsARetryableStatus(t *testing.T) {
	t.Parallel()
	for settings, status := range map[string]int{"{wait: 0s}": 503, "{wait: 1s, status: 409}": 409, "{wait: 30s}": 201} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			s, entered, release := newShop(t), make(chan bool), make(chan bool)
			s.on("POST", func(w http.ResponseWriter, r *http.Request) {
				entered <- r.Header.Get("Prefer") == ""
				<-release
				s.create(w, r)
			})
			p := start(t, s.URL+", deadline: 1h", byAPIKey+plainRoute+"duplicates: "+settings)

			var requests sync.WaitGroup
			requests.Go(func() { p.want(p.retry("k1"), 201) })
			if !<-entered {
				t.Error("the upstream received a Prefer header that the client did not send")
			}

			var got reply
			requests.Go(func() { got = p.order("k1") })
			eventually(t, "the duplicate", func() bool {
				return status == 201 && p.counted(`"in_progress"`) || p.counted(fmt.Sprintf(`status_code="%d"`, status))
			})
			close(release)
			requests.Wait()

			problem := fmt.Sprintf(`"status":%d,.*"code":"in-progress"`, status)
			if p.want(got, status); status != 201 && !matches(problem, got.body) || got.header.Get("Preference-Applied") != "" {
				t.Errorf("got %v with %v", got, got.header)
			}
			s.wantOrders(t, 1)
		})
	}
}

// The 409 of a resent request may mean that the first one has succeeded.
func TestRecovery_FailureOfRerunNeedsEvidence(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		route string
		want  int
	}{
		"lookup": {lookupRoute, 409},
		"rule":   {"routes: [{match: POST /orders, rerun: true, outcomes: [{status: 409, outcome: failed}]}]\n", 409},
		"none":   {"routes: [{match: POST /orders, rerun: true}]\n", 503},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShop(t)
			p := start(t, s.URL+", deadline: 1s", byAPIKey+c.route+noWait)
			if c.route == lookupRoute {
				p.verify()
			}

			var sent atomic.Int64
			s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
				if sent.Add(1) == 1 {
					w.WriteHeader(http.StatusInternalServerError)
					return
				}
				w.WriteHeader(http.StatusConflict)
			})

			var last reply
			eventually(t, "a rerun", func() bool {
				last = p.order("k1")
				return sent.Load() > 1
			})
			p.want(last, c.want)
			p.want(p.order("k1"), c.want)
		})
	}
}

// The upstream commits the order and then responds with 500, so the proxy holds the retry back.
func TestRecovery_UnsentRetryIsNotShownAsARejection(t *testing.T) {
	t.Parallel()
	s, operators := newShop(t), t.TempDir()+"/operators.json"
	s.on("POST", func(w http.ResponseWriter, r *http.Request) {
		s.place(r)
		w.WriteHeader(http.StatusInternalServerError)
	})
	clitest.WriteFile(t, operators, `{"token-of-olga-001": "olga"}`)
	console := "admin: {listen: '127.0.0.1:0', operators_file: " + operators + "}"
	p := start(t, s.URL+", deadline: 1h", byAPIKey+plainRoute+console)

	p.order("k1")
	p.want(p.order("k1"), 503)
	s.wantOrders(t, 1)

	asOlga := []string{"Authorization", "Bearer token-of-olga-001"}
	found := p.do("GET", p.admin+"/admin/search.json?key="+s.all()[0].Key, "", asOlga...)
	id := regexp.MustCompile(`op_\w{24}`).FindString(found.body)
	page := p.do("GET", p.admin+"/admin/request.json?id="+id, "", asOlga...)
	p.want(page, 200)
	if matches(`did not accept|rejected the request`, page.body) {
		t.Errorf("the console claims that the upstream rejected an order that it has committed: %s", page.body)
	}
}
