package checkurl

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
)

func ignore(fields string) []string { return []string{"--ignore-field", fields} }

// correctServers follow different conventions. They get no flag that describes a convention,
// unless only the name of a field could reveal it.
var correctServers = []server{
	{name: "follows the IETF draft", args: []string{"--lifetime", "2m"}},
	{name: "has no counter", counter: []string{}},
	{name: "blocks duplicates", change: func(s *shop) { s.running = s.waitAndRetry }},
	{name: "returns 423 while running", change: whileRunning(failure(423, "locked"))},
	{name: "returns 503 while running", change: whileRunning(failure(503, "busy"))},
	{name: "returns 202 while running", change: whileRunning(reply{status: 202, body: order{"id": "job"}})},
	{name: "returns 409 for a mismatch", change: func(s *shop) {
		s.mismatch = func(c *call, _ *entry) { c.fail(409, "key-reused") }
	}},
	{name: "redirects a retry", change: replayAs(func(e *entry) reply {
		return reply{status: 303, location: e.order.url()}
	})},
	{name: "replays the current state with 200", args: ignore("status,created"), change: func(s *shop) {
		s.render = func(o order) reply {
			return reply{status: 201, body: o.with(order{"status": "pending", "created": true})}
		}
		s.replay = func(c *call, e *entry) {
			current := e.order.with(order{"status": "paid", "created": false, "paid_at": now()})
			c.send(reply{status: 200, body: current})
		}
	}},
	{name: "wraps each response in an envelope", args: ignore("meta"), change: func(s *shop) {
		s.render = func(o order) reply {
			meta := order{"requestId": uuid.NewString(), "timestamp": now()}
			return reply{status: 200, body: order{"meta": meta, "data": order{"order": o}}}
		}
		s.replay = func(c *call, e *entry) { c.send(s.render(e.order)) }
	}},
	{name: "replays the order lines in another order",
		change: replayWith(order{"ship": order{"city": "Oslo", "lines": []string{"b2", "a1"}}})},
	{name: "does not repeat the card token in a replay", args: ignore("card_token"),
		body: `{"item":"{unique}","quantity":2,"card_token":"t1"}`, change: replayWith(order{"card_token": nil})},
	{name: "embeds the current stock", args: ignore("product.quantity"),
		change: renderAndReplay(order{"product": order{"quantity": 90}}, order{"product": order{"quantity": 88}})},
	{name: "returns a new consistency token", args: ignore("consistency_token"),
		change: renderAndReplay(order{"consistency_token": "1"}, order{"consistency_token": "2"})},
	{name: "starts its JSON with a byte order mark", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: "\ufeff" + canonical(o)} }
	}, counter: []string{}},
	{name: "numbers its responses", args: ignore("response_id"), change: func(s *shop) {
		s.render = func(o order) reply {
			return reply{status: 200, body: order{"response_id": uuid.NewString(), "order": o}}
		}
		s.replay = func(c *call, e *entry) { c.send(s.render(e.order)) }
	}},
	{name: "fills in empty fields later", args: ignore("payment_id,paid_amount"),
		change: func(s *shop) {
			s.render = func(o order) reply {
				return reply{status: 201, body: o.with(order{"payment_id": "", "paid_amount": 0})}
			}
			replayWith(order{"payment_id": "pay_1", "paid_amount": 1250})(s)
		}},
	{name: "redirects to a payment's authorization", args: []string{"--only", "same-key"},
		change: func(s *shop) {
			s.render = func(o order) reply { return reply{status: 303, location: o.url() + "/authorize"} }
		}},
	{name: "returns no content", change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 204} }
	}},
	{name: "returns no content, and errors with 200", change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 204} }
		s.mismatch = func(c *call, _ *entry) { c.send(reply{status: 200, body: order{"error": "key reused"}}) }
	}},
	{name: "returns no content, except to a retry", finding: "same-key", change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 204} }
		s.replay = func(c *call, _ *entry) { c.send(reply{status: 200, body: "already processed"}) }
	}},
	{name: "returns plain text", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 200, body: fmt.Sprint("order ", o["id"])} }
	}},
	{name: "returns the account instead of the order", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 200, body: order{"id": 7, "balance": o["id"]}} }
	}},
	{name: "has IDs beyond float64", counter: []string{}, change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: order{"id": 1<<60 + o["id"].(int)}} }
	}},
	{name: "posts a form and redirects", body: "item={unique}&quantity=2", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 302, location: o.url()} }
		s.mismatch = func(c *call, _ *entry) { c.send(reply{status: 302, location: "/orders/new"}) }
	}},
	{name: "shows the form again for an error", body: "item={unique}&quantity=2", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 303, location: o.url()} }
		s.mismatch = func(c *call, _ *entry) { c.send(reply{status: 200, body: "<html>Already sent</html>"}) }
	}},
	{name: "takes a multipart form", args: []string{"-F", "item={unique}", "-F", "quantity=2"}},
	{name: "accepts with a final 202", change: acceptAsynchronously},
	{name: "accepts with 202 and later replays 200", change: func(s *shop) {
		acceptAsynchronously(s)
		s.replay = func(c *call, e *entry) {
			if since(e.created) < time.Second {
				c.send(e.reply)
				return
			}
			c.send(reply{status: 200, body: order{"id": "result-" + c.key, "status": "done"}})
		}
	}},
	{name: "rolls back on a disconnect", change: func(s *shop) {
		s.execute = onDisconnect(s, func(c *call, _ *entry) { s.release(c) })
	}},
	{name: "recovers when a lease expires", change: func(s *shop) {
		s.restart = func() {}
		s.execute = onDisconnect(s, func(*call, *entry) {})
		s.handle = func(c *call) {
			s.forget(func(e *entry) bool { return !e.done() && since(e.created) > 5*time.Second })
			s.deduplicate(c)
		}
	}},
	{name: "is killed slowly", args: []string{"--only", "server-killed"}, change: func(s *shop) {
		s.killDelay = 1530 * time.Millisecond
	}},
	{name: "limits the request rate", change: func(s *shop) {
		var n atomic.Int64
		s.handle = func(c *call) {
			if n.Add(1)%7 != 0 {
				s.deduplicate(c)
				return
			}
			c.w.Header().Set("Retry-After", "1")
			c.fail(429, "slow-down")
		}
	}},
	{name: "sheds load", change: func(s *shop) {
		var n atomic.Int64
		s.handle = func(c *call) {
			if n.Add(1)%5 != 2 {
				s.deduplicate(c)
				return
			}
			c.fail(503, "overloaded")
		}
	}},

	{name: "takes the key in the body", body: `{"token":"{key}","item":"{unique}","quantity":2}`,
		change: keyInBody("token")},
	{name: "takes the key in the path", path: "/orders/{key}",
		args: []string{"-X", "PUT", "--skip", "other-url"},
		change: func(s *shop) {
			s.key = func(c *call) (string, bool) {
				key := strings.TrimPrefix(c.URL.Path, "/orders/")
				return key, key != ""
			}
		}},
	{name: "takes the key in the query", path: "/orders?dry=false&idempotency_key={key}",
		args: []string{"--skip", "other-url"},
		change: func(s *shop) {
			s.key = func(c *call) (string, bool) {
				key := c.URL.Query().Get("idempotency_key")
				return key, key != ""
			}
		}},
	{name: "takes the key in another header", args: []string{"--key-header", "PayPal-Request-Id"},
		change: func(s *shop) {
			s.key = func(c *call) (string, bool) {
				key := strings.Join(c.Header.Values("PayPal-Request-Id"), ",")
				return key, uuid.Validate(key) == nil && len(key) == 36
			}
			s.scope = func(c *call) string { return c.user + c.URL.Path + strings.ToLower(c.key) }
		}},
	{name: "requires a quoted key", change: func(s *shop) {
		s.key = func(c *call) (string, bool) {
			key, err := strconv.Unquote(strings.Join(c.Header.Values("Idempotency-Key"), ","))
			return key, err == nil && key != ""
		}
	}},
	{name: "makes the key optional", finding: "key-missing", change: func(s *shop) {
		required := s.key
		s.key = func(c *call) (string, bool) {
			if c.Header.Get("Idempotency-Key") == "" {
				return uuid.NewString(), true
			}
			return required(c)
		}
	}},
	{name: "rejects a key from another caller", change: func(s *shop) {
		shareKeys(s)
		s.fingerprint = func(c *call) string { return c.user + canonical(c.body) }
	}},
	{name: "has unique order numbers", change: func(s *shop) {
		var used sync.Map
		s.execute = func(c *call, e *entry) {
			if owner, _ := used.LoadOrStore(c.user+fmt.Sprint(c.body["item"]), s.scope(c)); owner != s.scope(c) {
				s.release(c)
				c.fail(409, "order-exists")
				return
			}
			s.transact(c, e)
		}
	}},
	{
		name: "leaves client metadata out of the fingerprint",
		body: `{"item":"{unique}","quantity":2,"sentAt":"2026-01-01T10:00:00Z","app":{"build":7}}`,
		args: ignore("app,sentAt"),
		change: fingerprintOf(func(c *call) string {
			return canonical(order(c.body).with(order{"sentAt": nil, "app": nil}))
		}),
	},

	{
		name:   "leaves presentation and tracking parameters out of the fingerprint",
		path:   "/orders?expand=customer&locale=en&utm_source=mail&apiVersion=2&fields%5Borders%5D=item&timeout=30",
		args:   ignore("expand,locale,utm_source,apiVersion,fields[orders],timeout"),
		change: ignoreQuery,
	},

	{name: "identifies users by X-User", args: []string{"-H", "X-User: Bearer ann", "--other-caller", "X-User: Bearer bob"},
		change: func(s *shop) {
			s.handle = func(c *call) {
				c.user = users[c.Header.Get("X-User")]
				s.deduplicate(c)
			}
		}},
	{name: "redirects anonymous users to its login page", body: "item={unique}&quantity=2", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 302, location: o.url()} }
		s.handle = func(c *call) {
			if c.user == "" {
				c.send(reply{status: 302, location: "/session?next=1"})
				return
			}
			s.deduplicate(c)
		}
	}},
	{name: "redirects a retry, and has no Location otherwise", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: o} }
		s.replay = func(c *call, e *entry) { c.send(reply{status: 303, location: e.order.url()}) }
	}},
	{name: "returns only a flag", change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 200, body: order{"ok": true}} }
		s.mismatch = func(c *call, _ *entry) { c.send(reply{status: 200, body: order{"ok": false}}) }
	}},
	{name: "reports errors with 200", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 200, body: order{"data": o}} }
		s.running = s.waitAndRetry
		s.mismatch = func(c *call, _ *entry) {
			c.send(reply{status: 200, body: order{"errors": []order{{"message": "key reused"}}}})
		}
	}},
	{
		name: "reports every outcome in the body",
		args: []string{"--in-progress", "200 $.result == 'WAIT'", "--rejected", "$.result == 'NO'"},
		change: func(s *shop) {
			whileRunning(reply{status: 200, body: order{"result": "WAIT"}})(s)
			s.mismatch = func(c *call, _ *entry) { c.send(reply{status: 200, body: order{"result": "NO"}}) }
		},
	},
	{name: "declares 400 as in progress", change: badRequestWhileRunning,
		args: []string{"--in-progress", "400 contains busy"}},
	{name: "declares 409 as a success", change: conflictWithOriginal,
		args: []string{"--success", "409 $.existing_id"}},

	{name: "lists only the latest orders", counter: counters[2]},
	{name: "lists only the caller's orders", counter: counters[2], change: listOnly(func(c *call, all []order) []order {
		return slices.DeleteFunc(all, func(o order) bool { return o["user"] != c.user })
	})},
	{name: "lists from a lagging replica", counter: counters[2], change: func(s *shop) {
		var firstSeen sync.Map
		listOnly(func(_ *call, all []order) []order {
			return slices.DeleteFunc(all[max(len(all)-10, 0):], func(o order) bool {
				at, _ := firstSeen.LoadOrStore(o["id"], now())
				return since(at.(time.Time)) < 300*time.Millisecond
			})
		})(s)
	}},
	{name: "counts down a stock", counter: []string{"--count", "/stock"}, change: func(s *shop) {
		s.list = func(c *call, all []order) {
			c.send(reply{status: 200, body: order{"left": fmt.Sprint(1000 - 0.1*float64(len(all)))}})
		}
	}},
	{name: "serves other customers too", counter: counters[1], change: otherTraffic(170 * time.Millisecond)},
}

