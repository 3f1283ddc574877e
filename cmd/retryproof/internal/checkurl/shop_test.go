package checkurl

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// shop is a correct order API. The servers of the corpus replace its steps.
type shop struct {
	// The steps of a POST, in order.
	handle      func(*call)
	key         func(*call) (key string, ok bool)
	scope       func(*call) string // the identity of the key's row
	fingerprint func(*call) string
	mismatch    func(*call, *entry)
	running     func(*call, *entry)
	replay      func(*call, *entry)
	execute     func(*call, *entry)
	render      func(order) reply

	list      func(*call, []order)
	killDelay time.Duration // how long the restart command takes to act
	restart   func()        // runs after the requests in flight have been aborted

	mu      sync.Mutex // never held during a pause
	orders  []order
	entries map[string]*entry
	carts   int
	down    bool
	alive   context.Context // ends at a restart
	kill    context.CancelFunc
}

type order map[string]any

// entry is the row of an idempotency key.
type entry struct {
	fingerprint string
	created     time.Time
	finished    chan struct{}
	order       order
	reply       reply
}

type reply struct {
	status   int
	body     any // JSON, or a string that is sent as it is
	location string
}

// call is one request to the shop.
type call struct {
	*http.Request
	w     http.ResponseWriter
	alive context.Context
	raw   []byte
	body  map[string]any
	user  string
	key   string
}

func (c *call) send(r reply) {
	if r.location != "" {
		c.w.Header().Set("Location", r.location)
	}

	text, isText := r.body.(string)
	if !isText && r.body != nil {
		c.w.Header().Set("Content-Type", "application/json")
		text = canonical(r.body)
	}

	c.w.Header().Set("Content-Length", fmt.Sprint(len(text)))
	c.w.WriteHeader(r.status)
	_, _ = io.WriteString(c.w, text)
	_ = http.NewResponseController(c.w).Flush()
}

func (c *call) fail(status int, code string) { c.send(failure(status, code)) }

func failure(status int, code string) reply { return reply{status: status, body: order{"error": code}} }

// pause simulates work. A restart ends the handler.
func (c *call) pause(milliseconds int) {
	if sleep(c.alive, time.Duration(milliseconds)*time.Millisecond) != nil {
		panic(http.ErrAbortHandler)
	}
}

func (c *call) disconnected() bool { return c.Context().Err() != nil }

func canonical(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// with returns a copy of the order with members set, or removed if their value is nil.
func (o order) with(changes order) order {
	out := maps.Clone(o)
	maps.Copy(out, changes)
	maps.DeleteFunc(out, func(_ string, v any) bool { return v == nil })
	return out
}

func (o order) url() string { return fmt.Sprint("/orders/", o["id"]) }

func newShop() *shop {
	s := &shop{entries: map[string]*entry{}}
	s.alive, s.kill = context.WithCancel(context.Background())

	s.handle = s.deduplicate
	s.key = func(c *call) (string, bool) {
		keys := c.Header.Values("Idempotency-Key")
		key := strings.Trim(strings.Join(keys, ""), `"`)
		return key, len(keys) == 1 && key != "" && len(key) <= 255
	}
	s.scope = func(c *call) string { return c.user + c.URL.Path + c.key }
	s.fingerprint = func(c *call) string { return canonical(c.body) + c.URL.RawQuery }
	s.mismatch = func(c *call, _ *entry) { c.fail(422, "key-reused") }
	s.running = func(c *call, _ *entry) { c.fail(409, "in-progress") }
	s.replay = func(c *call, e *entry) { c.send(e.reply) }
	s.execute = s.transact
	s.render = func(o order) reply { return reply{status: 201, body: o, location: o.url()} }
	s.list = func(c *call, all []order) {
		c.send(reply{status: 200, body: order{"orders": all[max(len(all)-12, 0):]}})
	}
	s.restart = func() { s.forget(func(e *entry) bool { return !e.done() }) } // they roll back

	return s
}

// users maps tokens to accounts.
var users = map[string]string{"Bearer ann": "ann", "Bearer ann-refreshed": "ann", "Bearer bob": "bob"}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := &call{Request: r, w: w, user: users[r.Header.Get("Authorization")]}
	s.locked(func() { c.alive = s.alive })
	if r.Method == http.MethodGet {
		s.read(c)
		return
	}

	c.raw, _ = io.ReadAll(r.Body)
	if json.Unmarshal(c.raw, &c.body) != nil {
		c.body = formBody(c)
	}
	s.handle(c)
}

func formBody(c *call) map[string]any {
	c.Body = io.NopCloser(strings.NewReader(string(c.raw)))
	_ = c.ParseMultipartForm(1 << 20)
	if int64(len(c.raw)) < c.ContentLength || c.PostForm.Get("quantity") == "" {
		return nil
	}

	body := map[string]any{}
	for name := range c.PostForm {
		body[name] = c.PostForm.Get(name)
	}
	return body
}

