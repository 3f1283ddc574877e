package checkurl

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
)

// replayAs returns a change to the response that a retry receives.
func replayAs(change func(*entry) reply) func(*shop) {
	return func(s *shop) {
		s.replay = func(c *call, e *entry) { c.send(change(e)) }
	}
}

// replayWith returns a change to the order that a retry receives.
func replayWith(changes order) func(*shop) {
	return replayAs(func(e *entry) reply {
		return reply{status: 201, body: e.order.with(changes), location: e.reply.location}
	})
}

// renderAndReplay returns a change that adds some fields to the first response, and others to a replay.
func renderAndReplay(first, again order) func(*shop) {
	return func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: o.with(first), location: o.url()} }
		replayWith(again)(s)
	}
}

// replayBugs create one order, but give the retry a wrong result.
var replayBugs = []server{
	{name: "replays another ID", finding: "same-key", change: replayWith(order{"id": 9999})},
	{name: "replays another total", finding: "same-key", change: replayWith(order{"total": 1300})},
	{name: "replays another quantity", finding: "same-key", change: replayWith(order{"quantity": 0})},
	{name: "replays fewer fields", finding: "same-key", change: replayWith(order{"total": nil})},
	{name: "replays another charge", finding: "same-key", change: renderAndReplay(order{"charged": 1}, order{"charged": 2})},
	{name: "replays the state before the commit", finding: "same-key",
		change: renderAndReplay(order{"state": "paid"}, order{"state": "pending"})},
	{name: "returns 400 while running", finding: "concurrent", change: badRequestWhileRunning},
	{name: "declines a concurrent duplicate", finding: "concurrent",
		change: whileRunning(reply{status: 200, body: order{"status": "declined"}})},
	{name: "returns no content, but declines a concurrent duplicate", finding: "concurrent", change: func(s *shop) {
		s.render = func(order) reply { return reply{status: 204} }
		whileRunning(reply{status: 200, body: order{"status": "declined"}})(s)
	}},
	{name: "replays an empty body", finding: "same-key", change: replayAs(func(*entry) reply {
		return reply{status: 201}
	})},
	{name: "replays only a message", finding: "same-key", change: replayAs(func(*entry) reply {
		return reply{status: 200, body: order{"status": "duplicate"}}
	})},
	{name: "replays JSON as a string", finding: "same-key", change: replayAs(func(e *entry) reply {
		return reply{status: 201, body: quoteJSON(canonical(e.order))}
	})},
	{name: "replays a truncated body", finding: "same-key", change: replayAs(func(e *entry) reply {
		return reply{status: 201, body: canonical(e.order)[:60], location: e.reply.location}
	})},
	{name: "replays another Location", finding: "same-key", change: replayAs(func(e *entry) reply {
		return reply{status: 201, body: e.order, location: "/orders/0"}
	})},
	{name: "replays another value of a field named Location", finding: "same-key", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: o.with(order{"Location": "Oslo"})} }
		s.replay = func(c *call, e *entry) { c.send(reply{status: 201, body: e.order.with(order{"Location": "Bergen"})}) }
	}},
	{name: "redirects a retry to another order", finding: "same-key", change: replayAs(func(*entry) reply {
		return reply{status: 303, location: "/orders/1"}
	})},
	{name: "rejects every retry", finding: "same-key", change: replayAs(func(*entry) reply {
		return failure(409, "duplicate")
	})},
	{name: "crashes on a retry", finding: "same-key", change: replayAs(func(*entry) reply {
		return failure(500, "unique violation")
	})},
	{name: "generates a new secret for a retry", finding: "same-key", change: func(s *shop) {
		var n atomic.Int64
		s.render = func(o order) reply {
			return reply{status: 201, body: o.with(order{"client_secret": fmt.Sprint("cs_", n.Add(1))})}
		}
		s.replay = func(c *call, e *entry) { c.send(s.render(e.order)) }
	}},
	{name: "leaves the secret out of a replay", finding: "same-key",
		change: renderAndReplay(order{"client_secret": "cs_1"}, nil)},
	{name: "leaves the API key out of a replay", finding: "same-key",
		change: renderAndReplay(order{"api_key": "k1"}, nil)},
	{name: "replays a new password", finding: "same-key",
		change: renderAndReplay(order{"password": "a"}, order{"password": "b"})},
	{name: "appends the order lines again", finding: "same-key",
		body:   `{"item":"{unique}","quantity":2,"lines":["a1"]}`,
		change: replayWith(order{"lines": []string{"a1", "a1"}})},
	{name: "labels a plain replay as gzip", finding: "same-key", change: func(s *shop) {
		s.replay = func(c *call, e *entry) {
			c.w.Header().Set("Content-Encoding", c.Header.Get("Accept-Encoding"))
			c.send(e.reply)
		}
	}},
	{name: "replays plain text without the number", finding: "same-key", change: func(s *shop) {
		s.render = func(o order) reply { return reply{status: 201, body: fmt.Sprint("order ", o["id"])} }
		s.replay = func(c *call, _ *entry) { c.send(reply{status: 200, body: "OK"}) }
	}},
	{name: "replays a rejection as a success", finding: "corrected", change: func(s *shop) {
		s.handle = func(c *call) {
			if c.key, _ = s.key(c); c.body == nil || c.valid() {
				s.deduplicate(c)
			} else if _, claimed := s.claim(c); claimed {
				c.fail(400, "invalid")
			} else {
				c.send(reply{status: 200, body: order{"replayed": true}})
			}
		}
	}},
}

