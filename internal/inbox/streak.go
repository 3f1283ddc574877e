package inbox

import "sync"

// maxStreaks bounds the groups in streaks, which keeps those that had no later message.
const maxStreaks = 1000

// streaks holds the groups whose latest message ran out of attempts. Bad messages often arrive
// together, and those behind it have waited for its whole backoff. If they fail too, they use the
// shortest delay, so that each does not block the group for as long again.
type streaks struct {
	mu     sync.Mutex
	groups map[string]bool
}

func (s *streaks) begin(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.groups == nil || len(s.groups) >= maxStreaks {
		s.groups = map[string]bool{}
	}
	s.groups[group] = true
}

func (s *streaks) end(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.groups, group)
}

func (s *streaks) has(group string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.groups[group]
}
