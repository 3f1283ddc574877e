package checkurl

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

const checkoutBody = `{"cart":{prepared},"item":"{unique}","quantity":2}`

// mayCheckOut reports whether the request's cart is its user's, and has no order yet.
func (s *shop) mayCheckOut(c *call) (may bool) {
	s.locked(func() {
		may = !slices.ContainsFunc(s.orders, func(o order) bool { return o["cart"] == c.body["cart"] })
	})
	return may && c.user == "ann"
}

// checkout makes each order use up a cart, which the path or the body names.
func checkout(s *shop) {
	s.execute = func(c *call, e *entry) {
		if cart, ok := strings.CutPrefix(c.URL.Path, "/carts/"); ok {
			c.body["cart"] = cart
		}
		if !s.mayCheckOut(c) {
			s.release(c)
			c.send(reply{status: 403, body: order{"error": "no such cart", "cart": c.body["cart"]}})
			return
		}
		s.transact(c, e)
	}
}

func TestPrepare_CorrectCheckoutPasses(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]server{
		"number": {body: checkoutBody, counter: counters[0]},
		"form":   {body: "cart={prepared}&item={unique}&quantity=2", counter: []string{"--count", "/orders?cart={prepared}"}},
		"path":   {path: "/carts/{prepared}", args: []string{"--skip", "other-url"}, counter: counters[2]},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s.change = checkout
			r := s.check(t, append([]string{"--prepare", "cart", "--strict"}, s.counter...)...)
			if r.Outcome != outcomePass || !strings.Contains(r.Baseline, "by id and Location,") {
				t.Errorf("got %s, want a pass with the order's ID detected\n%s", r.Outcome, text(r))
			}
		})
	}
}

func TestPrepare_BuggyCheckoutFails(t *testing.T) {
	t.Parallel()
	for code, bug := range map[string]func(*shop){
		"concurrent": func(s *shop) { // the used cart stops only the copies that come late
			s.running = func(c *call, _ *entry) { s.execute(c, s.newEntry(c)) }
		},
		"same-key": func(s *shop) {
			s.replay = func(c *call, _ *entry) { s.execute(c, s.newEntry(c)) }
		},
		"other-body": func(s *shop) {
			s.fingerprint = func(c *call) string { return fmt.Sprint(c.body["item"], c.body["quantity"]) }
		},
		"other-caller": func(s *shop) { s.scope = func(c *call) string { return c.key } },
	} {
		s := server{body: checkoutBody, change: func(s *shop) {
			checkout(s)
			bug(s)
		}}
		r := s.check(t, "--prepare", "cart", "--count", "/orders?cart={prepared}", "--only", code)
		if !slices.Equal(r.codes(outcomeFail), []string{code}) {
			t.Errorf("got %s, want a failure of %s\n%s", r.Outcome, code, text(r))
		}
	}
}

// cartInHeader is like checkout, for a request that names its cart in the header Cart.
func cartInHeader(s *shop) {
	checkout(s)
	execute := s.execute
	s.execute = func(c *call, e *entry) {
		c.body["cart"] = c.Header.Get("Cart")
		execute(c, e)
	}
}

func TestPrepare_IsVariedInThePathAndInHeaders(t *testing.T) {
	t.Parallel()
	header := []string{"-H", "Cart: {prepared}"}
	withoutID := func(s *shop) {
		s.render = func(order) reply { return reply{status: 201, body: order{"paid": true}} }
	}

	for name, c := range map[string]struct {
		server server
		want   string
	}{
		"path is ignored": {server{path: "/carts/{prepared}", change: func(s *shop) {
			checkout(s)
			s.scope = func(c *call) string { return c.user + c.key }
		}}, outcomeFail},
		"path is fingerprinted": {server{path: "/carts/{prepared}", change: func(s *shop) {
			checkout(s)
			s.scope = func(c *call) string { return c.user + c.key }
			s.fingerprint = func(c *call) string { return canonical(c.body) + c.URL.Path }
		}}, outcomePass},
		"path scopes the key, and only the counter shows it": {server{path: "/carts/{prepared}", change: func(s *shop) {
			checkout(s)
			withoutID(s)
		}}, outcomePass},
		"header is ignored": {server{args: header, change: cartInHeader}, outcomeFail},
		"header is fingerprinted": {server{args: header, change: func(s *shop) {
			cartInHeader(s)
			s.fingerprint = func(c *call) string { return canonical(c.body) + c.Header.Get("Cart") }
		}}, outcomePass},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := c.server.check(t, "--prepare", "cart", "--count", "/orders?cart={prepared}", "--only", "other-body")
			if r.Outcome != c.want {
				t.Errorf("got %s, want %s\n%s", r.Outcome, c.want, text(r))
			}
		})
	}
}

func TestPrepare_IsSuggestedForAUsedCart(t *testing.T) {
	t.Parallel()
	r := server{path: "/carts/7", change: checkout}.check(t)
	if r.Outcome != outcomeInconclusive || !strings.Contains(r.Reason, "--prepare") {
		t.Errorf("got %s: %s", r.Outcome, r.Reason)
	}
}

func TestPrepare_FailureIsInconclusiveAndShowsItsOutput(t *testing.T) {
	t.Parallel()
	for command, want := range map[string]string{
		"echo sold-out; exit 1":     "sold-out",
		"echo sold-out >&2; exit 1": "sold-out",
		"echo sold-out >&2":         "sold-out",
		"echo '{unique}; reboot'":   "; reboot",
		"echo null":                 "null",
		"echo same-cart":            "same-cart",
	} {
		p, err := parse(t, "127.0.0.1:1/carts/{prepared}", "--prepare", command).prober(discard)
		if err != nil {
			t.Fatal(err)
		}
		if r := p.run(t.Context()); r.Outcome != outcomeInconclusive || r.Requests != 0 || !strings.Contains(r.Reason, want) {
			t.Errorf("%s: got %s after %d requests: %s", command, r.Outcome, r.Requests, r.Reason)
		}
	}
}
