package inbox

import "sync"

// maxSlow is the size at which [slowMessages] is cleared. It would otherwise grow forever, because
// entries remain for messages that another process has since handled.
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

// admit reports whether a message may be attempted now. It may not if its last attempt timed out
// and limit such messages are already running. If ok, the caller must call end after the attempt.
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
	if succeeded { // the cause of the timeouts has probably passed, so stop limiting the others
		clear(s.digests)
	}
}
