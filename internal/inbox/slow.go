package inbox

import "sync"

// maxSlow bounds the messages in slowMessages, which keeps those that another process has taken over.
const maxSlow = 10_000

// slowMessages holds the content digests of the messages whose last attempt timed out, and limits
// their concurrent attempts. A few dozen of them would otherwise occupy every worker.
type slowMessages struct {
	mu      sync.Mutex
	digests map[string]bool
	running int
}

func (s *slowMessages) add(digest string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.digests == nil || len(s.digests) >= maxSlow {
		s.digests = map[string]bool{}
	}
	s.digests[digest] = true
}

// admit reports whether a message may be attempted now. If so, call end with the attempt's success.
func (s *slowMessages) admit(digest string, limit int) (end func(succeeded bool), ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case !s.digests[digest]:
		return func(bool) {}, true
	case s.running >= limit:
		return nil, false
	}
	delete(s.digests, digest)
	s.running++
	return s.end, true
}

func (s *slowMessages) end(succeeded bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.running--
	if succeeded { // the cause has probably passed, and the others should not wait for their turn
		clear(s.digests)
	}
}