func fingerprintOf(f func(*call) string) func(*shop) { return func(s *shop) { s.fingerprint = f } }

func scopeOf(f func(*call) string) func(*shop) { return func(s *shop) { s.scope = f } }

// identityBugs confuse different requests, or fail to recognize the same one.
var identityBugs = []server{
	{name: "has no fingerprint", finding: "other-body", change: fingerprintOf(func(*call) string { return "" })},
	{name: "fingerprints one field", finding: "other-body", change: fingerprintOf(func(c *call) string {
		return fmt.Sprint(c.body["quantity"])
	})},
	{name: "fingerprints all but a flag", finding: "other-body", change: fingerprintOf(func(c *call) string {
		return canonical(order(c.body).with(order{"gift": nil}))
	})},
	{name: "fingerprints the top level", finding: "other-body", change: fingerprintOf(func(c *call) string {
		return canonical(order(c.body).with(order{"ship": nil}))
	})},
	{name: "fingerprints the length", finding: "other-body", change: fingerprintOf(func(c *call) string {
		return fmt.Sprint(len(canonical(c.body)))
	})},
	{name: "fingerprints a prefix", finding: "other-body", change: fingerprintOf(func(c *call) string {
		return fmt.Sprintf("%.100s", canonical(c.body))
	})},
	{
		name:    "fingerprints one form field",
		finding: "other-body",
		change:  fingerprintOf(func(c *call) string { return fmt.Sprint(c.body["item"]) }),
		body:    "item={unique}&quantity=2",
	},
	{
		name:    "fingerprints one multipart field",
		finding: "other-body",
		change:  fingerprintOf(func(c *call) string { return fmt.Sprint(c.body["item"]) }),
		args:    []string{"-F", "item={unique}", "-F", "quantity=2"},
	},
	{name: "leaves the query out of the fingerprint", finding: "other-body", path: "/orders?account=1",
		change: ignoreQuery},
	omitsFromFingerprint("payment_method_nonce"),
	omitsFromFingerprint("attempts"),
	omitsFromFingerprint("timestamp"),
	{name: "executes a changed request", finding: "other-body", change: scopeOf(func(c *call) string {
		return c.user + c.URL.Path + c.key + canonical(c.body)
	})},
	{name: "includes one field in the key", finding: "other-body", change: scopeOf(func(c *call) string {
		return fmt.Sprint(c.user, c.URL.Path, c.key, c.body["item"])
	})},
	{name: "deletes the key on a mismatch", finding: "other-body", change: func(s *shop) {
		s.mismatch = func(c *call, _ *entry) {
			s.release(c)
			c.fail(422, "key-reused")
		}
	}},
	{name: "compares fingerprints only when finished", finding: "other-body", change: func(s *shop) {
		s.mismatch = func(c *call, e *entry) {
			if e.done() {
				c.fail(422, "key-reused")
				return
			}
			c.pause(100)
			c.send(e.reply)
		}
	}},

	{name: "deduplicates by body", finding: "new-key", change: deduplicateByBody},
	{name: "deduplicates a constant body", finding: "new-key", change: deduplicateByBody,
		body: `{"item":"tea","quantity":2}`, counter: counters[0]},
	{name: "deduplicates by body and returns no ID", finding: "new-key", change: func(s *shop) {
		deduplicateByBody(s)
		s.render = func(order) reply { return reply{status: 204} }
	}},

	{name: "merges running requests by body", finding: "new-key", change: mergeRunning(func(c *call) string {
		return c.user + canonical(c.body)
	})},
	{name: "stores responses by body", finding: "new-key", change: func(s *shop) {
		var latest sync.Map
		s.execute = func(c *call, e *entry) {
			latest.Store(e.fingerprint, e)
			s.transact(c, e)
		}
		s.replay = func(c *call, e *entry) {
			newest, _ := latest.Load(e.fingerprint)
			c.send(newest.(*entry).reply)
		}
	}},

	{name: "includes the User-Agent in the key", finding: "other-headers", change: scopeOf(func(c *call) string {
		return c.user + c.URL.Path + c.key + c.UserAgent()
	})},
	{name: "fingerprints tracing headers", finding: "other-headers", change: fingerprintOf(func(c *call) string {
		return canonical(c.body) + c.Header.Get("Traceparent")
	})},
	{name: "includes the raw body in the key", finding: "reordered", change: scopeOf(func(c *call) string {
		return c.user + c.URL.Path + c.key + string(c.raw)
	})},
	{name: "shares keys between paths", finding: "other-url", change: scopeOf(func(c *call) string {
		return c.user + c.key
	})},
	{name: "shares keys between callers", finding: "other-caller", change: shareKeys},
	{name: "shares keys between callers and returns no ID", finding: "other-caller", change: func(s *shop) {
		shareKeys(s)
		s.render = func(order) reply { return reply{status: 204} }
	}},
	{name: "lets another caller replace the key", finding: "other-caller", change: func(s *shop) {
		shareKeys(s)
		s.replay = func(c *call, e *entry) {
			if e.order["user"] == c.user {
				c.send(e.reply)
				return
			}
			s.release(c)
			s.dispatch(c)
		}
	}},
	{name: "merges running requests of two callers", finding: "other-caller",
		change: mergeRunning(func(c *call) string { return c.key })},
	{name: "stores a key only for its first caller", finding: "other-caller", change: func(s *shop) {
		var owners sync.Map
		s.execute = func(c *call, e *entry) {
			if owner, _ := owners.LoadOrStore(c.key, c.user); owner != c.user {
				s.release(c)
			}
			s.transact(c, e)
		}
	}},
	{name: "rejects another caller with the record", finding: "other-caller", change: func(s *shop) {
		shareKeys(s)
		s.fingerprint = func(c *call) string { return c.user + canonical(c.body) }
		s.mismatch = func(c *call, e *entry) {
			if !e.done() {
				c.fail(409, "in-progress")
				return
			}
			c.send(reply{status: 422, body: order{"error": "key-reused", "existing": e.order}})
		}
	}},
	{name: "stores nothing after a rejection", finding: "corrected", change: func(s *shop) {
		var rejected sync.Map
		s.handle = func(c *call) {
			if !s.admit(c) {
				rejected.Store(c.key, true)
			} else if _, found := rejected.Load(c.key); found {
				s.transact(c, s.newEntry(c))
			} else {
				s.dispatch(c)
			}
		}
	}},
	{name: "scopes keys to the token", finding: "same-caller", change: scopeOf(func(c *call) string {
		return c.Header.Get("Authorization") + c.URL.Path + c.key
	})},
	{name: "replays before authenticating", finding: "anonymous", change: func(s *shop) {
		shareKeys(s)
		s.handle = func(c *call) {
			if c.key, _ = s.key(c); s.lookUp(c) != nil || s.admit(c) {
				s.dispatch(c)
			}
		}
	}},

	{name: "treats a missing key as a key", finding: "key-missing", change: func(s *shop) {
		s.key = func(c *call) (string, bool) { return c.Header.Get("Idempotency-Key"), true }
	}},
	{name: "truncates keys at 255", finding: "key-long", change: func(s *shop) {
		s.key = func(c *call) (string, bool) {
			key := strings.Trim(c.Header.Get("Idempotency-Key"), `"`)
			return fmt.Sprintf("%.255s", key), key != ""
		}
	}},
	{name: "allows 255 characters and stores 64", finding: "key-long", change: scopeOf(func(c *call) string {
		return fmt.Sprintf("%s%s%.64s", c.user, c.URL.Path, c.key)
	})},
	{name: "stores half of a UUID", finding: "key-long", change: scopeOf(func(c *call) string {
		return fmt.Sprintf("%s%s%.16s", c.user, c.URL.Path, c.key)
	})},
}

