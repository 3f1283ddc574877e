package inbox

import "sync"

// maxStreaks is the number of ordering groups at which a [streaks] set is cleared. It would
// otherwise grow forever, because a group is removed only when a later message of it succeeds.
const maxStreaks = 1000

// streaks is the set of ordering groups whose latest message was dead-lettered after exhausting its
// attempts. Bad messages often arrive together, so if the next messages of such a group fail too,
// they are retried with the shortest delay. Each would otherwise block the group for a full
// backoff.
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