func whileRunning(r reply) func(*shop) {
	return func(s *shop) {
		s.running = func(c *call, _ *entry) { c.send(r) }
	}
}

func keyInBody(name string) func(*shop) {
	return func(s *shop) {
		s.key = func(c *call) (string, bool) {
			key, _ := c.body[name].(string)
			return key, key != ""
		}
	}
}

// acceptAsynchronously responds with a job, which creates the order later.
func acceptAsynchronously(s *shop) {
	s.execute = func(c *call, e *entry) {
		if c.pause(10); s.rolledBack(c) {
			return
		}

		time.AfterFunc(700*time.Millisecond, func() { s.insert(c) })
		e.finish(reply{status: 202, body: order{"id": uuid.NewString(), "status": "queued"}})
		c.send(e.reply)
	}
}

func listOnly(filter func(*call, []order) []order) func(*shop) {
	return func(s *shop) {
		list := s.list
		s.list = func(c *call, all []order) { list(c, filter(c, all)) }
	}
}

// otherTraffic adds another customer's order to the list at an interval.
func otherTraffic(every time.Duration) func(*shop) {
	return func(s *shop) {
		last := now()
		s.handle = func(c *call) {
			var due bool
			s.locked(func() {
				if due = since(last) > every; due {
					last = now()
				}
			})
			if due {
				s.insert(&call{body: order{"item": "other"}})
			}
			s.deduplicate(c)
		}
	}
}