func omitsFromFingerprint(name string) server {
	return server{
		name:    "leaves " + name + " out of the fingerprint",
		finding: "other-body",
		body:    fmt.Sprintf(`{"item":"{unique}","quantity":2,%q:"a1"}`, name),
		change:  fingerprintOf(func(c *call) string { return canonical(order(c.body).with(order{name: nil})) }),
	}
}

func ignoreQuery(s *shop) { s.fingerprint = func(c *call) string { return canonical(c.body) } }

func shareKeys(s *shop) { s.scope = func(c *call) string { return c.URL.Path + c.key } }

// mergeRunning gives a request the response of a running one in the same group, as singleflight does.
func mergeRunning(group func(*call) string) func(*shop) {
	return func(s *shop) {
		var running sync.Map
		s.execute = func(c *call, e *entry) {
			if leader, found := running.LoadOrStore(group(c), e); found {
				for !leader.(*entry).done() {
					c.pause(1)
				}
				e.finish(leader.(*entry).reply)
				c.send(e.reply)
				return
			}

			c.pause(60)
			running.Delete(group(c))
			s.commit(c, e)
			c.send(e.reply)
		}
	}
}

func deduplicateByBody(s *shop) {
	s.scope = func(c *call) string { return c.user + c.URL.Path + canonical(c.body) }
}