var orderURL = regexp.MustCompile(`^/orders/\d+$`)

func (s *shop) read(c *call) {
	all := []order{}
	s.locked(func() { all = append(all, s.orders...) })

	if item := c.URL.Query().Get("item"); item != "" {
		all = slices.DeleteFunc(all, func(o order) bool { return o["item"] != item })
	}

	if cart := c.URL.Query().Get("cart"); cart != "" {
		all = slices.DeleteFunc(all, func(o order) bool { return fmt.Sprint(o["cart"]) != cart })
	}

	switch {
	case c.URL.Path == "/total":
		c.send(reply{status: 200, body: order{"total": len(all)}})
	case orderURL.MatchString(c.URL.Path):
		i := slices.IndexFunc(all, func(o order) bool { return o.url() == c.URL.Path })
		c.send(reply{status: 200, body: all[i]})
	default:
		s.list(c, all)
	}
}

// admit authenticates and validates a request.
func (s *shop) admit(c *call) bool {
	var ok bool
	switch c.key, ok = s.key(c); {
	case c.user == "":
		c.fail(401, "unauthenticated")
	case !ok:
		c.fail(400, "bad-key")
	case !c.valid():
		c.fail(400, "invalid")
	default:
		return true
	}
	return false
}

func (c *call) valid() bool { return c.body != nil && fmt.Sprint(c.body["quantity"]) != "-1" }

func (s *shop) deduplicate(c *call) {
	if s.admit(c) {
		s.dispatch(c)
	}
}

func (s *shop) dispatch(c *call) {
	switch e, claimed := s.claim(c); {
	case claimed:
		s.execute(c, e)
	case e.fingerprint != s.fingerprint(c):
		s.mismatch(c, e)
	case !e.done():
		s.running(c, e)
	default:
		s.replay(c, e)
	}
}

// transact commits the order and its response together, 60 ms into a 100 ms request.
func (s *shop) transact(c *call, e *entry) {
	c.pause(60)
	if s.rolledBack(c) {
		return
	}

	s.commit(c, e)
	c.pause(40)
	c.send(e.reply)
}

// rolledBack fails a request during an outage.
func (s *shop) rolledBack(c *call) bool {
	if !s.isDown() {
		return false
	}

	s.release(c)
	c.fail(500, "database")
	return true
}

func (s *shop) commit(c *call, e *entry) { s.complete(e, s.insert(c)) }

func (s *shop) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *shop) isDown() (down bool) {
	s.locked(func() { down = s.down })
	return down
}

func (s *shop) lookUp(c *call) (e *entry) {
	id := s.scope(c)
	s.locked(func() { e = s.entries[id] })
	return e
}

func (s *shop) newEntry(c *call) *entry {
	return &entry{fingerprint: s.fingerprint(c), created: now(), finished: make(chan struct{})}
}

func (s *shop) claim(c *call) (e *entry, claimed bool) {
	id, fresh := s.scope(c), s.newEntry(c)
	s.locked(func() {
		if e = s.entries[id]; e == nil {
			e, claimed, s.entries[id] = fresh, true, fresh
		}
	})
	return e, claimed
}

func (s *shop) store(c *call, e *entry) {
	id := s.scope(c)
	s.locked(func() { s.entries[id] = e })
}

func (s *shop) release(c *call) {
	id := s.scope(c)
	s.locked(func() { delete(s.entries, id) })
}

func (s *shop) forget(which func(*entry) bool) {
	s.locked(func() { maps.DeleteFunc(s.entries, func(_ string, e *entry) bool { return which(e) }) })
}

func (s *shop) insert(c *call) (o order) {
	s.locked(func() {
		o = order(c.body).with(order{"id": len(s.orders) + 1, "user": c.user, "total": 1250})
		s.orders = append(s.orders, o)
	})
	return o
}

func (s *shop) complete(e *entry, o order) {
	e.order = o
	e.finish(s.render(o))
}

func (e *entry) finish(r reply) {
	e.reply = r
	close(e.finished)
}

func (e *entry) done() bool {
	select {
	case <-e.finished:
		return true
	default:
		return false
	}
}

// waitAndRetry blocks a duplicate until the original has finished, as a row lock does.
func (s *shop) waitAndRetry(c *call, _ *entry) {
	c.pause(10)
	s.dispatch(c)
}

// shell implements the commands of --prepare and the fault flags.
func (s *shop) shell(ctx context.Context, command string, stdout, _ io.Writer) error {
	if command == "cart" {
		s.locked(func() {
			s.carts++
			fmt.Fprintln(stdout, s.carts)
		})
		return sleep(ctx, 200*time.Millisecond)
	}
	if command != "restart" {
		s.locked(func() { s.down = command == "outage" })
		return nil
	}

	_ = sleep(ctx, s.killDelay)
	s.locked(func() {
		s.kill()
		s.alive, s.kill = context.WithCancel(context.Background())
	})
	s.restart()
	return nil
}
