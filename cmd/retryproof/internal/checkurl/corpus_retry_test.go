package checkurl

import (
	"context"
	"sync/atomic"
	"time"
)

// retryBugs repeat or lose an order because of timing, a disconnect or a fault.
var retryBugs = []server{
	{name: "ignores the key", finding: "same-key", change: ignoreKey},
	{name: "ignores the key, without a counter", finding: "same-key", change: ignoreKey, counter: []string{}},
	{name: "ignores the key and returns no ID", finding: "same-key", change: func(s *shop) {
		ignoreKey(s)
		s.render = func(order) reply { return reply{status: 204} }
	}},
	{name: "replays the response but runs the handler again", finding: "same-key", change: func(s *shop) {
		s.replay = func(c *call, e *entry) {
			s.insert(c)
			c.send(e.reply)
		}
	}},
	{name: "queues a job for every retry", finding: "same-key", change: func(s *shop) {
		acceptAsynchronously(s)
		s.replay = func(c *call, e *entry) {
			time.AfterFunc(700*time.Millisecond, func() { s.insert(c) })
			c.send(e.reply)
		}
	}},
	{name: "deletes the key after one replay", finding: "same-key", change: func(s *shop) {
		s.replay = func(c *call, e *entry) {
			s.release(c)
			c.send(e.reply)
		}
	}},
	{name: "keeps keys per instance", finding: "same-key", change: func(s *shop) {
		var turn atomic.Int64
		s.handle = func(c *call) {
			if s.admit(c) {
				c.key += string(rune('a' + turn.Add(1)%3))
				s.dispatch(c)
			}
		}
	}},
	{name: "stores the key after responding", finding: "same-key", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			s.release(c)
			s.commit(c, e)
			c.send(e.reply)
			c.pause(30)
			s.store(c, e)
		}
	}},

	{name: "checks before inserting", finding: "concurrent", change: checkBeforeInsert},
	{name: "has a lock that expires before the handler ends", finding: "concurrent", change: func(s *shop) {
		s.running = func(c *call, e *entry) {
			if since(e.created) < 40*time.Millisecond {
				c.fail(409, "in-progress")
				return
			}
			s.release(c)
			s.dispatch(c)
		}
	}},
	{name: "lets a rejected duplicate release the lock", finding: "concurrent", change: func(s *shop) {
		s.running = func(c *call, _ *entry) {
			c.pause(5)
			s.release(c)
			c.fail(409, "in-progress")
		}
	}},
	{name: "unlocks before storing the response", finding: "concurrent", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			c.pause(95)
			s.commit(c, e)
			s.release(c)
			c.pause(5)
			s.store(c, e)
			c.send(e.reply)
		}
	}},
	{name: "does not recheck after waiting for the lock", finding: "concurrent", change: func(s *shop) {
		s.running = func(c *call, _ *entry) {
			c.pause(100)
			c.send(s.render(s.insert(c)))
		}
	}},
	{name: "replays a response that is not stored yet", finding: "concurrent", change: func(s *shop) {
		s.running = func(c *call, _ *entry) { c.send(reply{status: 200, body: order{}}) }
	}},
	{name: "stores the 409 of a duplicate", finding: "concurrent", change: func(s *shop) {
		s.running = func(c *call, _ *entry) {
			e := s.newEntry(c)
			e.finish(failure(409, "in-progress"))
			s.store(c, e)
			c.send(e.reply)
		}
	}},
	{name: "shares the current order between requests", finding: "concurrent", change: func(s *shop) {
		var current atomic.Value
		s.execute = func(c *call, e *entry) {
			o := s.insert(c)
			current.Store(o)
			c.pause(100)
			s.complete(e, current.Load().(order))
			c.send(s.render(o))
		}
	}},
	{name: "stores the latest body for every running request", finding: "concurrent", counter: counters[1],
		change: func(s *shop) {
			var latest atomic.Value
			s.render = func(o order) reply { return reply{status: 201, body: order{"id": o["id"]}} }
			s.execute = func(c *call, e *entry) {
				latest.Store(c.body)
				c.pause(10)
				c.body = latest.Load().(map[string]any)
				s.transact(c, e)
			}
		}},

	{name: "frees the key after a disconnect that follows the commit", finding: "lost-response", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			c.pause(60)
			if c.disconnected() {
				s.release(c)
				return
			}

			s.commit(c, e)
			if c.pause(40); c.disconnected() {
				s.release(c)
			}
			c.send(e.reply)
		}
	}},
	{name: "frees the key in the last moment only", finding: "lost-response", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			if c.pause(97); c.disconnected() {
				s.release(c)
				return
			}

			o := s.insert(c)
			if c.pause(7); c.disconnected() {
				s.release(c)
				return
			}
			s.complete(e, o)
			c.send(e.reply)
		}
	}},
	{name: "unlocks on a disconnect while the handler continues", finding: "lost-response", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			defer context.AfterFunc(c.Context(), func() { s.release(c) })()
			c.pause(100)
			s.commit(c, e)
			s.store(c, e)
			c.send(e.reply)
		}
	}},
	{name: "stays locked after a disconnect", finding: "lost-response", change: func(s *shop) {
		s.execute = onDisconnect(s, func(*call, *entry) {})
	}},
	{name: "stores the cancellation", finding: "lost-response", change: func(s *shop) {
		s.execute = onDisconnect(s, func(_ *call, e *entry) { e.finish(failure(500, "context canceled")) })
	}},
	{name: "stores a success for a cancelled order", finding: "lost-response", change: func(s *shop) {
		s.execute = onDisconnect(s, func(c *call, e *entry) {
			s.complete(e, order(c.body).with(order{"id": c.key}))
		})
	}},
	{name: "stores an empty response after a disconnect", finding: "lost-response", change: func(s *shop) {
		s.execute = onDisconnect(s, func(c *call, e *entry) {
			s.insert(c)
			e.finish(reply{status: 200})
		})
	}},
	{name: "fingerprints half an upload", finding: "lost-response", change: func(s *shop) {
		s.handle = func(c *call) {
			if c.key, _ = s.key(c); int64(len(c.raw)) < c.ContentLength {
				e, _ := s.claim(c)
				e.finish(failure(400, "invalid"))
				return
			}
			s.deduplicate(c)
		}
	}},

	{name: "releases the key after a committed failure", finding: "server-error", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			if s.isDown() {
				s.insert(c)
			}
			s.transact(c, e)
		}
	}},
	{name: "skips deduplication while its key store is down", finding: "server-error", change: func(s *shop) {
		s.handle = func(c *call) {
			if s.isDown() {
				c.send(s.render(s.insert(c)))
				return
			}
			s.deduplicate(c)
		}
	}},
	{name: "declines a completed order during an outage", finding: "server-error", change: func(s *shop) {
		s.replay = func(c *call, e *entry) {
			if s.isDown() {
				c.fail(402, "declined")
				return
			}
			c.send(e.reply)
		}
	}},
	{name: "declines the retry of an accepted job", finding: "same-key", change: func(s *shop) {
		acceptAsynchronously(s)
		s.replay = func(c *call, _ *entry) { c.send(reply{status: 200, body: order{"status": "declined"}}) }
	}},
	{name: "ignores a nested field that is named like an ignored one", finding: "other-body", args: ignore("$.city"),
		change: fingerprintOf(func(c *call) string {
			lines := c.body["ship"].(map[string]any)["lines"]
			return canonical(order(c.body).with(order{"ship": lines}))
		})},
	{name: "stays locked after a failure", finding: "server-error", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			if s.isDown() {
				c.fail(500, "database")
				return
			}
			s.transact(c, e)
		}
	}},
	{name: "stores a success before the order", finding: "server-error", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			if s.isDown() {
				s.complete(e, order(c.body).with(order{"id": c.key}))
				c.fail(500, "database")
				return
			}
			s.transact(c, e)
		}
	}},

	{name: "keeps keys in memory", finding: "server-killed", change: func(s *shop) {
		s.restart = func() { s.forget(func(*entry) bool { return true }) }
	}},
	{name: "commits the order and the key separately", finding: "server-killed", change: commitSeparately},
	{name: "stays locked after a crash", finding: "server-killed", change: func(s *shop) {
		s.restart = func() {}
	}},
	{name: "stays locked after a slow kill", finding: "server-killed", change: func(s *shop) {
		s.restart, s.killDelay = func() {}, 1530*time.Millisecond
	}},

	{name: "expires keys within seconds", finding: "late-retry", change: func(s *shop) {
		expireAfter(s, 300*time.Millisecond)
	}},
	{name: "remembers only the latest key", finding: "late-retry", change: func(s *shop) {
		s.execute = func(c *call, e *entry) {
			s.forget(func(other *entry) bool { return other != e })
			s.transact(c, e)
		}
	}},
	{
		name:    "expires keys with their responses",
		finding: "retry-horizon",
		change:  func(s *shop) { expireAfter(s, 20*time.Second) },
		args:    []string{"--lifetime", "20s"},
	},
}

func ignoreKey(s *shop) {
	s.replay = func(c *call, _ *entry) { c.send(s.render(s.insert(c))) }
}

// onDisconnect returns an execute step that calls abort if the client leaves before the commit.
func onDisconnect(s *shop, abort func(*call, *entry)) func(*call, *entry) {
	return func(c *call, e *entry) {
		if c.pause(20); c.disconnected() {
			abort(c, e)
			return
		}
		s.transact(c, e)
	}
}

func expireAfter(s *shop, lifetime time.Duration) {
	s.handle = func(c *call) {
		s.forget(func(e *entry) bool { return since(e.created) > lifetime })
		s.deduplicate(c)
	}
}

func checkBeforeInsert(s *shop) {
	s.handle = func(c *call) {
		if !s.admit(c) {
			return
		}
		if s.lookUp(c) != nil {
			s.dispatch(c)
			return
		}

		c.pause(1)
		e := s.newEntry(c)
		s.store(c, e)
		s.execute(c, e)
	}
}

func commitSeparately(s *shop) {
	s.execute = func(c *call, e *entry) {
		c.pause(85)
		o := s.insert(c)
		c.pause(15)
		s.complete(e, o)
		c.send(e.reply)
	}
}