// inconvenientServers never repeat or lose an order for a client that follows their rules.
var inconvenientServers = []server{
	{name: "replays no Location", finding: "same-key", change: replayAs(func(e *entry) reply {
		return reply{status: 201, body: e.order}
	})},
	{name: "returns 409 with the original", finding: "same-key", change: conflictWithOriginal},
	{name: "fingerprints bytes", finding: "reordered", change: fingerprintOf(func(c *call) string {
		return string(c.raw)
	})},
	{name: "returns 500 for a mismatch", finding: "other-body", change: func(s *shop) {
		s.mismatch = func(c *call, _ *entry) { c.fail(500, "mismatch") }
	}},
	{name: "ignores the case of keys", finding: "key-case", change: scopeOf(func(c *call) string {
		return c.user + c.URL.Path + strings.ToLower(c.key)
	})},
	{name: "keeps the quotes", finding: "key-quoted", change: scopeOf(func(c *call) string {
		return c.user + c.URL.Path + c.Header.Get("Idempotency-Key")
	})},
	{name: "uses the first of two keys", finding: "key-doubled", change: func(s *shop) {
		s.key = func(c *call) (string, bool) {
			key := strings.Trim(c.Header.Get("Idempotency-Key"), `"`)
			return key, key != ""
		}
	}},
	{name: "stores validation errors", finding: "corrected", change: func(s *shop) {
		s.handle = func(c *call) {
			if c.key, _ = s.key(c); c.body != nil && !c.valid() {
				s.claim(c)
			}
			s.deduplicate(c)
		}
	}},
	{name: "stores server errors", finding: "server-error", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			if !s.isDown() {
				s.transact(c, e)
				return
			}
			e.finish(failure(500, "database"))
			c.send(e.reply)
		}
	}},
}

func conflictWithOriginal(s *shop) {
	s.replay = func(c *call, e *entry) {
		c.send(reply{status: 409, body: order{"error": "duplicate", "existing_id": e.order["id"]}})
	}
}

func badRequestWhileRunning(s *shop) {
	s.running = func(c *call, _ *entry) { c.fail(400, "busy") }
}