// afterOrders makes every request fail once n orders exist.
func afterOrders(n, status int) func(*shop) {
	return func(s *shop) {
		s.handle = func(c *call) {
			var full bool
			if s.locked(func() { full = len(s.orders) >= n }); full {
				c.fail(status, "no")
				return
			}
			s.deduplicate(c)
		}
	}
}

// countWith makes GET /count return a function of the number of orders.
func countWith(f func(orders int) int) func(*shop) {
	return func(s *shop) {
		s.list = func(c *call, all []order) { c.send(reply{status: 200, body: f(len(all))}) }
	}
}

var countURL = []string{"--count", "/count"}

// undecidableServers are correct, or may be, but the run cannot show it.
var undecidableServers = []server{
	{name: "lists a first page without links", finding: "paginated", counter: counters[2],
		change: listOnly(func(_ *call, all []order) []order { return all[:min(len(all), 20)] })},
	{name: "caps its count", finding: "paginated", counter: countURL,
		change: countWith(func(n int) int { return min(n, 10) })},
	{name: "counts something else", finding: "did not change", counter: countURL,
		change: countWith(func(int) int { return 5 })},
	{name: "ignores the filter", finding: "no effect", counter: []string{"--count", "/orders?sku={unique}"}},
	{name: "is counted by its first record", finding: "single record",
		counter: []string{"--count", "/orders?item={unique}", "--select", "$.orders[0]"}},
	{name: "counts constant traffic", finding: "number of records", counter: countURL, change: func(s *shop) {
		began := now()
		countWith(func(n int) int { return n + int(since(began)/(90*time.Millisecond)) })(s)
	}},
	{name: "counts occasional traffic", finding: "number of records", counter: countURL, change: func(s *shop) {
		began := now()
		countWith(func(n int) int { return n + int(since(began)/(4*time.Second)) })(s)
	}},
	{name: "counts rare traffic", counter: countURL, change: func(s *shop) {
		began := now()
		countWith(func(n int) int { return n + int(since(began)/(13*time.Second)) })(s)
	}},
	{name: "counts one foreign order", finding: "not reproduced", counter: countURL,
		change: countWith(func(n int) int { return n + min(n/8, 1) })},
	{name: "has neither IDs nor a counter", finding: "--count", counter: []string{}, change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 204} }
	}},
	{name: "expires the token", finding: "expired", change: afterOrders(4, 401)},
	{name: "runs out of stock", finding: "stock", change: afterOrders(12, 422)},
	{name: "exhausts a quota", finding: "rate limit", change: afterOrders(4, 429)},
	{name: "goes down", finding: "server's log", change: afterOrders(6, 503)},
	{name: "redirects to its login page", finding: "302 to /login", change: func(s *shop) {
		s.handle = func(c *call) { c.send(reply{status: 302, location: "/login?next=1"}) }
	}},
	{name: "does not know the second caller", finding: "--other-caller",
		args: []string{"--other-caller", "Authorization: Bearer eve", "--only", "other-caller"}},
	{name: "needs an operator after a crash", finding: "operator", args: []string{"--only", "server-killed"},
		change: func(s *shop) {
			s.restart = func() {}
			whileRunning(failure(503, "outcome-unknown"))(s)
		}},
	{name: "needs more requests", finding: "--max-requests 20", args: []string{"--max-requests", "20"}},
}
